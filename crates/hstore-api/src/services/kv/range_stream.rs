//! etcd's RangeStream RPC, which streams a range of any size in chunks at a single revision.
//!
//! Merging the chunks yields the equivalent Range response. Only the last chunk carries `header`,
//! `count` and `more`.
//!
//! Invariants:
//! - A chunk is read only when the connection can accept it, so a stream buffers one chunk
//!   regardless of the size of the range.
//! - A chunk exceeds [`CHUNK_BYTES`] by at most one record. The exception is a sort target
//!   without an order, which etcd accepts: that range is one chunk, within the limits of Range.
//! - All chunks are read at the revision of the first.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::limits::Limits;
use hstore_core::range::{Filter, Range, Sort, SortTarget};
use hstore_node::{Consistency, Header, Node, ResponsePermit};
use hstore_proto::convert::{request, response};
use hstore_proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use hstore_proto::status;
use hstore_storage::store::ResponseBudget as _;
use hstore_storage::store::{Page, PageRequest};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::BoxStream;
use tonic::{Request, Status};

use crate::deadline::TIMEOUT_DEFAULT;
use crate::errors::{node_error, refused_read};
use crate::framing::{self, ok_trailers};
use crate::memory::{Charge, Purpose};
use crate::pipeline::audit::CallAuditor;
use crate::pipeline::audit::reads::{Read, ReadKeys};
use crate::pipeline::call::{CallContext, RpcResult, connection};
use crate::pipeline::meter::call_metrics::ReadsStore;
use crate::pipeline::stream_guard::error_trailers;
use crate::services::{chunked, render};

/// The target chunk size. It is small because every stream buffers one chunk, and larger chunks are
/// barely faster.
const CHUNK_BYTES: usize = 256 * 1024;

/// A larger first chunk is read again when the client can accept it.
const KEPT_BYTES_MAX: usize = 64 * 1024;

/// The key limit for the first chunk, when record sizes are still unknown.
const KEYS_INITIAL: usize = 10;

/// The maximum number of keys per chunk.
const KEYS_MAX: usize = 8192;

/// The default timeout for a whole stream, equal to the maximum RPC timeout.
const TIMEOUT: Duration = Duration::from_hours(1);

pub(crate) type ResponseStream = BoxStream<RangeStreamResponse>;

/// Starts streaming a range. The first chunk is read eagerly, so that a rejected request fails
/// before the stream opens.
pub(crate) async fn start(
    node: &Node,
    limits: &Limits,
    request: Request<RangeRequest>,
) -> RpcResult<ResponseStream> {
    let call = CallContext::with_timeout(&request, node, TIMEOUT)?;
    let charge = Charge::empty(connection(&request)?.account.budget(Purpose::Stream));
    let request = request.into_inner();
    let is_sorted = request.sort_order != 0;
    let serializable = request.serializable;
    let range = request::range(request, limits).map_err(|error| status::refused_request(&error))?;
    check_streamable(&range, is_sorted)?;
    let consistency = if serializable {
        Consistency::Serializable
    } else {
        Consistency::Linearizable
    };
    let mut audit = call.begin_read(|| ReadKeys::of_range(&range));
    let mut reader = RangeReader {
        node: node.clone(),
        principal: call.principal,
        auditor: call.auditor,
        keys_max: KEYS_INITIAL,
        remaining: (range.limit > 0).then_some(range.limit),
        rest: range.keys.clone(),
        sent: 0,
        header: None,
        deadline: call.deadline,
        chunk_timeout: call.client_deadline.map_or(TIMEOUT_DEFAULT, |_| TIMEOUT),
        consistency,
        range,
    };
    let unread = reader.clone();
    let first = reader
        .next()
        .await
        .inspect_err(|error| audit.failed(error))?;
    // The values are recorded with their chunks.
    audit.succeeded([]);
    // The first chunk waits for the client's flow-control window, without a time limit.
    let bytes = first.response.encoded_len();
    let (first, reader) = if bytes <= KEPT_BYTES_MAX && charge.grow(bytes).is_ok() {
        (
            Some(Ok(reader.frame(first.response, charge))),
            (!first.is_last).then_some(reader),
        )
    } else {
        (None, Some(unread))
    };
    let rest = stream::try_unfold(reader, |reader| async {
        let Some(mut reader) = reader else {
            return Ok(None);
        };
        let (Chunk { response, is_last }, permit) = reader.next_within_budget().await?;
        Ok(Some((
            reader.frame(response, permit),
            (!is_last).then_some(reader),
        )))
    });
    // The first trailers end the response.
    let frames = stream::iter(first)
        .chain(rest)
        .chain(stream::iter([Ok(Frame::trailers(ok_trailers()))]));
    let frames = frames.map(|frame| {
        Ok::<_, Status>(frame.unwrap_or_else(|status| Frame::trailers(error_trailers(&status))))
    });
    let body = Body::new(StreamBody::new(frames));
    let mut response = chunked::with_body(stream::empty().boxed(), body);
    response.extensions_mut().insert(ReadsStore);
    // Each chunk holds its own permit. This one tells the listener that they are charged.
    response.extensions_mut().insert(node.response_permit());
    Ok(response)
}

