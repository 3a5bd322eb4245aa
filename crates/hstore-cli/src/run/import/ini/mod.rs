//! INI files, whose entries become `section/name` keys. If the dialect is unknown, a line
//! on which dialects disagree is refused.
//!
//! No library is used: `rust-ini` joins a name without a value to the next line, `configparser`
//! overwrites repeated names, and neither gives the line of an entry.

mod dialect;
mod lists;
mod value;

use self::dialect::{Continuation, GENERIC};
use self::lists::{Lists, Record};
use super::lines::Lines;
use super::sink::{Sink, excerpt};
use super::source::{RECORD_BYTES_MAX, Source, Stop, too_long};
use super::tree::join;
use crate::args::IniDialect::{Generic, Openssl, Systemd};

pub(super) use self::dialect::Dialect;

const DIRECTIVES: [&str; 4] = ["!include", "!includedir", ".include", ".pragma"];

#[derive(Default)]
struct Entry {
    line: u64,
    indent: usize,
    /// The name, the separator and the value, without comments.
    text: String,
    has_value: bool,
    quote: Option<char>,
    /// Whether a backslash or an open quote includes the next line.
    is_continued: bool,
}

pub(super) fn read(source: &mut Source<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let dialect = Dialect::of(sink.args).unwrap_or(&GENERIC);
    sink.format(dialect.label);
    let mut lines = Lines::default();
    let mut lists = Lists::default();
    let mut store = |sink: &mut Sink<'_>, section: &str, entry: Option<Entry>| {
        let Some(entry) = entry else { return Ok(()) };
        // OpenSSL closes a quote at the end of the line.
        if entry.quote.is_some() && dialect.has_partial_quotes && dialect.id != Openssl {
            return Err(Stop::at(
                entry.line,
                "a quote in this value is never closed",
            ));
        }
        let record = entry.pair(sink, dialect, section);
        if dialect.has_lists {
            lists.push(entry.line, record)
        } else {
            sink.record(entry.line, record)
        }
    };
    let mut section = String::new();
    let mut open = None::<Entry>;
    while let Some(whole) = lines.next(source, sink)? {
        let line = lines.number;
        let text = whole.trim();
        let indent = whole.len() - whole.trim_start().len();
        let continued = open.as_mut().filter(|entry| entry.is_continued);
        if text.starts_with(['#', ';']) && (continued.is_none() || dialect.id == Systemd) {
            continue;
        }
        if let Some(entry) = continued {
            entry.push(dialect, &whole)?;
            continue;
        }
        if let Some(entry) = &mut open
            && entry.has_value
            && dialect.continuation == Continuation::Indent
            && (indent > entry.indent || text.is_empty())
        {
            if dialect.id == Generic && !text.is_empty() {
                refuse_guess(
                    sink,
                    line,
                    "the indented line would continue the previous value",
                );
            }
            entry.text.push('\n');
            entry.push(dialect, text)?;
            continue;
        }
        store(sink, &section, open.take())?;
        let word = text.split([' ', '\t', '=']).next().unwrap_or_default();
        if text.starts_with('[') {
            // This error cannot be skipped: the entries would end up in the previous section.
            let name = section_name(text).ok_or_else(|| Stop::at(line, "expected [SECTION]"))?;
            name.clone_into(&mut section);
            if section == "DEFAULT" {
                let message = "[DEFAULT] is an ordinary section; the others do not inherit it";
                sink.warn(line, message);
            }
        } else if DIRECTIVES.contains(&word) {
            let message = format!("skipped {}; directives are not followed", excerpt(word));
            sink.warn(line, &message);
        } else if !text.is_empty() {
            let entry = open.insert(Entry::default());
            entry.line = line;
            entry.indent = indent;
            entry.push(dialect, whole.trim_start())?;
        }
    }
    store(sink, &section, open)?;
    lists.store(sink)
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

impl Entry {
    /// Appends a line.
    fn push(&mut self, dialect: &Dialect, line: &str) -> Result<(), Stop> {
        let text = dialect.strip_comment(line, &mut self.quote);
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        let (text, joint) = match dialect.continuation {
            Continuation::OpenQuote if self.quote.is_some() => (text, Some("\n")),
            Continuation::Backslash(joint) if backslashes % 2 == 1 && text == line => {
                (&text[..text.len() - 1], Some(joint))
            }
            _ => (text.trim_end(), None),
        };
        self.text.extend([text, joint.unwrap_or_default()]);
        self.is_continued = joint.is_some();
        self.has_value |= text.contains(dialect.separators);
        if self.text.len() > RECORD_BYTES_MAX {
            return Err(Stop::at(self.line, too_long("entry", RECORD_BYTES_MAX)));
        }
        Ok(())
    }

    fn pair(&self, sink: &mut Sink<'_>, dialect: &Dialect, section: &str) -> Record {
        let line = self.line;
        let text = self.text.trim_end();
        let (name, rest) = text.split_at(text.find(dialect.separators).unwrap_or(text.len()));
        if dialect.id == Generic
            && rest.starts_with(':')
            && !rest.starts_with(": ")
            && rest.contains('=')
        {
            refuse_guess(sink, line, "the name would end at the first `:`");
        }
        if dialect.variables.iter().any(|start| rest.contains(start)) {
            sink.warn(line, "variables are stored as written, and not expanded");
        }
        let name = name.trim_end();
        let is_space = |c: char| c.is_whitespace() && c != '\n';
        let value = match rest.get(1..).map(|text| text.trim_start_matches(is_space)) {
            _ if name.is_empty() => return Err("the name is empty".to_owned()),
            Some(value) if dialect.id == Generic => guess(sink, line, value),
            Some(value) => &dialect.decode(value),
            None if name.contains(char::is_whitespace) => {
                return Err("expected NAME = value".to_owned());
            }
            None => dialect.flag.unwrap_or_else(|| {
                sink.warn_about(line, "empty", || {
                    format!("{} has no value, so it is stored empty", excerpt(name))
                });
                ""
            }),
        };
        let key = match section {
            "" => name.to_owned().into(),
            _ => join(section.as_bytes(), name.as_bytes())?,
        };
        Ok((key, value.to_owned().into()))
    }
}

/// Reads a value of an unknown dialect. Text that may belong to the value is kept.
fn guess<'a>(sink: &mut Sink<'_>, line: u64, value: &'a str) -> &'a str {
    let split = |quote| value.strip_prefix(quote)?.split_once(quote);
    if let Some((inner, tail)) = split('"').or_else(|| split('\'')) {
        // `"a";"b"` is a list.
        let is_comment = tail.starts_with([' ', '\t']) && tail.trim().starts_with(['#', ';']);
        if tail.is_empty() || (is_comment && !tail.contains('\n')) {
            if inner.contains('\\') {
                refuse_guess(sink, line, "the backslashes would be kept");
            }
            sink.warn(line, "only the text in the quotes is stored");
            return inner;
        }
    }
    if value.contains(['#', ';']) {
        refuse_guess(
            sink,
            line,
            "the text from `#` or `;` on would be part of the value",
        );
    }
    if value.contains(['\\', '"']) {
        refuse_guess(sink, line, "the backslashes and inner quotes would be kept");
    }
    value
}

/// `--dialect generic` accepts the choice.
fn refuse_guess(sink: &mut Sink<'_>, line: u64, choice: &str) {
    if sink.args.dialect.is_none() {
        sink.stop(line, || {
            format!(
                "{choice}, but programs differ in that; name the file's program with --dialect, or \
                 pass --dialect generic"
            )
        });
    }
}
