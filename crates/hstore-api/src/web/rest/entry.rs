//! The JSON representation of keys and values: UTF-8 as text, other bytes as base64 in a field with
//! the suffix `_base64`.
//!
//! Invariant: requests and responses use exactly one of the two fields, so the encoding is
//! lossless.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hstore_proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::options::ttl_field;
use crate::web::problem::Problem;

/// Bytes as text if they are valid UTF-8, otherwise as base64.
#[derive(Debug, Default)]
pub(super) struct JsonBytes<'a> {
    pub(super) text: Option<&'a str>,
    pub(super) base64: Option<String>,
}

impl JsonBytes<'_> {
    pub(super) fn new(bytes: &[u8]) -> JsonBytes<'_> {
        match std::str::from_utf8(bytes) {
            Ok(text) => JsonBytes {
                text: Some(text),
                base64: None,
            },
            Err(_bytes) => JsonBytes {
                text: None,
                base64: Some(STANDARD.encode(bytes)),
            },
        }
    }
}

/// A key-value pair with its metadata.
#[derive(Debug, Serialize)]
pub(super) struct Entry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    revision: i64,
    create_revision: i64,
    version: i64,
    /// A string, because some JSON parsers cannot represent every 64-bit ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
}

impl<'a> Entry<'a> {
    pub(super) fn new(pair: &'a KeyValue, with_value: bool) -> Entry<'a> {
        let key = JsonBytes::new(&pair.key);
        let value = if with_value {
            JsonBytes::new(&pair.value)
        } else {
            JsonBytes::default()
        };
        Entry {
            key: key.text,
            key_base64: key.base64,
            value: value.text,
            value_base64: value.base64,
            revision: pair.mod_revision,
            create_revision: pair.create_revision,
            version: pair.version,
            lease: (pair.lease != 0).then(|| pair.lease.to_string()),
        }
    }

    /// Appends the entry to `text` as JSON.
    pub(super) fn write(&self, text: &mut Vec<u8>) {
        serde_json::to_writer(text, self).expect("writing to a Vec cannot fail");
    }
}

/// The JSON body of a write request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WriteBody<'a> {
    #[serde(borrow)]
    key: Option<Cow<'a, str>>,
    #[serde(alias = "key_b64")]
    key_base64: Option<Cow<'a, str>>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    /// The aliases are the names in the output of `hstore-cli`.
    #[serde(alias = "value_b64")]
    value_base64: Option<Cow<'a, str>>,
    /// A number or a string. An untagged enum would first build a tree of any value.
    #[serde(borrow)]
    lease: Option<&'a RawValue>,
    #[serde(borrow)]
    ttl: Option<&'a RawValue>,
}

/// A key with its value and lease.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) lease: i64,
    /// The TTL in a JSON body.
    pub(super) ttl: Option<i64>,
}

impl WriteBody<'_> {
    /// Parses `{"key","value"}`, where either field may use its `_base64` form.
    pub(super) fn parse(body: &[u8]) -> Result<Pair, Problem> {
        let fields: WriteBody<'_> = serde_json::from_slice(body).map_err(|error| {
            Problem::invalid(format!("the body must be {{\"key\",\"value\"}}: {error}"))
        })?;
        let lease = fields.lease.map_or(Some(0), integer);
        let key = fields.key.map(|key| Bytes::from(key.into_owned()));
        let value = fields.value.map(|it| json_bytes("value", it)).transpose()?;
        Ok(Pair {
            key: one_of("key", key, fields.key_base64)?,
            value: one_of("value", value, fields.value_base64)?,
            lease: lease
                .ok_or_else(|| Problem::invalid("lease must be a decimal lease ID".to_owned()))?,
            ttl: ttl_field(fields.ttl)?,
        })
    }
}

/// Parses a JSON integer, which may be in a string.
pub(super) fn integer(value: &RawValue) -> Option<i64> {
    let quoted = serde_json::from_str::<String>(value.get());
    quoted.as_deref().unwrap_or(value.get()).parse().ok()
}

/// Returns the contents of a JSON string, or the text of any other JSON value.
pub(super) fn json_bytes(name: &str, value: &RawValue) -> Result<Bytes, Problem> {
    if !value.get().starts_with('"') {
        return Ok(Bytes::copy_from_slice(value.get().as_bytes()));
    }
    let text = serde_json::from_str::<String>(value.get());
    text.map(Bytes::from)
        .map_err(|error| Problem::invalid(format!("{name} is not valid Unicode: {error}")))
}

