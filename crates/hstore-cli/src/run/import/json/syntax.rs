//! Finds the boundaries of JSON values without parsing them.
//!
//! This keeps numbers exactly as written and lets a document be read in bounded pieces. `validate`
//! checks the syntax; the other functions accept truncated or invalid text without panicking.

use std::borrow::Cow;

use serde::de::IgnoredAny;

/// A syntax error.
pub(super) struct Invalid {
    /// The number of line ends between the start of the value and the error.
    pub(super) lines: u64,
    pub(super) reason: String,
    /// Whether more input could make the value valid.
    pub(super) is_truncated: bool,
}

pub(super) fn validate(value: &[u8], newline: u8) -> Result<(), Invalid> {
    let Err(error) = serde_json::from_slice::<IgnoredAny>(value) else {
        return Ok(());
    };
    // serde_json counts only LF, and reports the position just after the offending byte.
    let before = value
        .split_inclusive(|byte| *byte == b'\n')
        .take(error.line().saturating_sub(1));
    let offset = (before.map(<[u8]>::len).sum::<usize>() + error.column()).min(value.len());
    let at = offset.saturating_sub(1);
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or_default();
    let previous = value[..at].trim_ascii_end().last();
    let cause = match (previous, value.get(at)) {
        _ if error.is_eof() => "it ends before all quotes and brackets are closed",
        (Some(b','), Some(b']' | b'}')) => "a comma precedes the closing bracket",
        (_, Some(b'#')) => "a comment must start with // or /*",
        (_, Some(b'/')) => "a comment needs // or /*, and in JSON Lines a line of its own",
        (_, Some(b'\'' | 0xe2)) => "strings need plain double quotes",
        _ if message == "invalid escape" => "a backslash must be written as \\\\",
        _ => message,
    };
    let place = match memchr::memrchr(newline, &value[..at]) {
        Some(end) => format!("byte {} of the line", at - end),
        None => format!("byte {} of the value", at + 1),
    };
    Err(Invalid {
        lines: memchr::memchr_iter(newline, &value[..at]).count() as u64,
        reason: format!("invalid JSON at {place}: {cause}"),
        is_truncated: error.is_eof(),
    })
}

/// Returns the length of the value at the start of `bytes`, or `None` if it may continue.
pub(super) fn value_length(bytes: &[u8]) -> Option<usize> {
    if !matches!(bytes.first()?, b'"' | b'{' | b'[') {
        let is_end = |byte: &u8| byte.is_ascii_whitespace() || b",]}".contains(byte);
        return bytes[1..].iter().position(is_end).map(|index| index + 1);
    }
    let mut index = 0;
    let mut depth = 0_usize;
    loop {
        match bytes.get(index)? {
            b'"' => index += string_length(&bytes[index..])? - 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        index += 1;
        if depth == 0 {
            return Some(index);
        }
    }
}

fn string_length(bytes: &[u8]) -> Option<usize> {
    let mut index = 1;
    loop {
        index += memchr::memchr2(b'"', b'\\', bytes.get(index..)?)?;
        if bytes[index] == b'"' {
            return Some(index + 1);
        }
        index += 2;
    }
}

/// Iterates over the elements of an array, or over the names and values of an object in turn.
pub(super) fn children(container: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    let mut rest = container.get(1..).unwrap_or_default();
    std::iter::from_fn(move || {
        let is_start = |byte: &u8| !byte.is_ascii_whitespace() && !matches!(byte, b',' | b':');
        rest = &rest[rest.iter().position(is_start)?..];
        if matches!(rest[0], b'}' | b']') {
            return None;
        }
        let child;
        (child, rest) = rest.split_at(value_length(rest).unwrap_or(rest.len()));
        Some(child)
    })
}

/// Iterates over the members of an object. Any other value has none.
pub(super) fn members(value: &[u8]) -> impl Iterator<Item = (Cow<'_, str>, &[u8])> + Clone {
    let mut children = children(if value.starts_with(b"{") { value } else { b"" });
    std::iter::from_fn(move || {
        let name = children.next()?;
        let name = string(name).unwrap_or_else(|_| String::from_utf8_lossy(name));
        Some((name, children.next()?))
    })
}

/// Decodes a string.
pub(super) fn string(value: &[u8]) -> Result<Cow<'_, str>, String> {
    if let [b'"', inner @ .., b'"'] = value
        && memchr::memchr(b'\\', inner).is_none()
        && let Ok(text) = str::from_utf8(inner)
    {
        return Ok(text.into());
    }
    let text = serde_json::from_slice::<String>(value).map(Cow::Owned);
    text.map_err(|_| "a string is not valid Unicode".to_owned())
}

/// Removes the whitespace between tokens, so that the indentation of a file does not matter.
pub(super) fn compact(mut value: &[u8]) -> String {
    let mut text = Vec::with_capacity(value.len());
    while let Some(first) = value.first() {
        let length = match first {
            b'"' => string_length(value).unwrap_or(value.len()),
            _ => 1,
        };
        if !first.is_ascii_whitespace() {
            text.extend_from_slice(&value[..length]);
        }
        value = &value[length..];
    }
    String::from_utf8(text).expect("the caller decoded the value, and only ASCII was removed")
}
