//! Keeps text from other users from acting on a terminal. It could otherwise move the cursor to
//! hide or forge lines, change the title or the clipboard, or reorder what is shown.
//!
//! The escapes of text are those of JSON, so escaping a JSON document does not change its meaning.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Matches control characters, Unicode line separators, bidirectional controls and the BOM.
pub fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
        )
}

/// Escapes text that must stay on one line, such as a name.
pub fn line(text: &str) -> Cow<'_, str> {
    replace(text, &[])
}

/// Escapes text, but keeps its line breaks and tabs.
pub fn lines(text: &str) -> Cow<'_, str> {
    replace(text, &['\n', '\t'])
}

/// Escapes bytes as one line of text. Printable UTF-8 is kept, backslashes are doubled, and other
/// bytes become escapes such as `\n` or `\xff`.
pub fn bytes(bytes: &[u8]) -> String {
    // Without an early exit, the compiler checks many bytes at once.
    let is_plain = |all, byte: &u8| all & matches!(byte, b' '..=b'[' | b']'..=b'~');
    if bytes.iter().fold(true, is_plain)
        && let Ok(text) = str::from_utf8(bytes)
    {
        return text.to_owned();
    }
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for ch in chunk.valid().chars() {
            match ch {
                '\\' => text.push_str("\\\\"),
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' => text.push_str("\\t"),
                _ if is_unprintable(ch) => {
                    let mut buffer = [0; 4];
                    push_hex_escapes(&mut text, ch.encode_utf8(&mut buffer).as_bytes());
                }
                _ => text.push(ch),
            }
        }
        push_hex_escapes(&mut text, chunk.invalid());
    }
    text
}

/// Replaces the middle of `text` with `...` if it has more than `len_max` characters.
pub fn excerpt(text: &str, len_max: usize) -> String {
    let mut offsets = text.char_indices().map(|(offset, _)| offset);
    match (offsets.nth(len_max / 2), offsets.nth_back(len_max / 2 - 1)) {
        (Some(head), Some(tail)) => format!("{}...{}", &text[..head], &text[tail..]),
        _ => text.to_owned(),
    }
}

fn push_hex_escapes(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        write!(text, "\\x{byte:02x}").expect("writing to a String cannot fail");
    }
}

fn replace<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let is_replaced = |character: char| is_unprintable(character) && !kept.contains(&character);
    if !text.contains(is_replaced) {
        return text.into();
    }
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if is_replaced(character) {
            write!(out, "\\u{:04x}", u32::from(character)).expect("a string can grow");
        } else {
            out.push(character);
        }
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_visible() {
        let text = "é\x1b[2J\r\u{9b}\u{202e}\n\t\\";
        assert_eq!(line(text), r"é\u001b[2J\u000d\u009b\u202e\u000a\u0009\");
        assert_eq!(lines(text), "é\\u001b[2J\\u000d\\u009b\\u202e\n\t\\");
        let encoded = serde_json::to_string(text).unwrap();
        let escaped = lines(&encoded);
        assert!(!escaped.contains(is_unprintable));
        assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), text);
    }
}
