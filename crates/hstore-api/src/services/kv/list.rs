//! Sends the records of a range as one message, in chunks whose values are loaded as they are needed.

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use hstore_core::record::Record;
use hstore_node::List;
use hstore_proto::convert::response::key_value;
use hstore_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use prost::encoding::{encoded_len_varint, key_len};
use tonic::body::Body;
use tonic::{Response, Status};

use crate::framing::ok_trailers;
use crate::services::chunked::{self, CHUNK_BYTES, OVERHEAD_BYTES_MAX};

/// The field of a `RangeResponse` that has the pairs.
const KVS_TAG: u32 = 2;

pub(super) fn respond(
    header: ResponseHeader,
    list: List,
) -> Result<Response<RangeResponse>, Status> {
    let head = RangeResponse {
        header: Some(header),
        ..RangeResponse::default()
    };
    let tail = RangeResponse {
        more: list.more,
        count: list.count as i64,
        ..RangeResponse::default()
    };
    let records = list
        .records()
        .map(|(record, bytes)| field_len(record, bytes));
    let mut prefix =
        chunked::prefix(head.encoded_len() + records.sum::<usize>() + tail.encoded_len())?;
    head.encode_raw(&mut prefix);
    let chunks = Chunks {
        prefix,
        list,
        suffix: tail.encode_to_vec(),
    };
    let frames = stream::try_unfold(Some(chunks), move |chunks| async move {
        let Some(mut chunks) = chunks else {
            return Ok(None);
        };
        let cause = match chunks.list.load().await {
            Ok(is_loaded) => (!is_loaded).then(|| "its revision has been compacted".to_owned()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(cause) = cause {
            let unsent_keys = chunks.list.records().len();
            let revision = header.revision;
            tracing::warn!(cause, revision, unsent_keys, "cannot complete a list");
            // The client repeats the request, and then learns of any lasting problem.
            return Err(Status::unavailable(cause));
        }
        let frame = Frame::data(chunks.encode_next());
        let is_last = chunks.list.records().len() == 0;
        Ok(Some((frame, (!is_last).then_some(chunks))))
    });
    let frames = frames.chain(stream::iter([Ok(Frame::trailers(ok_trailers()))]));
    // The caller meters the count of this message, which is not sent.
    Ok(chunked::with_body(tail, Body::new(StreamBody::new(frames))))
}

/// Returns the encoded size of a record that will have a value of `value_bytes`.
fn field_len(record: &Record, value_bytes: usize) -> usize {
    // All tags of the two messages have the same size.
    let delimited = |bytes: usize| key_len(KVS_TAG) + encoded_len_varint(bytes as u64) + bytes;
    let metadata = key_value(Record {
        key: Bytes::new(),
        value: Bytes::new(),
        meta: record.meta,
    });
    let contents = [record.key.len(), value_bytes]
        .into_iter()
        .filter(|it| *it > 0);
    delimited(metadata.encoded_len() + contents.map(delimited).sum::<usize>())
}

struct Chunks {
    /// The bytes that precede the records. Empty after the first chunk.
    prefix: BytesMut,
    list: List,
    suffix: Vec<u8>,
}

impl Chunks {
    fn encode_next(&mut self) -> Bytes {
        let mut len = 0;
        let mut bytes = 0;
        for (record, value_bytes) in self.list.records() {
            if bytes >= CHUNK_BYTES || record.value.len() != value_bytes {
                break;
            }
            bytes += OVERHEAD_BYTES_MAX + record.key.len() + value_bytes;
            len += 1;
            chunked::prefetch(&record.value);
        }
        let mut chunk = Vec::with_capacity(self.prefix.len() + bytes + OVERHEAD_BYTES_MAX);
        chunk.extend_from_slice(&std::mem::take(&mut self.prefix));
        for record in std::iter::from_fn(|| self.list.pop_loaded()).take(len) {
            prost::encoding::message::encode(KVS_TAG, &key_value(record), &mut chunk);
        }
        if self.list.records().len() == 0 {
            chunk.append(&mut self.suffix);
        }
        chunk.into()
    }
}
