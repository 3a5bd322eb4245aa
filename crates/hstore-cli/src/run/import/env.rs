//! `.env` files: `NAME=value` lines, with the quoting that shells and dotenv libraries share.
//! Where those tools disagree, the interpretation is reported, or the line is refused.

use bytes::Bytes;

use super::reader::extension;
use super::sink::{Sink, excerpt, utf8};
use super::source::{RECORD_BYTES_MAX, Source, Stop, is_comment, too_long, trim};
use crate::args::{Import, ImportFormat, Risk};

pub(super) fn read(source: &mut Source<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    sink.format(".env");
    while source.skip(u8::is_ascii_whitespace)?.is_some() {
        let line = source.line;
        let Some(length) = source.look(RECORD_BYTES_MAX, entry_length)? else {
            return Err(source.malformed(if source.is_complete() {
                "the quote that opens this value is never closed".to_owned()
            } else {
                too_long("entry", RECORD_BYTES_MAX) + "; check for an unclosed quote"
            }));
        };
        let entry = source.take(length);
        if !is_comment(trim(entry)) {
            let pair = pair(sink, line, entry);
            sink.record(line, pair)?;
        } else if entry.starts_with(b"//") && memchr::memmem::find(entry, b"/:").is_some() {
            sink.refuse(line, Risk::Ambiguous, || {
                "the line would be skipped as a comment; for an .npmrc file, use --dialect npm"
                    .to_owned()
            });
        }
    }
    Ok(())
}

/// Splits a line into its name and the text after the equals sign.
pub(super) fn assignment(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let equals = memchr::memchr(b'=', line)?;
    let name = match trim(&line[..equals]) {
        [b'e', b'x', b'p', b'o', b'r', b't', b' ' | b'\t', name @ ..] => name.trim_ascii(),
        name => name,
    };
    let is_allowed =
        |byte: &u8| !byte.is_ascii() || byte.is_ascii_alphanumeric() || b"_-./:".contains(byte);
    (!is_comment(name) && name.iter().all(is_allowed)).then(|| (name, &line[equals + 1..]))
}

/// Splits `NAME: value`, which Compose and Node's dotenv accept.
pub(super) fn colon_assignment(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let is_other = |byte: &u8| !byte.is_ascii_alphanumeric() && !b"_-.".contains(byte);
    let (name, rest) = line.split_at(line.iter().position(is_other)?);
    rest.starts_with(b": ").then(|| (name, &rest[1..]))
}

/// Returns whether the user named the format. Otherwise, `NAME: value` may be an error in a pipe.
pub(super) fn is_declared(args: &Import) -> bool {
    let name = args.file.file_name().unwrap_or_default().as_encoded_bytes();
    args.format == Some(ImportFormat::Env)
        || extension(&args.file) == "env"
        || name.starts_with(b".env.")
}

/// Splits a sample into lines, keeping each quoted value whole.
pub(super) fn entries(mut sample: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        sample = sample.trim_ascii_start();
        let length = entry_length(sample, true).filter(|length| *length > 0)?;
        sample.split_off(..length)
    })
}

/// Returns the length of a line, extended to the line that closes a quoted value.
fn entry_length(bytes: &[u8], is_complete: bool) -> Option<usize> {
    let line_end = |from: usize| {
        let end = memchr::memchr2(b'\r', b'\n', &bytes[from..]).map(|index| from + index);
        end.or(is_complete.then_some(bytes.len()))
    };
    let end = line_end(0)?;
    let parts = assignment(&bytes[..end]).or_else(|| colon_assignment(&bytes[..end]));
    match parts.map(|(_, value)| value.trim_ascii_start()) {
        Some(value @ [b'"' | b'\'', ..]) => {
            let start = end - value.len();
            line_end(start + closing_quote(&bytes[start..])?)
        }
        Some(value @ [b'`', ..]) => {
            let start = end - value.len();
            let Some(closing) = closing_quote(&bytes[start..]) else {
                return is_complete.then_some(end);
            };
            let last = line_end(start + closing)?;
            Some(if is_in_backticks(&bytes[start..last]) {
                last
            } else {
                end
            })
        }
        _ => Some(end),
    }
}

