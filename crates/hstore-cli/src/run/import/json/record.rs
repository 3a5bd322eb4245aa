//! Converts one JSON record to a pair.

use std::borrow::Cow;

use bytes::Bytes;
use hstore_plan::records::TEXT_FIELD;

use super::syntax::{children, members, string};
use super::value::{Value, text};
use crate::args::{Import, ImportFormat};
use crate::run::import::fields::{self, Match, Part, Role, normalize};
use crate::run::import::sink::{Expiry, Sink, excerpt};
use crate::text::from_base64;

/// Which of a record's `key` and `value` are base64-encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// Neither.
    Text,
    /// Both. An empty value is omitted.
    Etcd,
    /// The value. An empty value may be null.
    Consul,
    /// Both, in a response of `/v0/kv/key/KEY`.
    V0,
}

impl Dialect {
    /// Returns the dialect that `--format` selects.
    pub(super) fn chosen(args: &Import) -> Option<Dialect> {
        args.format.map(|format| match format {
            ImportFormat::Etcd => Dialect::Etcd,
            ImportFormat::Consul => Dialect::Consul,
            _ => Dialect::Text,
        })
    }

    /// Returns the dialect that a record appears to have. hstore's own output has the same field
    /// names as etcd's, and `/read` the same as `/v0/kv`, so only the contents tell them apart.
    pub(super) fn guess(record: &[u8]) -> Dialect {
        let field = |wanted: &str| {
            let mut members = members(record);
            members
                .find(|(name, _)| normalize(name) == wanted)
                .map(|(_, value)| value)
        };
        let is_base64 = |value: &[u8]| value == b"null" || decoded(value).is_some();
        let (Some(key), value, None) =
            (field("key"), field("value"), field(&normalize(TEXT_FIELD)))
        else {
            return Dialect::Text;
        };
        let is_encoded = match field("modrevision") {
            Some(_) => value.is_none_or(is_base64),
            // A short word is too often valid base64 by chance.
            None => (key.len() > 8 || key.ends_with(b"=\"")) && value.is_some_and(is_text),
        };
        let is_v0 = ["createrevision", "revision", "version"]
            .iter()
            .all(|name| field(name).is_some())
            && value.is_some_and(is_base64)
            && (is_text(key) || (key.ends_with(b"=\"") && is_base64(key)));
        if field("flags").is_some() && value.is_some_and(is_base64) {
            Dialect::Consul
        } else if is_v0 {
            Dialect::V0
        } else if is_encoded && is_text(key) {
            Dialect::Etcd
        } else {
            Dialect::Text
        }
    }

    pub(super) fn name(self) -> Option<&'static str> {
        match self {
            Dialect::Text => None,
            Dialect::Etcd => Some("etcd JSON"),
            Dialect::Consul => Some("Consul JSON"),
            Dialect::V0 => Some("hstore JSON"),
        }
    }
}

fn decoded(value: &[u8]) -> Option<Vec<u8>> {
    from_base64(string(value).ok()?.as_bytes())
}

/// Returns whether a JSON value is the base64 of printable text.
fn is_text(value: &[u8]) -> bool {
    let text = decoded(value).and_then(|bytes| String::from_utf8(bytes).ok());
    let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
    text.is_some_and(|text| !text.contains(is_binary))
}

/// Returns whether the values of some records are all base64, as in a file for Consul without `flags`.
pub(super) fn have_encoded_values<'a>(records: impl Iterator<Item = &'a [u8]>) -> bool {
    let mut is_evident = false;
    for (name, value) in records.flat_map(members) {
        if name == TEXT_FIELD || name == "value_b64" {
            return false;
        } else if normalize(&name) == "value" && value != b"null" {
            if !is_text(value) {
                return false;
            }
            // A short word is too often valid base64 by chance.
            is_evident |= value.len() > 8 || value.ends_with(b"=\"");
        }
    }
    is_evident
}

/// Returns whether [`have_encoded_values`] could hold for an array that starts with this record.
pub(super) fn may_have_encoded_value(record: &[u8]) -> bool {
    members(record).any(|(name, value)| name == "value" && is_text(value))
}

/// Returns whether a value, which may be truncated, has a field for the key or for the value.
pub(super) fn is_record(value: &[u8], args: &Import) -> bool {
    members(value)
        .any(|(name, _)| Role::of(&name, args).is_some_and(|role| role.rank != Match::Synonym))
}

/// Returns whether a value is the positional record `[key, key_b64, value, value_b64]`.
pub(super) fn is_positional(value: &[u8]) -> bool {
    let is_text = |child: &[u8]| child == b"null" || child.starts_with(b"\"");
    value.starts_with(b"[") && children(value).count() == 4 && children(value).all(is_text)
}

