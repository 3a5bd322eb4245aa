//! Parses a JSON request into a protobuf message, guided by its descriptor.
//!
//! The input is the proto3 JSON mapping, plus the further forms that etcd's gateways accept.
//! prost-reflect's parser cannot replace this one: it ignores unknown enum names whenever it
//! ignores unknown fields, and its errors name no field.
//!
//! Invariants:
//! - A known field is either set to the value that was sent, or the request is rejected.
//! - An error names the field, but repeats no value except an enum name, since it may be a secret.

use std::fmt::{self, Write as _};

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Parses one message. Empty text and `null` are the default message. Each list element is
/// subtracted from `elements_left`, and parsing fails once that reaches 0.
pub(super) fn message(
    kind: &MessageDescriptor,
    text: &str,
    elements_left: &mut usize,
) -> Result<DynamicMessage, String> {
    let mut path = String::new();
    let mut reader = serde_json::Deserializer::from_str(text);
    let value = if reader.end().is_ok() {
        Ok(None)
    } else {
        Field::one(&Kind::Message(kind.clone()), &mut path, elements_left).deserialize(&mut reader)
    };
    let value = value.map_err(|error| match path.strip_prefix('.') {
        Some(path) => format!("field {path}: {error}"),
        None => error.to_string(),
    })?;
    // etcd ignores all that follows, but a second message or a misplaced field must not be lost.
    let (read, rest) = text.split_at(reader.into_iter::<IgnoredAny>().byte_offset());
    if rest.contains(['{', ':']) {
        let line = read.lines().count();
        let column = read.lines().last().map_or(0, str::len);
        return Err(format!(
            "more fields follow the end of the message at line {line} column {column}; check the \
             braces"
        ));
    }
    Ok(match value {
        Some(Value::Message(message)) => message,
        _null => DynamicMessage::new(kind.clone()),
    })
}

/// Parses the value of a field. `null` yields `None`.
struct Field<'a> {
    kind: &'a Kind,
    is_list: bool,
    /// The location of the value, such as `.compare[0].key`. An error leaves it in place.
    path: &'a mut String,
    elements_left: &'a mut usize,
}