/// Rejects custom sort orders and revision filters. Only a plain scan in key order is streamed.
fn check_streamable(range: &Range, is_sorted: bool) -> Result<(), Status> {
    let by_key = Sort {
        target: SortTarget::Key,
        descending: false,
    };
    if is_sorted && range.sort != by_key {
        return Err(unsupported(status::CUSTOM_SORT));
    }
    if range.filter != Filter::default() {
        return Err(unsupported(status::REVISION_FILTER));
    }
    Ok(())
}

fn unsupported(message: &'static str) -> Status {
    status::with_text(ErrorCode::Unsupported, message)
}

struct Chunk {
    response: RangeResponse,
    is_last: bool,
}

/// Reads a range chunk by chunk for one stream.
#[derive(Clone)]
struct RangeReader {
    node: Node,
    principal: Principal,
    auditor: Option<CallAuditor>,
    range: Range,
    /// The key limit for the next chunk.
    keys_max: usize,
    /// The number of keys that the request's limit still allows.
    remaining: Option<u64>,
    /// The part of the range that has not been read yet.
    rest: KeyRange,
    sent: u64,
    /// The header of the first read, and the revision that it pinned.
    header: Option<(Header, Revision)>,
    deadline: Instant,
    /// The timeout per chunk. If the client set a deadline, one chunk may use all of it.
    chunk_timeout: Duration,
    consistency: Consistency,
}

impl RangeReader {
    /// Audits and encodes a chunk, and holds `charge` until it has been sent.
    fn frame(&self, response: RangeResponse, charge: impl Send + 'static) -> Frame<Bytes> {
        if let Some(auditor) = &self.auditor {
            auditor.read(response.kvs.iter().filter_map(Read::of_pair));
        }
        let range_response = Some(response);
        let message = framing::framed(&RangeStreamResponse { range_response });
        Frame::data(framing::holding(message, charge))
    }

    /// Reads a chunk. If the response budget has no room for it, waits and reads it again.
    async fn next_within_budget(&mut self) -> Result<(Chunk, Arc<ResponsePermit>), Status> {
        let unread = self.clone();
        let permit = self.node.waiting_permit(self.deadline, None);
        let chunk = self.next().await?;
        // Encoding copies it.
        let bytes = chunk.response.encoded_len() + CHUNK_BYTES;
        if permit.take(bytes) {
            return Ok((chunk, permit));
        }
        drop(chunk);
        *self = unread;
        permit
            .build(|| permit.take(bytes).then_some(()))
            .await
            .map_err(node_error)?;
        Ok((self.next().await?, permit))
    }

