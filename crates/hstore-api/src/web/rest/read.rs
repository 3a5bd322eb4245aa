//! `GET /read` and `GET /read/{key}`: reads of one key or a range.
//!
//! Invariant: only one chunk of a range is buffered at a time.

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_proto::convert::keys;
use hstore_proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use hstore_proto::mvccpb::KeyValue;
use hyper::HeaderMap;
use hyper::body::Frame;
use hyper::header::HeaderValue;
use serde_json::json;
use tonic::Status;

use super::entry::Entry;
use super::{conditional, wait};
use crate::web::accept;
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::{JSON, list_response, ok_response};
use crate::web::service::{RANGE, RANGE_STREAM, Responses};

pub(super) const TEXT: &str = "text/plain";
pub(super) const BYTES: &str = "application/octet-stream";
pub(super) const JSON_LINES: &str = "application/x-ndjson";

/// The response header that holds the store revision.
pub(super) const REVISION: &str = "hstore-revision";

/// Handles `GET /read/{key}`.
pub(super) async fn one(ctx: RequestContext) -> HttpResult {
    if ctx.params.flag("prefix") {
        let keys = KeyRange::prefix(&ctx.key());
        return list(ctx, keys).await;
    }
    let found = find(&ctx).await?;
    let pair = &found.pair;
    let kind = accept::negotiate(&ctx.headers, &[JSON, TEXT, BYTES])?;
    let render = || {
        if kind == JSON {
            let mut text = Vec::new();
            Entry::new(pair, true).write(&mut text);
            ok_response(JSON, text)
        } else {
            let is_text = kind == TEXT && std::str::from_utf8(&pair.value).is_ok();
            let kind = if is_text {
                "text/plain; charset=utf-8"
            } else {
                kind
            };
            ok_response(kind, pair.value.clone())
        }
    };
    conditional::respond(&ctx, &found, render).await
}

/// Handles `GET /read`.
pub(super) async fn all(ctx: RequestContext) -> HttpResult {
    let prefix = ctx.params.bytes("prefix").unwrap_or_default();
    list(ctx, KeyRange::prefix(&prefix)).await
}

pub(super) struct KeyLookup {
    pub(super) pair: KeyValue,
    /// The revision of the store.
    pub(super) revision: i64,
}

/// Reads the key in the path, honoring the revision and consistency parameters.
pub(super) async fn find(ctx: &RequestContext) -> Result<KeyLookup, Problem> {
    find_key(ctx, ctx.key()).await
}

/// Like [`find`], for any key.
pub(super) async fn find_key(ctx: &RequestContext, key: Bytes) -> Result<KeyLookup, Problem> {
    await_revision(ctx).await?;
    let request = RangeRequest {
        key,
        ..base_request(ctx)
    };
    let response = ctx.service.call(&RANGE, &request).await?;
    let revision = revision_of(&response);
    let Some(pair) = response.kvs.into_iter().next() else {
        let requested = ctx.params.number("rev").filter(|rev| *rev > 0);
        let revision = requested.unwrap_or(revision);
        let message = format!("the key does not exist at revision {revision}");
        return Err(Problem::new(ErrorCode::KeyNotFound, message));
    };
    Ok(KeyLookup { pair, revision })
}

/// Waits until this node has applied `wait_rev`, if that parameter is set.
pub(super) async fn await_revision(ctx: &RequestContext) -> Result<(), Problem> {
    match ctx.params.number("wait_rev") {
        None => Ok(()),
        Some(revision) => wait::applied(ctx.node(), revision, ctx.deadline).await,
    }
}

/// Returns a range request with the `rev` and `consistency` parameters applied.
pub(super) fn base_request(ctx: &RequestContext) -> RangeRequest {
    RangeRequest {
        revision: ctx.params.number("rev").unwrap_or_default(),
        serializable: ctx.params.choice("consistency") == Some("serializable"),
        ..RangeRequest::default()
    }
}

