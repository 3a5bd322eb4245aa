//! Writes the JSON Lines format of `export`.
//!
//! Each line is an object with `key` and `value`. Bytes that are not UTF-8 are base64-encoded in
//! `key_b64` or `value_b64` instead.
//!
//! Invariants:
//! - The encoding is canonical, so equal stores produce identical exports, apart from their TTLs.
//! - `import` is the inverse of `write` for arbitrary bytes.

use std::borrow::Cow;
use std::time::Duration;

use serde::Serialize;

use crate::text::to_base64;

/// The seconds that a key had left. Other programs use `ttl` for other purposes, such as DNS.
pub(crate) const TTL_FIELD: &str = "hstore_ttl";
/// Marks a first record whose text resembles the base64 that etcd and Consul write.
pub(crate) const TEXT_FIELD: &str = "hstore_text";

#[derive(Serialize)]
struct Record<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hstore_ttl: Option<u64>,
}

/// Appends a pair as one newline-terminated line.
pub(crate) fn write(line: &mut Vec<u8>, key: &[u8], value: &[u8], ttl: Option<Duration>) {
    let (key, key_b64) = encode_field(key);
    let (value, value_b64) = encode_field(value);
    let record = Record {
        key,
        key_b64,
        value,
        value_b64,
        hstore_ttl: ttl.map(|it| it.as_secs()),
    };
    serde_json::to_writer(&mut *line, &record).expect("serializing strings into a Vec cannot fail");
    line.push(b'\n');
}

/// Returns the text field and the base64 field for `bytes`, exactly one of which is set.
fn encode_field(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.into()), None),
        Err(_) => (None, Some(to_base64(bytes))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_non_utf8_bytes_are_base64_encoded() {
        let cases: [(&[u8], &[u8], &str); 3] = [
            (b"a", b"b\n\"c\"", r#"{"key":"a","value":"b\n\"c\""}"#),
            (b"\xff", b"", r#"{"key_b64":"/w==","value":""}"#),
            (b"a", b"\x80", r#"{"key":"a","value_b64":"gA=="}"#),
        ];
        for (key, value, expected) in cases {
            let mut line = Vec::new();
            write(&mut line, key, value, None);
            assert_eq!(String::from_utf8(line).unwrap(), format!("{expected}\n"));
        }
    }
}