    async fn next(&mut self) -> Result<Chunk, Status> {
        let is_sorted = self.range.sort.target != SortTarget::Key;
        if is_sorted || self.range.count_only || matches!(self.range.keys, KeyRange::One(_)) {
            return self.read_single_chunk().await;
        }
        let keys_max = match self.remaining {
            Some(remaining) => self
                .keys_max
                .min(usize::try_from(remaining).unwrap_or(usize::MAX)),
            None => self.keys_max,
        };
        let pinned = self.header.map(|(_, revision)| revision);
        let request = PageRequest {
            principal: self.principal.clone(),
            keys: self.rest.clone(),
            revision: pinned.unwrap_or(self.range.revision),
            keys_max,
            bytes_max: CHUNK_BYTES,
            keys_only: self.range.keys_only,
        };
        // Only the first page needs to be linearizable. Later pages read its pinned revision.
        let consistency = match pinned {
            None => self.consistency,
            Some(_) => Consistency::Serializable,
        };
        let deadline = self.deadline.min(Instant::now() + self.chunk_timeout);
        let read = self.node.page(request, consistency, deadline).await;
        let (header, page) = read.map_err(node_error)?;
        let page = page.map_err(|refusal| refused_read(&self.node, &refusal))?;
        let (header, revision) = *self.header.get_or_insert((header, page.revision));
        self.adjust_key_limit(&page, keys_max);
        self.sent += page.records.len() as u64;
        if let Some(remaining) = &mut self.remaining {
            *remaining -= page.records.len() as u64;
        }
        let is_last = !page.more || self.remaining == Some(0);
        if let Some(last) = page.records.last() {
            self.rest = range_after(&self.range.keys, &last.key);
        }
        let mut response = RangeResponse {
            kvs: page.records.into_iter().map(response::key_value).collect(),
            ..RangeResponse::default()
        };
        if is_last {
            response.header = Some(render::header(header));
            response.more = page.more;
            response.count = if page.more {
                self.count(revision).await?
            } else {
                self.sent as i64
            };
        }
        Ok(Chunk { response, is_last })
    }

    /// Adjusts the key limit so that chunks approach `CHUNK_BYTES`.
    fn adjust_key_limit(&mut self, page: &Page, keys_max: usize) {
        if page.records.len() < keys_max {
            // The page reached the byte limit first.
            self.keys_max = page.records.len().max(1);
        } else if page.bytes < CHUNK_BYTES / 2 {
            self.keys_max = (self.keys_max * 2).min(KEYS_MAX);
        }
    }

    /// Reads a sorted, count-only or single-key range as one chunk.
    async fn read_single_chunk(&mut self) -> Result<Chunk, Status> {
        let range = self.range.clone();
        let permit = (range.sort.target != SortTarget::Key)
            .then(|| self.node.waiting_permit(self.deadline, None));
        let read = self.node.range_within(
            &self.principal,
            range,
            self.consistency,
            self.deadline,
            permit.clone(),
        );
        let (header, result) = read.await.map_err(|error| {
            let exceeded_limit = permit.as_ref().and_then(|held| held.exceeded_limit());
            exceeded_limit.map_or_else(|| node_error(error), |_| unsupported(status::CUSTOM_SORT))
        })?;
        let result = result.map_err(|refusal| refused_read(&self.node, &refusal))?;
        Ok(Chunk {
            response: response::range(render::header(header), result),
            is_last: true,
        })
    }

    /// Counts all keys in the range, for a stream that stopped at the request's limit.
    async fn count(&self, revision: Revision) -> Result<i64, Status> {
        let range = Range {
            revision,
            count_only: true,
            ..Range::new(self.range.keys.clone())
        };
        let read = self.node.range(
            &self.principal,
            range,
            Consistency::Serializable,
            self.deadline,
        );
        let (_header, result) = read.await.map_err(node_error)?;
        let result = result.map_err(|refusal| refused_read(&self.node, &refusal))?;
        Ok(result.count as i64)
    }
}

/// Returns the part of `keys` that follows `last`.
fn range_after(keys: &KeyRange, last: &[u8]) -> KeyRange {
    let mut start = BytesMut::with_capacity(last.len() + 1);
    start.put_slice(last);
    start.put_u8(0);
    let start = start.freeze();
    match keys {
        KeyRange::One(_) | KeyRange::From(_) => KeyRange::From(start),
        KeyRange::Span { end, .. } => KeyRange::Span {
            start,
            end: Bytes::clone(end),
        },
    }
}
