//! INI files, whose entries become `section/name` keys. Where the dialects disagree, the
//! interpretation is reported as a warning.
//!
//! No library is used: `rust-ini` joins a name without a value to the next line, `configparser`
//! overwrites repeated names, and neither gives the line of an entry.

use bytes::Bytes;

use super::lines::Lines;
use super::sink::{Sink, excerpt};
use super::source::{RECORD_BYTES_MAX, Source, Stop, too_long};
use super::tree::join;

struct Entry {
    line: u64,
    indent: usize,
    name: String,
    value: Option<String>,
}

pub(super) fn read(source: &mut Source<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    sink.format("INI");
    let mut lines = Lines::default();
    let (mut section, mut open) = (String::new(), None::<Entry>);
    while let Some(whole) = lines.next(source, sink)? {
        let (line, text) = (lines.number, whole.trim());
        let indent = whole.len() - whole.trim_start().len();
        if text.starts_with(['#', ';']) {
            continue;
        }
        if let Some(entry) = &mut open
            && let Some(value) = &mut entry.value
            && (indent > entry.indent || text.is_empty())
        {
            if text.contains('=') || text.starts_with('[') {
                sink.warn_about(line, "indented", || {
                    format!(
                        "the line is indented, so it continues the value of {}",
                        excerpt(&entry.name)
                    )
                });
            }
            value.extend(["\n", text]);
            if value.len() > RECORD_BYTES_MAX {
                return Err(Stop::at(entry.line, too_long("entry", RECORD_BYTES_MAX)));
            }
            continue;
        }
        store(sink, &section, open.take())?;
        if text.starts_with('[') {
            // This error cannot be skipped: the entries would end up in the previous section.
            let invalid = || {
                Stop::at(
                    line,
                    format!("expected [SECTION], but found {}", excerpt(text)),
                )
            };
            section_name(text)
                .ok_or_else(invalid)?
                .clone_into(&mut section);
            if section == "DEFAULT" {
                sink.warn(
                    line,
                    "[DEFAULT] is an ordinary section; the others do not inherit it",
                );
            }
        } else if !text.is_empty() {
            let (name, rest) = text.split_at(text.find(['=', ':']).unwrap_or(text.len()));
            if rest.starts_with(':') && !rest.starts_with(": ") && rest.contains('=') {
                sink.warn(line, "the name ends at the first `:`, although `=` follows");
            }
            open = Some(Entry {
                line,
                indent,
                name: name.trim_end().to_owned(),
                value: rest.get(1..).map(|value| value.trim_start().to_owned()),
            });
        }
    }
    store(sink, &section, open)
}

/// Returns the name in a trimmed `[name]` line, which may end with a comment.
pub(super) fn section_name(text: &str) -> Option<&str> {
    let text = text.strip_prefix('[')?;
    let (end, _) = text.match_indices(']').find(|(end, _)| {
        matches!(
            text[end + 1..].trim_start().as_bytes(),
            [] | [b'#' | b';', ..]
        )
    })?;
    Some(text[..end].trim()).filter(|name| !name.is_empty())
}

fn store(sink: &mut Sink<'_>, section: &str, entry: Option<Entry>) -> Result<(), Stop> {
    let Some(entry) = entry else { return Ok(()) };
    let pair = pair(sink, section, &entry);
    sink.record(entry.line, pair)
}

fn pair(sink: &mut Sink<'_>, section: &str, entry: &Entry) -> Result<(Bytes, Bytes), String> {
    let (line, name) = (entry.line, &entry.name);
    let value = match &entry.value {
        _ if name.is_empty() => return Err("the name is empty".to_owned()),
        Some(value) => unquote(sink, line, value.trim_end()),
        None if name.contains(char::is_whitespace) => {
            return Err(format!(
                "expected NAME = value, but found {}",
                excerpt(name)
            ));
        }
        None => {
            sink.warn_about(line, "empty", || {
                format!("{} has no value, so it is stored empty", excerpt(name))
            });
            ""
        }
    };
    let key = match section {
        "" => name.clone().into(),
        _ => join(section.as_bytes(), name.as_bytes())?,
    };
    Ok((key, value.to_owned().into()))
}

fn unquote<'a>(sink: &mut Sink<'_>, line: u64, value: &'a str) -> &'a str {
    for quote in ['"', '\''] {
        if let Some((inner, "")) = value
            .strip_prefix(quote)
            .and_then(|rest| rest.split_once(quote))
        {
            sink.warn(
                line,
                "the quotes around a value are removed, and escapes are not converted",
            );
            return inner;
        }
    }
    if [" #", " ;", "\t#", "\t;"]
        .iter()
        .any(|mark| value.contains(mark))
        || value.starts_with(';')
    {
        sink.warn(
            line,
            "`#` and `;` are part of the value; put a comment on its own line",
        );
    }
    if value.lines().any(|text| text.ends_with('\\')) {
        sink.warn(
            line,
            "a backslash at the end of a line is kept; only indentation continues a value",
        );
    }
    value
}