/// Converts a valid JSON value.
pub(super) fn pair(
    sink: &mut Sink<'_>,
    line: u64,
    record: &[u8],
    dialect: Dialect,
) -> Result<(Bytes, Value), String> {
    sink.expiry = Expiry::Never;
    let names: &[&str] = match record[0] {
        b'{' => return from_fields(sink, line, &members(record), dialect),
        b'[' if is_positional(record) => &["key", "key_b64", "value", "value_b64"],
        b'[' if children(record).count() == 2 => &["key", "value"],
        _ => return Err("expected an object with `key` and `value`".to_owned()),
    };
    let names = names.iter().map(|name| Cow::Borrowed(*name));
    from_fields(sink, line, &names.zip(children(record)), dialect)
}

struct Field<'a> {
    index: usize,
    name: Cow<'a, str>,
    value: &'a [u8],
    role: Role,
    /// Another field that matches equally well.
    rival: Option<Cow<'a, str>>,
}

fn from_fields<'a>(
    sink: &mut Sink<'_>,
    line: u64,
    fields: &(impl Iterator<Item = (Cow<'a, str>, &'a [u8])> + Clone),
    dialect: Dialect,
) -> Result<(Bytes, Value), String> {
    let present = fields
        .clone()
        .filter(|(_, value)| *value != b"null")
        .enumerate();
    let mut best: [Option<Field<'_>>; 2] = [None, None];
    let mut count = 0;
    for (index, (name, value)) in present.clone() {
        count += 1;
        let Some(role) = Role::of(&name, sink.args) else {
            continue;
        };
        match &mut best[role.part as usize] {
            Some(field) if field.role.rank < role.rank => {}
            Some(field) if field.role.rank == role.rank => field.rival = Some(name),
            slot => {
                *slot = Some(Field {
                    index,
                    name,
                    value,
                    role,
                    rival: None,
                });
            }
        }
    }
    let used = best
        .each_ref()
        .map(|field| field.as_ref().map(|field| field.index));
    let [key, value] = best;
    let missing = |part: &str| {
        if fields.clone().any(|(name, _)| normalize(&name) == part) {
            return format!("the {part} is null; write a string, or skip the record");
        }
        let names: Vec<_> = fields
            .clone()
            .take(8)
            .map(|(name, _)| excerpt(&*name))
            .collect();
        format!(
            "the record has no `{part}` among its fields [{}]; name one with --{part}-column, or \
             pass --format object to store every field as a key",
            names.join(", ")
        )
    };
    let key = decode(key.ok_or_else(|| missing("key"))?, dialect)?;
    let is_value =
        |name: &str| Role::of(name, sink.args).is_some_and(|role| role.part == Part::Value);
    let value = match value {
        Some(value) if matches!(value.value[0], b'{' | b'[') => {
            Value::Nested(decode(value, dialect)?)
        }
        Some(value) => Value::Scalar(decode(value, dialect)?),
        None if dialect == Dialect::Text && fields.clone().any(|(name, _)| is_value(&name)) => {
            Value::Null
        }
        None if dialect == Dialect::Text => return Err(missing("value")),
        None => {
            if dialect == Dialect::Etcd {
                sink.valueless(line);
            }
            sink.warn_about(line, "empty", || {
                format!("{} has no value, so it is stored empty", excerpt(&key))
            });
            Value::Scalar(Bytes::new())
        }
    };
    if count > used.iter().flatten().count() {
        for (_, (name, value)) in present.filter(|(index, _)| !used.contains(&Some(*index))) {
            // A version belongs to the revisions, which have their own warning.
            let has_revisions = || {
                fields
                    .clone()
                    .any(|(name, _)| normalize(&name).ends_with("revision"))
            };
            if !(name == "version" && has_revisions()) {
                fields::other(sink, line, &key, &name, value);
            }
        }
    }
    Ok((key, value))
}

fn decode(mut field: Field<'_>, dialect: Dialect) -> Result<Bytes, String> {
    if let Some(rival) = field.rival {
        let name = excerpt(&*field.name);
        let rival = excerpt(&*rival);
        return Err(format!(
            "the record has both {name} and {rival}; remove one"
        ));
    }
    let is_key = field.role.part == Part::Key;
    field.role.is_base64 |= match dialect {
        Dialect::Text => false,
        Dialect::Etcd | Dialect::V0 => true,
        Dialect::Consul => !is_key,
    };
    let is_number = matches!(field.value[0], b'-' | b'0'..=b'9');
    if field.value[0] != b'"' && (field.role.is_base64 || (is_key && !is_number)) {
        return Err(format!("{} must be a string", excerpt(&*field.name)));
    }
    field.role.decode(&field.name, text(field.value)?)
}
