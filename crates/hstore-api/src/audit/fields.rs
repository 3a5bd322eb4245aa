//! Extracts from a request the fields that say what it changes.
//!
//! Invariant: only the fields in `RECORDED` are copied, so a new secret field cannot leak.

use bytes::Bytes;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value as Field};
use serde_json::{Map, Value};

/// The names of the recorded fields, at any depth. `value` is that of a setting.
const RECORDED: &[&str] = &[
    "ID",
    "action",
    "alarm",
    "begin_rotation",
    "changes",
    "client_address",
    "finish_rotation",
    "id",
    "isLearner",
    "key",
    "member",
    "memberID",
    "mode",
    "name",
    "node_id",
    "peerURLs",
    "peer_address",
    "perm",
    "permType",
    "range_end",
    "role",
    "serial",
    "targetID",
    "ttl_s",
    "user",
    "value",
    "with_password",
];

/// Longer texts and lists are cut.
const TEXT_BYTES_MAX: usize = 512;
const ITEMS_MAX: usize = 32;

pub(super) fn of_request(kind: &MessageDescriptor, request: &Bytes) -> Map<String, Value> {
    let message = DynamicMessage::decode(kind.clone(), request.clone());
    message.as_ref().map(of_message).unwrap_or_default()
}

fn of_message(message: &DynamicMessage) -> Map<String, Value> {
    let fields = message
        .fields()
        .filter(|(field, _)| RECORDED.contains(&field.name()));
    fields
        .map(|(field, value)| (field.name().to_owned(), convert(&field, value)))
        .collect()
}

fn convert(field: &FieldDescriptor, value: &Field) -> Value {
    match (value, field.kind()) {
        (Field::Bool(flag), _) => (*flag).into(),
        (Field::String(string), _) => text(string.as_bytes()),
        (Field::Bytes(bytes), _) => text(bytes),
        (Field::U64(serial), _) if field.name() == "serial" => format!("{serial:016X}").into(),
        // Some JSON parsers cannot represent every 64-bit number.
        (Field::U64(number), _) => number.to_string().into(),
        (Field::EnumNumber(number), Kind::Enum(kind)) => kind
            .get_value(*number)
            .map_or((*number).into(), |known| known.name().into()),
        (Field::Message(message), _) => of_message(message).into(),
        (Field::List(items), _) => items
            .iter()
            .take(ITEMS_MAX)
            .map(|item| convert(field, item))
            .collect(),
        _ => Value::Null,
    }
}

/// Returns the start of `bytes` as a string, with `\xNN` for bytes that are not UTF-8.
pub(super) fn text(bytes: &[u8]) -> Value {
    let (start, rest) = bytes.split_at(bytes.len().min(TEXT_BYTES_MAX));
    let mut text = String::new();
    for chunk in start.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text.push_str(if rest.is_empty() { "" } else { "..." });
    text.into()
}