/// Returns whether backticks enclose the whole value. Any other backtick is text.
fn is_in_backticks(value: &[u8]) -> bool {
    let is_last = |end: usize| matches!(value[end + 1..].trim_ascii(), [] | [b'#', ..]);
    value.starts_with(b"`") && closing_quote(value).is_some_and(is_last)
}

/// Returns the index of the quote that closes the one at index 0.
fn closing_quote(value: &[u8]) -> Option<usize> {
    let quote = value[0];
    let mut index = 1;
    loop {
        index += memchr::memchr2(quote, b'\\', value.get(index..)?)?;
        if value[index] == quote {
            return Some(index);
        }
        index += if quote == b'"' { 2 } else { 1 };
    }
}

fn pair(sink: &mut Sink<'_>, line: u64, entry: &[u8]) -> Result<(Bytes, Bytes), String> {
    let (name, rest) = assignment(entry)
        .or_else(|| colon_assignment(entry).filter(|_| is_declared(sink.args)))
        .ok_or("expected NAME=value")?;
    if assignment(entry).is_none() {
        let message = "`NAME: value` is read as NAME=value; for YAML, pass --format yaml";
        sink.warn(line, message);
    }
    let name = utf8(name).to_owned();
    let rest = utf8(rest);
    let written = rest.trim_ascii();
    let is_quoted = written.starts_with(['"', '\'']) || is_in_backticks(written.as_bytes());
    if is_quoted && written.starts_with('`') {
        sink.warn(line, "backticks are read as quotes; no command is run");
    }
    let value = if is_quoted {
        let end = closing_quote(written.as_bytes()).expect("the entry includes the closing quote");
        let tail = written[end + 1..].trim_ascii_start();
        if !tail.is_empty() && !tail.starts_with('#') {
            return Err(format!(
                "text follows the closing quote of {}; quote the whole value",
                excerpt(&name)
            ));
        }
        let text = written[1..end].replace("\r\n", "\n").replace('\r', "\n");
        if written.starts_with('"') {
            unescape(sink, line, &text)
        } else {
            text
        }
    } else if let Some(comment) = [" #", "\t#"]
        .iter()
        .filter_map(|mark| rest.find(mark))
        .min()
    {
        sink.warn_about(line, "comment", || {
            let name = excerpt(&name);
            format!(
                "the text from `#` on is read as a comment; quote the value of {name} to keep it"
            )
        });
        rest[..comment].trim_ascii().to_owned()
    } else {
        written.to_owned()
    };
    if !is_quoted && value.contains(['#', ';']) {
        let message = "`#` or `;` is part of the value; quote it, or for INI, pass --dialect";
        sink.warn(line, message);
    }
    if !is_quoted && value.contains('\\') {
        sink.warn(
            line,
            "backslashes are stored as written; for a Java file, pass --format properties",
        );
    }
    if !written.starts_with('\'') && value.contains('$') {
        sink.warn(line, "`$` is stored as written; variables are not expanded");
    }
    Ok((name.into(), value.into()))
}

fn unescape(sink: &mut Sink<'_>, line: u64, text: &str) -> String {
    let mut value = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            value.push(c);
            continue;
        }
        match chars.next() {
            Some(c @ ('"' | '\\' | '$' | '`')) => value.push(c),
            Some(c @ ('n' | 'r' | 't')) => {
                let message =
                    "\\n, \\r and \\t in double quotes are converted; single quotes keep them";
                sink.warn(line, message);
                value.push(match c {
                    'n' => '\n',
                    'r' => '\r',
                    _ => '\t',
                });
            }
            Some('\n') => {
                sink.refuse(line, Risk::Ambiguous, || {
                    "a shell removes a backslash at the end of a line, and dotenv libraries keep \
                     it; join the lines"
                        .to_owned()
                });
                value.push_str("\\\n");
            }
            other => value.extend(std::iter::once('\\').chain(other)),
        }
    }
    value
}
