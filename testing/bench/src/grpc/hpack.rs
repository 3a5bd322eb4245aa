//! HPACK encoding of request headers (RFC 7541).
//!
//! As in common gRPC clients, each field is sent once as a literal and afterward as an index into
//! the dynamic table.
//!
//! Invariant: the fields are few and small, so none is evicted from the default 4096-byte table.

use bytes::{BufMut as _, Bytes, BytesMut};

/// Number of entries in the static table.
const STATIC_FIELDS: usize = 61;

/// Indexed fields from the static table.
const METHOD_POST: u8 = 0x80 | 3;
const SCHEME_HTTP: u8 = 0x80 | 6;
const SCHEME_HTTPS: u8 = 0x80 | 7;

/// Static table indexes of field names.
const NAME_AUTHORITY: u8 = 1;
const NAME_PATH: u8 = 4;
const NAME_CONTENT_TYPE: u8 = 31;

/// Prefix of a literal with incremental indexing. The low bits hold the name's index, or 0.
const LITERAL_INDEXED: u8 = 0x40;

/// The HPACK encoder of one connection.
#[derive(Debug)]
pub(super) struct HeaderEncoder {
    authority: String,
    scheme: u8,
    pub(super) token: Option<String>,
    /// The dynamic table, oldest entry first.
    table: Vec<Field>,
}

/// A field in the dynamic table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Authority,
    ContentType,
    Token,
    Trailers,
    Path(&'static str),
}

impl HeaderEncoder {
    pub(super) fn new(authority: &str, uses_tls: bool) -> HeaderEncoder {
        HeaderEncoder {
            authority: authority.to_owned(),
            scheme: if uses_tls { SCHEME_HTTPS } else { SCHEME_HTTP },
            table: Vec::new(),
            token: None,
        }
    }

    /// Encodes the header block of an RPC. Blocks must be sent in the order they were encoded.
    pub(super) fn encode(&mut self, path: &'static str) -> Bytes {
        let mut block = BytesMut::with_capacity(128);
        block.put_u8(METHOD_POST);
        block.put_u8(self.scheme);
        for field in [
            Field::Path(path),
            Field::Authority,
            Field::ContentType,
            Field::Trailers,
        ] {
            self.put(&mut block, field);
        }
        if self.token.is_some() {
            self.put(&mut block, Field::Token);
        }
        block.freeze()
    }

    fn put(&mut self, block: &mut BytesMut, field: Field) {
        if let Some(position) = self.table.iter().position(|entry| *entry == field) {
            // The newest entry has the lowest index.
            let index = STATIC_FIELDS + self.table.len() - position;
            assert!(index < 127, "the index must fit in one byte");
            block.put_u8(0x80 | index as u8);
            return;
        }
        match field {
            Field::Authority => put_literal(block, NAME_AUTHORITY, "", &self.authority),
            Field::ContentType => put_literal(block, NAME_CONTENT_TYPE, "", "application/grpc"),
            Field::Token => {
                put_literal(block, 0, "token", self.token.as_deref().unwrap_or_default());
            }
            Field::Trailers => put_literal(block, 0, "te", "trailers"),
            Field::Path(path) => put_literal(block, NAME_PATH, "", path),
        }
        self.table.push(field);
    }
}

fn put_literal(block: &mut BytesMut, index: u8, name: &str, value: &str) {
    block.put_u8(LITERAL_INDEXED | index);
    if index == 0 {
        put_string(block, name);
    }
    put_string(block, value);
}

fn put_string(block: &mut BytesMut, text: &str) {
    block.put_u8(text.len().min(127) as u8);
    if let Some(rest) = text.len().checked_sub(127) {
        prost::encoding::encode_varint(rest as u64, block);
    }
    block.put_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_fields_are_indexed() {
        let mut encoder = HeaderEncoder::new("127.0.0.1:1", false);
        let first = encoder.encode("/a/B");
        assert!(first.starts_with(&[0x83, 0x86, 0x44, 4]));
        // The path was added first of four, so it is the oldest.
        assert_eq!(
            &*encoder.encode("/a/B"),
            [0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe]
        );
        let other = encoder.encode("/a/C");
        assert_eq!(&other[..4], [0x83, 0x86, 0x44, 4]);
        // Adding the new path increments all other indexes.
        assert_eq!(&other[8..], [0xc1, 0xc0, 0xbf]);
        assert_eq!(
            &*encoder.encode("/a/C"),
            [0x83, 0x86, 0xbe, 0xc1, 0xc0, 0xbf]
        );
    }
}
