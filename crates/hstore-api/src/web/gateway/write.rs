//! Writes an encoded protobuf message as JSON, guided by its descriptor.
//!
//! The output is that of etcd's gateway: proto field names, 64-bit integers and bytes as strings,
//! and no default values. Decoding into prost-reflect's dynamic message first would cost a map for
//! each key of a list. Only the field types of etcd's responses are supported.

use std::cell::OnceCell;
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

/// Appends `message` to `text`. Returns `None` if it does not match `kind`.
pub(super) fn message(kind: &MessageDescriptor, message: &[u8], text: &mut Vec<u8>) -> Option<()> {
    object(&Field::all(kind), message, text)
}

/// The parts of a descriptor that every element of a list needs.
struct Field {
    descriptor: FieldDescriptor,
    number: u32,
    kind: Kind,
    is_list: bool,
    /// Whether a default value is written too.
    is_explicit: bool,
    /// The fields of its message. They are found on first use, because messages can be recursive.
    nested: OnceCell<Vec<Field>>,
}

impl Field {
    fn all(kind: &MessageDescriptor) -> Vec<Field> {
        let field = |descriptor: FieldDescriptor| Field {
            number: descriptor.number(),
            kind: descriptor.kind(),
            is_list: descriptor.is_list(),
            is_explicit: descriptor.is_list() || descriptor.supports_presence(),
            nested: OnceCell::new(),
            descriptor,
        };
        kind.fields().map(field).collect()
    }

    fn write(&self, value: Value<'_>, text: &mut Vec<u8>) -> Option<()> {
        match (&self.kind, value) {
            (Kind::Message(kind), Value::Bytes(bytes)) => {
                object(self.nested.get_or_init(|| Field::all(kind)), bytes, text)
            }
            (Kind::Bytes, Value::Bytes(bytes)) => {
                let start = text.len() + 1;
                let end = start + base64::encoded_len(bytes.len(), true)?;
                text.resize(end + 1, b'"');
                STANDARD
                    .encode_slice(bytes, &mut text[start..end])
                    .ok()
                    .map(drop)
            }
            (Kind::String, Value::Bytes(bytes)) => {
                serde_json::to_writer(text, str::from_utf8(bytes).ok()?).ok()
            }
            (Kind::Int64, Value::Number(number)) => {
                write!(text, "\"{}\"", number.cast_signed()).ok()
            }
            (Kind::Uint64, Value::Number(number)) => write!(text, "\"{number}\"").ok(),
            (Kind::Int32, Value::Number(number)) => write!(text, "{}", number as i32).ok(),
            (Kind::Uint32, Value::Number(number)) => write!(text, "{}", number as u32).ok(),
            (Kind::Bool, Value::Number(number)) => write!(text, "{}", number != 0).ok(),
            (Kind::Enum(kind), Value::Number(number)) => match kind.get_value(number as i32) {
                Some(value) => write!(text, "\"{}\"", value.name()).ok(),
                None => write!(text, "{}", number as i32).ok(),
            },
            _ => None,
        }
    }
}

#[derive(Clone, Copy)]
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Reads the next field of a message.
fn next<'a>(message: &mut &'a [u8]) -> Option<(u32, Value<'a>)> {
    let (number, wire_type) = decode_key(message).ok()?;
    let varint = decode_varint(message).ok()?;
    match wire_type {
        WireType::Varint => Some((number, Value::Number(varint))),
        WireType::LengthDelimited => {
            Some((number, Value::Bytes(message.split_off(..varint as usize)?)))
        }
        _ => None,
    }
}

/// Scans the message once for each field, so that their order in it does not matter.
fn object(fields: &[Field], message: &[u8], text: &mut Vec<u8>) -> Option<()> {
    text.push(b'{');
    let start = text.len();
    for field in fields {
        let before = text.len();
        let mut rest = message;
        while !rest.is_empty() {
            let (number, value) = next(&mut rest)?;
            if number != field.number {
                continue;
            }
            if !field.is_list {
                // The last value of a field counts.
                text.truncate(before);
            }
            if !field.is_explicit && matches!(value, Value::Number(0) | Value::Bytes([])) {
                continue;
            }
            if text.len() > start {
                text.push(b',');
            }
            if text.len() <= before + 1 {
                text.push(b'"');
                text.extend_from_slice(field.descriptor.name().as_bytes());
                text.extend_from_slice(if field.is_list { b"\":[" } else { b"\":" });
            }
            field.write(value, text)?;
        }
        if field.is_list && text.len() > before {
            text.push(b']');
        }
    }
    text.push(b'}');
    Some(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, SerializeOptions, Value};

    use super::*;
    use crate::methods::DESCRIPTOR_POOL;
    use crate::web::gateway::TABLE;

    /// Sets every field. `seed` chooses the values, and the member of each oneof.
    fn filled(kind: &MessageDescriptor, seed: usize, depth: usize) -> DynamicMessage {
        let number = [0, 1, -1, 2, i64::MAX][seed];
        let text = ["", "a", "\"\\\n\u{e9}", "ab", "abc"][seed];
        let mut message = DynamicMessage::new(kind.clone());
        for field in kind.fields() {
            let other = |it: prost_reflect::OneofDescriptor| {
                it.fields().nth(seed % it.fields().len()) != Some(field.clone())
            };
            let value = match field.kind() {
                _ if field.containing_oneof().is_some_and(other) => continue,
                Kind::Message(_) if depth == 0 => continue,
                Kind::Message(kind) => Value::Message(filled(&kind, seed, depth - 1)),
                Kind::Bytes => Value::Bytes(text.into()),
                Kind::String => Value::String(text.into()),
                Kind::Int64 => Value::I64(number),
                Kind::Uint64 => Value::U64(number.cast_unsigned()),
                Kind::Int32 => Value::I32(number as i32),
                Kind::Uint32 => Value::U32(number as u32),
                Kind::Bool => Value::Bool(number != 0),
                Kind::Enum(_) => Value::EnumNumber(number as i32),
                _ => panic!("{} has an unsupported type", field.full_name()),
            };
            if field.is_list() {
                message.set_field(&field, Value::List(vec![value; 1 + seed % 3]));
            } else {
                message.set_field(&field, value);
            }
        }
        message
    }

    #[test]
    fn every_response_is_written_as_prost_reflect_does() {
        let options = SerializeOptions::new().use_proto_field_name(true);
        for (_route, path) in TABLE {
            let (service, method) = path[1..].split_once('/').unwrap();
            let service = DESCRIPTOR_POOL.get_service_by_name(service).unwrap();
            let method = service.methods().find(|it| it.name() == method).unwrap();
            for seed in 0..5 {
                let response = filled(&method.output(), seed, 5);
                let mut expected = serde_json::Serializer::new(Vec::new());
                response
                    .serialize_with_options(&mut expected, &options)
                    .unwrap();
                let mut encoded = response.encode_to_vec();
                // A field of a later version.
                prost::encoding::string::encode(999, &"later".to_owned(), &mut encoded);
                let mut text = Vec::new();
                message(&method.output(), &encoded, &mut text).unwrap();
                assert_eq!(
                    String::from_utf8(text),
                    String::from_utf8(expected.into_inner())
                );
                let cut = &encoded[..encoded.len() - 1];
                assert_eq!(
                    message(&method.output(), cut, &mut Vec::new()),
                    None,
                    "{path}"
                );
            }
        }
    }
}
