//! Encodes a long list in chunks, as the client consumes them. This avoids a second copy in
//! memory, and avoids blocking the thread while the whole message is encoded.
//!
//! The concatenated chunks are identical to the encoding of the whole message. A protobuf message
//! is a sequence of fields, so each part is encoded as a message with only those fields set.

use std::hint::black_box;
use std::mem;
use std::sync::{Arc, Mutex};
use std::vec::IntoIter;

use bytes::{Bytes, BytesMut};
use hstore_proto::hstore::v1::HistoryRecord;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Response, Status};

use crate::framing;
use crate::pipeline::stream_guard::Unbuffered;

/// A chunk ends once its records reach this size. It is small enough to stay in the CPU cache until
/// it is copied to the connection's buffer.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;

/// An upper bound on a record's encoded size without its key and value, and on that of the suffix.
pub(crate) const OVERHEAD_BYTES_MAX: usize = 64;

const CACHE_LINE_BYTES: usize = 64;

/// The number of cache lines of a value that are loaded early. The CPU prefetches the rest.
const PREFETCH_LINES: usize = 6;

/// An element of the list in a response.
pub(crate) trait Element: Send + 'static {
    /// Returns its key and its value.
    fn contents(&self) -> [&[u8]; 2];

    /// Encodes it as a field of the response.
    fn encode_field(&self, out: &mut Vec<u8>);
}

impl Element for HistoryRecord {
    fn contents(&self) -> [&[u8]; 2] {
        [&[], &self.value]
    }

    fn encode_field(&self, out: &mut Vec<u8>) {
        prost::encoding::message::encode(3, self, out);
    }
}

/// A key of a lease.
impl Element for Bytes {
    fn contents(&self) -> [&[u8]; 2] {
        [self, &[]]
    }

    fn encode_field(&self, out: &mut Vec<u8>) {
        prost::encoding::bytes::encode(5, self, out);
    }
}

/// Wraps `message` for tonic, which can only encode a message in one piece. It therefore travels in
/// an extension, and [`attach_body`] replaces the empty one that tonic gets.
///
/// `split` removes the list from the message, and moves the fields after it to an empty one.
pub(crate) fn respond<M: Message + Default, T: Element>(
    mut message: M,
    split: impl FnOnce(&mut M, &mut M) -> Vec<T>,
) -> Result<Response<M>, Status> {
    let mut prefix = prefix(message.encoded_len())?;
    let mut tail = M::default();
    let records = split(&mut message, &mut tail).into_iter();
    message.encode_raw(&mut prefix);
    let body = framing::ok_response(Chunks {
        prefix,
        records,
        suffix: Some(tail.encode_to_vec()),
    })
    .into_body();
    Ok(with_body(M::default(), body))
}

/// Returns the prefix of a message of `bytes`.
pub(crate) fn prefix(bytes: usize) -> Result<BytesMut, Status> {
    let Ok(bytes) = u32::try_from(bytes) else {
        let detail = format!("the response of {bytes} bytes exceeds the gRPC message size limit");
        return Err(Status::resource_exhausted(detail));
    };
    let mut prefix = BytesMut::new();
    framing::encode_prefix(bytes, &mut prefix);
    Ok(prefix)
}

/// Returns a response for which `body` is sent instead of `unused`.
pub(crate) fn with_body<M>(unused: M, body: Body) -> Response<M> {
    let mut response = Response::new(unused);
    response.extensions_mut().insert(Arc::new(Mutex::new(body)));
    response
}

/// Makes the chunks that [`respond`] set aside, if any, the body of `response`.
pub(crate) fn attach_body(mut response: http::Response<Body>) -> http::Response<Body> {
    let body = response
        .extensions_mut()
        .remove::<Arc<Mutex<Body>>>()
        .and_then(Arc::into_inner);
    if let Some(Ok(body)) = body.map(Mutex::into_inner) {
        *response.body_mut() = body;
        response.extensions_mut().insert(Unbuffered);
    }
    response
}

struct Chunks<T> {
    /// The bytes that precede the records. Empty after the first chunk.
    prefix: BytesMut,
    records: IntoIter<T>,
    /// The bytes that follow the records. `None` after the last chunk.
    suffix: Option<Vec<u8>>,
}

impl<T: Element> Iterator for Chunks<T> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let suffix = self.suffix.take()?;
        let mut len = 0;
        let mut bytes = 0;
        while bytes < CHUNK_BYTES
            && let Some(record) = self.records.as_slice().get(len)
        {
            let [key, value] = record.contents();
            bytes += OVERHEAD_BYTES_MAX + key.len() + value.len();
            len += 1;
            prefetch(value);
        }
        let mut chunk = Vec::with_capacity(self.prefix.len() + bytes + OVERHEAD_BYTES_MAX);
        chunk.extend_from_slice(&mem::take(&mut self.prefix));
        for record in self.records.by_ref().take(len) {
            record.encode_field(&mut chunk);
        }
        if self.records.as_slice().is_empty() {
            chunk.extend(suffix);
        } else {
            self.suffix = Some(suffix);
        }
        Some(chunk.into())
    }
}

/// Loads the start of `value` into the CPU cache. Values are scattered over the heap, and in a
/// short loop their cache misses overlap.
pub(crate) fn prefetch(value: &[u8]) {
    let lines = value.iter().step_by(CACHE_LINE_BYTES).take(PREFETCH_LINES);
    black_box(lines.fold(0, |all, byte| all ^ byte));
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt as _;
    use hstore_proto::etcdserverpb::{RangeResponse, ResponseHeader};
    use hstore_proto::mvccpb::KeyValue;
    use http_body_util::BodyExt as _;

    use super::*;

    impl Element for KeyValue {
        fn contents(&self) -> [&[u8]; 2] {
            [&self.key, &self.value]
        }

        fn encode_field(&self, out: &mut Vec<u8>) {
            prost::encoding::message::encode(2, self, out);
        }
    }

    fn range(message: RangeResponse) -> Result<Response<RangeResponse>, Status> {
        respond(message, |head, tail| {
            tail.more = mem::take(&mut head.more);
            tail.count = mem::take(&mut head.count);
            mem::take(&mut head.kvs)
        })
    }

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

    async fn chunks_of<M>(response: Response<M>) -> Vec<Bytes> {
        let mut http = http::Response::new(Body::empty());
        *http.extensions_mut() = response.into_parts().2;
        attach_body(http)
            .into_body()
            .into_data_stream()
            .try_collect()
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn chunks_are_bounded_and_concatenate_to_full_message() {
        for (values, count) in [
            (vec![0, 0], 1),
            (vec![0, CHUNK_BYTES], 1),
            (vec![CHUNK_BYTES, 0], 2),
            (vec![1, CHUNK_BYTES, 1, 1], 2),
            (vec![1000; 1000], 17),
        ] {
            let response = range_response(&values);
            let mut whole = BytesMut::new();
            framing::encode(&response, &mut whole);
            let chunks = chunks_of(range(response).unwrap()).await;
            let mut joined = BytesMut::new();
            let mut chunk_count = 0;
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