impl<'a> Field<'a> {
    fn one(kind: &'a Kind, path: &'a mut String, elements_left: &'a mut usize) -> Field<'a> {
        Field {
            kind,
            is_list: false,
            path,
            elements_left,
        }
    }

    fn mismatch<E: Error>(&self) -> E {
        let expected: &dyn serde::de::Expected = self;
        E::custom(format_args!("expected {expected}"))
    }

    fn scalar<E: Error>(&self, value: Option<Value>) -> Result<Option<Value>, E> {
        let value = value.filter(|_| !self.is_list);
        value.map(Some).ok_or_else(|| self.mismatch())
    }

    fn integer(&self, number: i128) -> Option<Value> {
        match self.kind {
            Kind::Enum(_) => number.try_into().ok().map(Value::EnumNumber),
            Kind::Int64 => number.try_into().ok().map(Value::I64),
            Kind::Uint64 => number.try_into().ok().map(Value::U64),
            _other => None,
        }
    }

    fn float(&self, number: f64) -> Option<Value> {
        self.integer(number as i128)
            .filter(|_| number.fract() == 0.0)
    }
}

impl<'de> DeserializeSeed<'de> for Field<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<Option<Value>, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Field<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            _ if self.is_list => f.write_str("an array"),
            Kind::Bool => f.write_str("true or false"),
            Kind::Bytes => f.write_str("a base64 string"),
            Kind::Enum(kind) => {
                let names: Vec<_> = kind.values().map(|one| one.name().to_owned()).collect();
                write!(f, "one of {}", names.join(", "))
            }
            Kind::Message(_) => f.write_str("an object"),
            Kind::String => f.write_str("a string"),
            Kind::Uint64 => f.write_str("an unsigned 64-bit decimal integer"),
            _ => f.write_str("a 64-bit decimal integer"),
        }
    }

    fn visit_unit<E>(self) -> Result<Option<Value>, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Option<Value>, E> {
        self.scalar((*self.kind == Kind::Bool).then_some(Value::Bool(value)))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Option<Value>, E> {
        self.scalar(self.integer(number.into()))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Option<Value>, E> {
        self.scalar(self.integer(number.into()))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Option<Value>, E> {
        self.scalar(self.float(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Option<Value>, E> {
        self.scalar(match self.kind {
            Kind::String => Some(Value::String(text.to_owned())),
            Kind::Bytes => decode_base64(text).map(|bytes| Value::Bytes(bytes.into())),
            Kind::Enum(kind) if !self.is_list => {
                let Some(known) = kind.get_value_by_name(text) else {
                    let expected: E = self.mismatch();
                    let reason = format_args!("unknown name \"{text:.40}\", {expected}");
                    return Err(E::custom(reason));
                };
                Some(Value::EnumNumber(known.number()))
            }
            _ => match text.trim().parse() {
                Ok(number) => self.integer(number),
                Err(_) => text.parse().ok().and_then(|number| self.float(number)),
            },
        })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Option<Value>, A::Error> {
        if !self.is_list {
            if *self.kind != Kind::Bytes {
                return Err(self.mismatch());
            }
            let bytes = std::iter::from_fn(|| items.next_element::<u8>().transpose());
            let bytes: Result<_, _> = bytes.collect();
            return self.scalar(bytes.ok().map(Value::Bytes));
        }
        let mut list = Vec::new();
        let parent = self.path.len();
        loop {
            write!(self.path, "[{}]", list.len()).expect("writing to a String cannot fail");
            match items.next_element_seed(Field::one(self.kind, self.path, self.elements_left))? {
                Some(Some(item)) => list.push(item),
                Some(None) => {
                    return Err(Field::one(self.kind, self.path, self.elements_left).mismatch());
                }
                None => return Ok(Some(Value::List(list))),
            }
            *self.elements_left = self.elements_left.saturating_sub(1);
            if *self.elements_left == 0 {
                return Err(A::Error::custom("too many elements"));
            }
            self.path.truncate(parent);
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Option<Value>, A::Error> {
        let (Kind::Message(kind), false) = (self.kind, self.is_list) else {
            return Err(self.mismatch());
        };
        let mut message = DynamicMessage::new(kind.clone());
        let parent = self.path.len();
        while let Some(name) = members.next_key::<String>()? {
            let field = kind.get_field_by_name(&name);
            let Some(field) = field.or_else(|| kind.get_field_by_json_name(&name)) else {
                // As in etcd, ignore unknown fields, which newer clients may send.
                members.next_value::<IgnoredAny>()?;
                continue;
            };
            self.path.extend([".", &name]);
            let value = members.next_value_seed(Field {
                kind: &field.kind(),
                is_list: field.is_list(),
                path: self.path,
                elements_left: self.elements_left,
            })?;
            if let Some(value) = value {
                if let Some(oneof) = field.containing_oneof()
                    && let Some(other) = oneof.fields().find(|other| message.has_field(other))
                {
                    let reason = format_args!("cannot be combined with {}", other.name());
                    return Err(A::Error::custom(reason));
                }
                message.set_field(&field, value);
            }
            self.path.truncate(parent);
        }
        Ok(Some(Value::Message(message)))
    }
}

/// Decodes either alphabet, with or without padding, and with the line breaks of `base64`.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let lenient = |_error| {
        let text = text.replace(['\r', '\n'], "");
        BASE64.decode(text.replace('-', "+").replace('_', "/"))
    };
    BASE64.decode(text).or_else(lenient).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::methods::DESCRIPTOR_POOL;
    use crate::web::gateway::{Method, TABLE};

    fn txn(text: &str) -> Result<DynamicMessage, String> {
        let kind = DESCRIPTOR_POOL.get_message_by_name("etcdserverpb.TxnRequest");
        message(&kind.unwrap(), text, &mut 100)
    }

    #[test]
    fn requests_have_only_supported_field_types() {
        let methods = TABLE.iter().map(|(_, path)| Method::find(path).unwrap());
        let mut kinds: Vec<_> = methods.map(|method| method.descriptor().input()).collect();
        let mut next = 0;
        while let Some(kind) = kinds.get(next).cloned() {
            next += 1;
            for field in kind.fields() {
                assert!(!field.is_map(), "{field:?}");
                match field.kind() {
                    Kind::Message(inner) if !kinds.contains(&inner) => kinds.push(inner),
                    Kind::Message(_) | Kind::Enum(_) | Kind::Bool | Kind::Bytes | Kind::String => {}
                    kind => assert!(matches!(kind, Kind::Int64 | Kind::Uint64), "{field:?}"),
                }
            }
        }
    }

    #[test]
    fn equivalent_spellings_give_the_same_message() {
        let compare = |fields: &str| txn(&format!(r#"{{"compare":[{{{fields}}}]}}"#)).unwrap();
        let expected = compare(r#""key":"+/8=","result":"LESS","mod_revision":10"#);
        for fields in [
            r#""key":"-_8","result":2,"modRevision":"10","unknown":{"result":"x"}"#,
            r#""key":"+/\r\n8=\n","result":"LESS","mod_revision":" 10","value":null"#,
            r#""key":[251,255],"result":"LESS","mod_revision":1e1"#,
            r#""key":"AA==","key":"+/8=","result":"LESS","mod_revision":"1e1""#,
        ] {
            assert_eq!(compare(fields), expected, "{fields}");
        }
        for text in ["", " \n", "null", "{}}", "{};\0"] {
            assert_eq!(txn(text), txn("{}"), "{text}");
        }
    }

    #[test]
    fn error_names_the_field_and_what_it_takes() {
        for (text, expected) in [
            (
                r#"{"compare":[{},{"result":"NOTEQUAL"}]}"#,
                "field compare[1].result: unknown name \"NOTEQUAL\", expected one of EQUAL, \
                 GREATER, LESS, NOT_EQUAL at line 1 column 35",
            ),
            (
                r#"{"compare":[],"success":[{"requestPut":{"value":"hello"}}]}"#,
                "field success[0].requestPut.value: expected a base64 string",
            ),
            (
                r#"{"compare":[{"lease":9223372036854775808}]}"#,
                "field compare[0].lease: expected a 64-bit",
            ),
            (
                r#"{"compare":[{"version":0,"value":""}]}"#,
                "field compare[0].value: cannot be combined with version",
            ),
            (r#"{"compare":[{"lease":1.5}]}"#, "field compare[0].lease"),
            (r#"{"compare":[{"lease":"NaN"}]}"#, "field compare[0].lease"),
            (r#"{"compare":[{"key":[256]}]}"#, "field compare[0].key"),
            (r#"{"compare":{}}"#, "field compare: expected an array"),
            (r#"{"success":[null]}"#, "field success[0]: expected an obj"),
            (r#"{"compare":[]},"success":[]}"#, "more fields follow"),
            ("[]", "expected an object"),
        ] {
            let error = txn(text).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
