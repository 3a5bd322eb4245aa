//! The JSON records of `export`, one on each line or all in an array.
//!
//! A record is an object with `key` and `value`. Bytes that are not UTF-8 are base64-encoded in
//! `key_b64` or `value_b64` instead.
//!
//! Invariants:
//! - The encoding is canonical, so equal stores produce identical exports, apart from their TTLs.
//! - [`read`] is the inverse of [`write()`] for arbitrary bytes, and refuses the fields of other programs.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hstore_core::limits::LEASE_TTL_MAX_S;
use serde::de::{Deserializer as _, Error as _, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::error::Category;

/// The seconds that a key had left. Other programs use `ttl` for other purposes, such as DNS.
pub const TTL_FIELD: &str = "hstore_ttl";
/// Marks a first record whose text resembles the base64 that etcd and Consul write.
pub const TEXT_FIELD: &str = "hstore_text";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields<'a> {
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
    #[serde(skip_serializing, rename = "hstore_text")]
    _is_text: Option<IgnoredAny>,
}

/// A record that was read.
#[derive(Debug, PartialEq, Eq)]
pub struct Record {
    /// The key, which is not empty.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The time that the key had left.
    pub ttl: Option<Duration>,
}

/// Text that is not a list of records. The message never quotes a value, which may be a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct RecordError {
    line: usize,
    problem: String,
}

/// Appends a pair as one newline-terminated line.
pub fn write(line: &mut Vec<u8>, key: &[u8], value: &[u8], ttl: Option<Duration>) {
    let (key, key_b64) = encode_field(key);
    let (value, value_b64) = encode_field(value);
    let fields = Fields {
        key,
        key_b64,
        value,
        value_b64,
        hstore_ttl: ttl.map(|it| it.as_secs()),
        _is_text: None,
    };
    serde_json::to_writer(&mut *line, &fields).expect("serializing strings into a Vec cannot fail");
    line.push(b'\n');
}

/// Returns whether a pair could be taken for a record of etcd, which has both parts in base64.
pub fn may_look_encoded(key: &[u8], value: &[u8]) -> bool {
    STANDARD.decode(key).is_ok() && STANDARD.decode(value).is_ok()
}

/// Adds [`TEXT_FIELD`] to the line that was written last.
pub fn mark_as_text(line: &mut Vec<u8>) {
    line.truncate(line.len() - "}\n".len());
    line.extend(format!(",\"{TEXT_FIELD}\":true}}\n").bytes());
}

/// Passes each record of `text` to `accept`, which may return a problem.
pub fn read(
    text: &str,
    mut accept: impl FnMut(Record) -> Result<(), String>,
) -> Result<(), RecordError> {
    let mut problem = None;
    let mut each = |fields: Fields<'_>| {
        problem = decode(fields).and_then(&mut accept).err();
        problem.is_none()
    };
    let mut parser = serde_json::Deserializer::from_str(text);
    let failure = if text.trim_start().starts_with('[') {
        let parsed = parser.deserialize_seq(Each(&mut each));
        let error = parsed.and_then(|()| parser.end()).err();
        error.map(|it| (it.line(), it.classify()))
    } else {
        let mut lines = (1..).zip(text.lines()).filter(|it| !it.1.trim().is_empty());
        lines.find_map(|(number, line)| match serde_json::from_str(line) {
            Ok(fields) => (!each(fields)).then_some((number, Category::Data)),
            Err(error) => Some((number, error.classify())),
        })
    };
    let Some((line, category)) = failure else {
        return Ok(());
    };
    let problem = problem.unwrap_or_else(|| match category {
        Category::Eof => "the record is incomplete".to_owned(),
        Category::Data => NOT_A_RECORD.to_owned(),
        Category::Syntax | Category::Io => "this is not JSON".to_owned(),
    });
    Err(RecordError { line, problem })
}

const NOT_A_RECORD: &str = "a record must have a key and a value as strings, may have `hstore_ttl` as a whole number, and nothing else";

/// Visits the elements of an array one at a time, until the function returns false.
struct Each<'a, F>(&'a mut F);

impl<'de, F: FnMut(Fields<'_>) -> bool> Visitor<'de> for Each<'_, F> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while let Some(fields) = elements.next_element()? {
            if !(self.0)(fields) {
                return Err(A::Error::custom("refused"));
            }
        }
        Ok(())
    }
}

fn decode(fields: Fields<'_>) -> Result<Record, String> {
    let key = decode_field(fields.key, fields.key_b64)?;
    if key.is_empty() {
        return Err("the key is empty".to_owned());
    }
    let ttl = match fields.hstore_ttl {
        Some(seconds) if seconds == 0 || seconds > LEASE_TTL_MAX_S as u64 => {
            return Err(format!(
                "`{TTL_FIELD}` must be a positive number of seconds"
            ));
        }
        seconds => seconds.map(Duration::from_secs),
    };
    let value = decode_field(fields.value, fields.value_b64)?;
    Ok(Record { key, value, ttl })
}

fn decode_field(text: Option<Cow<'_, str>>, base64: Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_owned().into_bytes()),
        (None, Some(base64)) => STANDARD
            .decode(base64)
            .map_err(|_invalid| "a field that ends in _b64 is not base64".to_owned()),
        _ => Err(NOT_A_RECORD.to_owned()),
    }
}

/// Returns the text field and the base64 field for `bytes`, exactly one of which is set.
fn encode_field(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.into()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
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

    fn parse(text: &str) -> Result<Vec<Record>, String> {
        let mut records = Vec::new();
        let result = read(text, |record| {
            records.push(record);
            Ok(())
        });
        result.map(|()| records).map_err(|error| error.to_string())
    }

    #[test]
    fn written_records_are_read_from_lines_and_from_an_array() {
        let ttl = Some(Duration::from_secs(9));
        let mut line = Vec::new();
        write(&mut line, b"\xff", b"a\r\n", ttl);
        mark_as_text(&mut line);
        let line = String::from_utf8(line).unwrap();
        for text in [format!("\n{line}\r\n"), format!("[\n{line}]\n")] {
            let key = b"\xff".to_vec();
            let value = b"a\r\n".to_vec();
            assert_eq!(parse(&text), Ok(vec![Record { key, value, ttl }]));
        }
    }

    #[test]
    fn invalid_record_is_named_by_its_line_and_never_quoted() {
        for (record, problem) in [
            (r#"{"key":"a","value":"secret"#, "incomplete"),
            (r#"{"key":"a","value":"secret","flags":0}"#, "nothing else"),
            (
                r#"{"key":"a","value":"b","hstore_ttl":"secret"}"#,
                "nothing else",
            ),
            (r#"{"key":"a"}"#, "nothing else"),
            (r#"{"key":"a","value":"b","hstore_ttl":0}"#, "positive"),
            (r#"{"key":"","value":"b"}"#, "empty"),
            (r#"{"key":"a","value_b64":"secret!"}"#, "not base64"),
            ("a=secret", "not JSON"),
        ] {
            for start in ["\n", "[\n"] {
                let error = parse(&format!("{start}{record}")).unwrap_err();
                assert!(error.starts_with("line 2: "), "{error}");
                assert!(error.contains(problem), "{record}: {error}");
                assert!(!error.contains("secret"), "{error}");
            }
        }
    }
}
