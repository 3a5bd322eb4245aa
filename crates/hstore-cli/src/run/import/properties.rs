//! `.properties` files, as `java.util.Properties` reads them.
//!
//! The `java-properties` crate is not used, because it drops a last entry that ends in a backslash,
//! and rejects escaped surrogate pairs and comments such as `# C:\users`.

use bytes::Bytes;

use super::lines::Lines;
use super::sink::{Sink, excerpt};
use super::source::{RECORD_BYTES_MAX, Source, Stop, too_long};

const SPACES: [char; 3] = [' ', '\t', '\x0c'];

pub(super) fn read(source: &mut Source<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    sink.format(".properties");
    let mut lines = Lines::default();
    let mut line = 1;
    let mut entry = String::new();
    loop {
        let next = lines.next(source, sink)?;
        let text = next.as_deref().unwrap_or("").trim_start_matches(SPACES);
        if entry.is_empty() {
            line = lines.number;
            if text.starts_with(['#', '!']) {
                continue;
            }
        }
        entry.push_str(text);
        if entry.len() > RECORD_BYTES_MAX {
            return Err(Stop::at(line, too_long("entry", RECORD_BYTES_MAX)));
        }
        let backslashes = text.len() - text.trim_end_matches('\\').len();
        if backslashes % 2 == 1 {
            entry.pop();
        } else if !entry.is_empty() {
            let pair = pair(sink, line, &std::mem::take(&mut entry));
            sink.record(line, pair)?;
        }
        if next.is_none() {
            return Ok(());
        }
    }
}

fn pair(sink: &mut Sink<'_>, line: u64, entry: &str) -> Result<(Bytes, Bytes), String> {
    let mut is_escaped = false;
    let end = entry.find(|c| {
        let is_end = !is_escaped && (c == '=' || c == ':' || SPACES.contains(&c));
        is_escaped = !is_escaped && c == '\\';
        is_end
    });
    let (key, rest) = entry.split_at(end.unwrap_or(entry.len()));
    let rest = rest.trim_start_matches(SPACES);
    let value = rest.strip_prefix(['=', ':']).unwrap_or_else(|| {
        sink.warn_about(line, "separator", || {
            format!(
                "{} is read as a key, although no `=` follows it",
                excerpt(key)
            )
        });
        rest
    });
    let value = value.trim_start_matches(SPACES);
    if value.ends_with(SPACES) || value.starts_with(['"', '\'']) {
        sink.warn(
            line,
            "quotes and trailing spaces are part of the value, as in Java",
        );
    }
    Ok((unescape(sink, line, key)?, unescape(sink, line, value)?))
}

fn unescape(sink: &mut Sink<'_>, line: u64, mut text: &str) -> Result<Bytes, String> {
    let mut value = String::with_capacity(text.len());
    while let Some(start) = text.find('\\') {
        value.push_str(&text[..start]);
        let escape = &text[start..];
        let mut chars = escape[1..].chars();
        let escaped = chars.next().unwrap_or('\\');
        text = chars.as_str();
        value.push(match escaped {
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'u' => {
                let decoded =
                    unicode(escape).ok_or("invalid Unicode escape; write a backslash as \\\\")?;
                text = &escape[6 * decoded.len_utf16()..];
                decoded
            }
            other if other.is_alphanumeric() => {
                sink.warn(
                    line,
                    "a single backslash is dropped, as in Java; write \\\\ to keep it",
                );
                other
            }
            other => other,
        });
    }
    value.push_str(text);
    Ok(value.into())
}

/// Decodes the `\uXXXX` at the start of `text`, or two of them that are a surrogate pair.
fn unicode(text: &str) -> Option<char> {
    let units = [0..6, 6..12].into_iter().map_while(|range| {
        let digits = text.get(range)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16)
            .ok()
            .filter(|_| !digits.starts_with('+'))
    });
    char::decode_utf16(units).next()?.ok()
}