fn one_of(name: &str, text: Option<Bytes>, base64: Option<Cow<'_, str>>) -> Result<Bytes, Problem> {
    match (text, base64) {
        (Some(text), None) => Ok(text),
        (None, Some(text)) => decode(name, &text),
        (None, None) => Err(Problem::invalid(format!(
            "{name} or {name}_base64 is missing"
        ))),
        (Some(_), Some(_)) => Err(Problem::invalid(format!(
            "{name} cannot be both text and base64"
        ))),
    }
}

/// Decodes padded or unpadded base64, ignoring line breaks. `name` identifies the field in errors.
pub(super) fn decode(name: &str, text: &str) -> Result<Bytes, Problem> {
    use base64::alphabet;
    use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

    const LENIENT: GeneralPurpose = GeneralPurpose::new(
        &alphabet::STANDARD,
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
    );
    LENIENT
        .decode(text)
        .or_else(|_error| LENIENT.decode(text.replace(['\r', '\n'], "")))
        .map(Bytes::from)
        .map_err(|error| Problem::invalid(format!("{name} is not valid base64: {error}")))
}

/// Sets the field `name`, or `{name}_base64` if `bytes` is not valid UTF-8.
pub(in crate::web) fn set_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match JsonBytes::new(bytes) {
        JsonBytes {
            text: Some(text), ..
        } => object[name] = json!(text),
        JsonBytes { base64, .. } => object[format!("{name}_base64")] = json!(base64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_utf8_bytes_use_base64_fields() {
        let pair = KeyValue {
            key: Bytes::from_static(b"k\xff"),
            value: Bytes::from_static("wörd\n".as_bytes()),
            create_revision: 2,
            mod_revision: 5,
            version: 3,
            lease: 9,
        };
        let mut text = Vec::new();
        Entry::new(&pair, true).write(&mut text);
        let expected = r#"{"key_base64":"a/8=","value":"wörd\n","revision":5,"create_revision":2,"version":3,"lease":"9"}"#;
        assert_eq!(String::from_utf8(text).unwrap(), expected);
        let mut text = Vec::new();
        Entry::new(&KeyValue::default(), false).write(&mut text);
        let expected = r#"{"key":"","revision":0,"create_revision":0,"version":0}"#;
        assert_eq!(String::from_utf8(text).unwrap(), expected);
    }

    #[test]
    fn body_requires_exactly_one_key_and_value() {
        for (body, pair) in [
            (
                r#"{"key":"a","value":"b"}"#,
                Some((&b"a"[..], &b"b"[..], 0)),
            ),
            (
                r#" {"key_base64":"a/8","value_base64":"","lease":"7"}"#,
                Some((b"k\xff", b"", 7)),
            ),
            (
                r#"{"key":"\u0000\n","value":"","lease":7}"#,
                Some((b"\0\n", b"", 7)),
            ),
            ("", None),
            ("{}", None),
            ("[]", None),
            (r#"{"key":"a"}"#, None),
            (r#"{"key":"a","value": 1.10 }"#, Some((b"a", b"1.10", 0))),
            (
                r#"{"key":"a","value":[1, {}]}"#,
                Some((b"a", b"[1, {}]", 0)),
            ),
            (r#"{"key":"a","value":"\ud800"}"#, None),
            (r#"{"key":"a","value":null}"#, None),
            (r#"{"key":"a","value":"b","more":1}"#, None),
            (r#"{"key":"a","key":"a","value":"b"}"#, None),
            (r#"{"key":"a","key_base64":"YQ==","value":"b"}"#, None),
            (r#"{"key_base64":"~","value":"b"}"#, None),
            (r#"{"key":"a","value":"b","lease":"x"}"#, None),
            (r#"{"key":"a","value":"b","lease":1.5}"#, None),
            (r#"{"key":"a","value":"b"} {}"#, None),
            (r#"{"key":"\ud800","value":"b"}"#, None),
        ] {
            let result = WriteBody::parse(body.as_bytes());
            let pair = pair.map(|(key, value, lease)| Pair {
                key: Bytes::from_static(key),
                value: Bytes::from_static(value),
                lease,
                ttl: None,
            });
            assert_eq!(result.ok(), pair, "{body}");
        }
        assert!(WriteBody::parse(b"{\"key\":\"\xff\",\"value\":\"b\"}").is_err());
    }
}
