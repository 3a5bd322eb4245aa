//! Encodes a Range response in chunks, as the client consumes them. This avoids a second copy in
//! memory, and avoids blocking the thread while the whole message is encoded.
//!
//! The concatenated chunks are identical to the encoding of the whole message. A protobuf message
//! is a sequence of fields, so each part is encoded as a message with only those fields set.

use std::hint::black_box;
use std::mem;
use std::vec::IntoIter;

use bytes::{BufMut, Bytes, BytesMut};
use hstore_proto::etcdserverpb::RangeResponse;
use hstore_proto::mvccpb::KeyValue;
use prost::Message as _;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Response, Status};

use crate::framing;

/// A chunk ends once its records reach this size. It is small enough to stay in the CPU cache until
/// it is copied to the connection's buffer.
const CHUNK_BYTES: usize = 64 * 1024;

/// The field number of `RangeResponse::kvs`.
const KVS_FIELD: u32 = 2;

/// An upper bound on a record's encoded size without its key and value, and on that of the suffix.
const OVERHEAD_BYTES_MAX: usize = 64;

const CACHE_LINE_BYTES: usize = 64;

/// The number of cache lines of a value that are loaded early. The CPU prefetches the rest.
const PREFETCH_LINES: usize = 6;

/// Wraps `message` for tonic, which can only encode a message in one piece. A message with several
/// records therefore travels in an extension, and [`attach_body`] replaces the empty one that tonic
/// gets.
pub(crate) fn respond(message: RangeResponse) -> Result<Response<RangeResponse>, Status> {
    if message.kvs.len() <= 1 {
        return Ok(Response::new(message));
    }
    let bytes = message.encoded_len();
    let Ok(bytes) = u32::try_from(bytes) else {
        let detail = format!("the response of {bytes} bytes exceeds the gRPC message size limit");
        return Err(Status::resource_exhausted(detail));
    };
    let mut prefix = BytesMut::new();
    framing::encode_prefix(bytes, &mut prefix);
    let chunks = RangeChunks::new(prefix, message);
    let mut response = Response::new(RangeResponse::default());
    response.extensions_mut().insert(chunks);
    Ok(response)
}

/// Makes the chunks that [`respond`] set aside, if any, the body of `response`.
pub(crate) fn attach_body(mut response: http::Response<Body>) -> http::Response<Body> {
    if let Some(chunks) = response.extensions_mut().remove::<RangeChunks>() {
        *response.body_mut() = framing::ok_response(chunks).into_body();
    }
    response
}

/// An iterator over the encoded chunks of a `RangeResponse`.
#[derive(Clone)]
struct RangeChunks {
    /// The bytes that precede the records. Empty after the first chunk.
    prefix: BytesMut,
    records: IntoIter<KeyValue>,
    /// The fields that follow the records. `None` after the last chunk.
    suffix: Option<RangeResponse>,
}

impl RangeChunks {
    /// Creates an iterator whose first chunk starts with `prefix`.
    fn new(mut prefix: BytesMut, response: RangeResponse) -> RangeChunks {
        let RangeResponse {
            header,
            kvs,
            more,
            count,
        } = response;
        let head = RangeResponse {
            header,
            ..RangeResponse::default()
        };
        encode(&head, &mut prefix);
        RangeChunks {
            prefix,
            records: kvs.into_iter(),
            suffix: Some(RangeResponse {
                more,
                count,
                ..RangeResponse::default()
            }),
        }
    }
}

impl Iterator for RangeChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let suffix = self.suffix.take()?;
        let (mut len, mut bytes) = (0, 0);
        while bytes < CHUNK_BYTES
            && let Some(record) = self.records.as_slice().get(len)
        {
            bytes += OVERHEAD_BYTES_MAX + record.key.len() + record.value.len();
            len += 1;
            prefetch(&record.value);
        }
        let mut chunk = Vec::with_capacity(self.prefix.len() + bytes + OVERHEAD_BYTES_MAX);
        chunk.extend_from_slice(&mem::take(&mut self.prefix));
        for record in self.records.by_ref().take(len) {
            prost::encoding::message::encode(KVS_FIELD, &record, &mut chunk);
        }
        if self.records.as_slice().is_empty() {
            encode(&suffix, &mut chunk);
        } else {
            self.suffix = Some(suffix);
        }
        Some(chunk.into())
    }
}

/// Loads the start of `value` into the CPU cache. Values are scattered over the heap, and in a
/// short loop their cache misses overlap.
fn prefetch(value: &[u8]) {
    let lines = value.iter().step_by(CACHE_LINE_BYTES).take(PREFETCH_LINES);
    black_box(lines.fold(0, |all, byte| all ^ byte));
}

fn encode(part: &RangeResponse, chunk: &mut impl BufMut) {
    part.encode(chunk).expect("the buffer grows on demand");
}

#[cfg(test)]
mod tests {
    use hstore_proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn range_response(values: &[usize]) -> RangeResponse {
        let record = |(index, bytes): (usize, &usize)| KeyValue {
            key: Bytes::from(format!("k{index}")),
            value: Bytes::from(vec![b'v'; *bytes]),
            mod_revision: 7,
            ..KeyValue::default()
        };
        RangeResponse {
            header: Some(ResponseHeader {
                revision: 9,
                ..ResponseHeader::default()
            }),
            kvs: values.iter().enumerate().map(record).collect(),
            more: true,
            count: 1_000_000,
        }
    }

    #[test]
    fn chunks_are_bounded_and_concatenate_to_full_message() {
        for (values, count) in [
            (vec![], 1),
            (vec![0], 1),
            (vec![CHUNK_BYTES], 1),
            (vec![CHUNK_BYTES, 0], 2),
            (vec![1, CHUNK_BYTES, 1, 1], 2),
            (vec![1000; 1000], 17),
        ] {
            let response = range_response(&values);
            let mut whole = BytesMut::from(&b"head"[..]);
            encode(&response, &mut whole);
            let chunks = RangeChunks::new(BytesMut::from(&b"head"[..]), response);
            let (mut joined, mut chunk_count) = (BytesMut::new(), 0);
            for chunk in chunks {
                assert!(chunk.len() < 2 * CHUNK_BYTES);
                joined.extend_from_slice(&chunk);
                chunk_count += 1;
            }
            assert_eq!(chunk_count, count, "{} records", values.len());
            assert!(joined == whole, "{} records", values.len());
        }
    }
}