pub(super) fn revision_of(response: &RangeResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

/// Converts a range to etcd's `key` and `range_end`. An empty start becomes `\0`, the lowest key.
pub(super) fn to_wire(keys: KeyRange) -> (Bytes, Bytes) {
    let (key, range_end) = keys::to_wire(keys);
    if key.is_empty() && !range_end.is_empty() {
        return (Bytes::from_static(&[0]), range_end);
    }
    (key, range_end)
}

/// Returns the part of `keys` after `last`.
pub(super) fn range_after(keys: KeyRange, last: &[u8]) -> KeyRange {
    if last < keys.start().as_ref() {
        return keys;
    }
    let mut start = last.to_vec();
    start.push(0);
    let start = Bytes::from(start);
    match keys {
        KeyRange::Span { end, .. } => KeyRange::Span { start, end },
        KeyRange::From(_) | KeyRange::One(_) => KeyRange::From(start),
    }
}

async fn list(ctx: RequestContext, keys: KeyRange) -> HttpResult {
    let kind = accept::negotiate(&ctx.headers, &[JSON, JSON_LINES])?;
    await_revision(&ctx).await?;
    let keys_only = ctx.params.flag("keys_only");
    let keys = match ctx.params.bytes("after") {
        Some(after) => range_after(keys, &after),
        None => keys,
    };
    let (key, range_end) = to_wire(keys);
    let request = RangeRequest {
        key,
        range_end,
        limit: ctx.params.number("limit").unwrap_or_default(),
        keys_only,
        ..base_request(&ctx)
    };
    let mut responses = ctx.service.stream(&RANGE_STREAM, &request).await?;
    // Read the first chunk before sending headers, so that an error gets the proper status.
    let first = next_chunk(&mut responses).await?;
    let listing = Listing {
        responses,
        ndjson: kind == JSON_LINES,
        with_values: !keys_only,
        started: false,
    };
    Ok(list_response(kind, listing.frames(first)))
}

async fn next_chunk(
    responses: &mut Responses<RangeStreamResponse>,
) -> Result<Option<RangeResponse>, Problem> {
    let response = responses.next().await?;
    Ok(response.and_then(|response| response.range_response))
}

/// The state of a streaming range response.
struct Listing {
    responses: Responses<RangeStreamResponse>,
    /// Whether to write one entry per line instead of a single enclosing object.
    ndjson: bool,
    with_values: bool,
    /// Whether an entry has been written.
    started: bool,
}

impl Listing {
    /// Returns the body frames. An error aborts the stream, so that the client cannot mistake a
    /// partial response for a complete one.
    fn frames(
        mut self,
        first: Option<RangeResponse>,
    ) -> impl Stream<Item = Result<Frame<Bytes>, Status>> + Send + 'static {
        let opening = self.render(first);
        let opening = stream::iter([Ok(Frame::data(opening))]);
        opening.chain(stream::unfold(Some(self), |listing| async {
            let mut listing = listing?;
            match next_chunk(&mut listing.responses).await {
                Ok(None) => None,
                Ok(chunk) => {
                    let bytes = listing.render(chunk);
                    Some((Ok(Frame::data(bytes)), Some(listing)))
                }
                Err(problem) => {
                    tracing::debug!(code = %problem.code, "range response aborted");
                    Some((Err(Status::aborted(problem.detail)), None))
                }
            }
        }))
    }

    /// Renders one chunk. Only the final chunk has a response header.
    fn render(&mut self, chunk: Option<RangeResponse>) -> Bytes {
        let chunk = chunk.unwrap_or_default();
        let mut text = Vec::new();
        let ndjson = self.ndjson;
        let with_values = self.with_values;
        for pair in &chunk.kvs {
            let separator: &[u8] = match (ndjson, self.started) {
                (true, _) => b"",
                (false, false) => b"{\"entries\":[",
                (false, true) => b",\n",
            };
            text.extend_from_slice(separator);
            self.started = true;
            Entry::new(pair, with_values).write(&mut text);
            if ndjson {
                text.push(b'\n');
            }
        }
        if let Some(header) = chunk.header.filter(|_| !ndjson) {
            if !self.started {
                text.extend_from_slice(b"{\"entries\":[");
            }
            let end = json!({
                "revision": header.revision,
                "count": chunk.count,
                "more": chunk.more,
            });
            // Close the array and append the remaining fields to the enclosing object.
            let end = end.to_string();
            text.extend_from_slice(b"],");
            text.extend_from_slice(end.trim_start_matches('{').as_bytes());
            text.push(b'\n');
        }
        // Release spare capacity, which a slow reader would otherwise keep allocated.
        Bytes::from(text.into_boxed_slice())
    }
}

pub(super) fn set_revision(headers: &mut HeaderMap, revision: i64) {
    headers.insert(REVISION, HeaderValue::from(revision));
}
