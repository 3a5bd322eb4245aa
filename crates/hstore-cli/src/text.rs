//! Escaping and human-readable formatting.
//!
//! Invariants:
//! - `escape` is reversible for arbitrary bytes, using `unescape_one`.
//! - Escaped text has no control characters, so it cannot move the cursor or break a table row.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hstore_term::escape::is_unprintable;
pub(crate) use hstore_term::escape::{bytes as escape, excerpt};
pub(crate) use hstore_term::phrase::{count, duration, latency, lowercase_first, size};

pub(crate) const BOLD_RED: &str = "1;31";
pub(crate) const DIM: &str = "2";
pub(crate) const GREEN: &str = "32";
pub(crate) const RED: &str = "31";

/// Wraps `text` in an ANSI style, if `enabled`.
pub(crate) fn paint(enabled: bool, style: &str, text: impl std::fmt::Display) -> String {
    if enabled {
        format!("\x1b[{style}m{text}\x1b[0m")
    } else {
        text.to_string()
    }
}

/// Returns printable text unchanged, including its newlines and tabs. Escapes any other value.
pub(crate) fn display_value(bytes: &[u8]) -> String {
    // `lines` removes a carriage return only before a newline. Any other would overwrite its line.
    let is_printable = |line: &str| !line.contains(|ch| is_unprintable(ch) && ch != '\t');
    match std::str::from_utf8(bytes) {
        Ok(text) if text.lines().all(is_printable) => text.to_owned(),
        _ => escape(bytes),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid escape `\\{0}`; expected one of \\\\ \\\" \\' \\  \\n \\r \\t \\0 \\xNN")]
pub(crate) struct EscapeError(String);

/// Consumes and decodes one escape sequence from `rest`, which starts after the backslash.
pub(crate) fn unescape_one(rest: &mut &str) -> Result<Vec<u8>, EscapeError> {
    let mut chars = rest.chars();
    let ch = chars.next().ok_or_else(|| EscapeError(String::new()))?;
    let byte = match ch {
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        '0' => 0,
        'x' => {
            let digits: String = chars.clone().take(2).collect();
            let byte = (digits.len() == 2 && digits.chars().all(|c| c.is_ascii_hexdigit()))
                .then(|| u8::from_str_radix(&digits, 16).ok())
                .flatten()
                .ok_or_else(|| EscapeError(format!("x{digits}")))?;
            *rest = &rest[3..];
            return Ok(vec![byte]);
        }
        '\\' | '"' | '\'' | ' ' | '#' => ch as u8,
        other => return Err(EscapeError(other.to_string())),
    };
    *rest = chars.as_str();
    Ok(vec![byte])
}

pub(crate) fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

pub(crate) fn from_base64(text: &[u8]) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn unescape(text: &str) -> Result<Vec<u8>, EscapeError> {
        let mut bytes = Vec::new();
        let mut rest = text;
        while let Some(ch) = rest.chars().next() {
            rest = &rest[ch.len_utf8()..];
            if ch == '\\' {
                bytes.extend(unescape_one(&mut rest)?);
            } else {
                bytes.extend(ch.to_string().bytes());
            }
        }
        Ok(bytes)
    }

    #[test]
    fn escape_preserves_only_printable_text() {
        for (bytes, text) in [
            (&b"foo"[..], "foo"),
            ("grün 日本".as_bytes(), "grün 日本"),
            (b"a\\b", "a\\\\b"),
            (b"a\nb\tc\rd", "a\\nb\\tc\\rd"),
            (b"\x1b[2J\x00\x7f", "\\x1b[2J\\x00\\x7f"),
            (b"\xff\xfea", "\\xff\\xfea"),
            ("\u{202e}x".as_bytes(), "\\xe2\\x80\\xaex"),
        ] {
            assert_eq!(escape(bytes), text);
        }
    }

    #[test]
    fn display_value_keeps_newlines_in_printable_text() {
        assert_eq!(display_value(b"a\\b\n\tc"), "a\\b\n\tc");
        assert_eq!(display_value(b"a\n\x1b[2J"), "a\\n\\x1b[2J");
        assert_eq!(display_value(b"\xff\n"), "\\xff\\n");
    }

    #[test]
    fn invalid_escapes_are_rejected() {
        for text in ["\\", "\\q", "\\x", "\\x1", "\\xg0", "\\x+1"] {
            assert!(unescape(text).is_err(), "{text}");
        }
    }

    #[test]
    fn formats_sizes_durations_and_counts() {
        assert_eq!(
            [size(17), size(1536), size(64 << 20)],
            ["17 B", "1.5 KiB", "64.0 MiB"]
        );
        assert_eq!(
            [900, 61_000, 3_660_000, 90_000_000].map(duration),
            ["0 s", "1 min 1 s", "1 h 1 min", "1 d 1 h"]
        );
        assert_eq!([count(1, "key"), count(0, "key")], ["1 key", "0 keys"]);
    }

    proptest! {
        #[test]
        fn escape_round_trips(bytes: Vec<u8>) {
            let text = escape(&bytes);
            prop_assert!(!text.chars().any(char::is_control));
            prop_assert_eq!(unescape(&text), Ok(bytes));
        }

        #[test]
        fn base64_round_trips(bytes: Vec<u8>) {
            prop_assert_eq!(from_base64(to_base64(&bytes).as_bytes()), Some(bytes));
        }
    }
}
