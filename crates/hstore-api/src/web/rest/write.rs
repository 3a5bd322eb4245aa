//! REST writes and deletes, optionally conditional on the key's modification revision.
//!
//! A conditional write is a transaction, so its condition is evaluated at apply time.
//!
//! Invariant: a submitted write without a response is reported as "outcome unknown" and is never
//! retried here.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::response_op::Response as OpResponse;
use hstore_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
};
use hyper::Response;
use hyper::header;
use serde_json::json;
use tonic::body::Body;

use super::conditional;
use super::entry::{Pair, WriteBody, set_bytes};
use super::options;
use super::read::{set_revision, to_wire};
use crate::pipeline::idempotency::RequestedOptions;
use crate::web::etag::{self, Condition, Preconditions};
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::json_response;
use crate::web::service::{DELETE, PUT, TXN};

pub(super) const KEEP_TTL: &str = "keep_ttl";

/// The remedies for a missing key.
const NOTHING_DELETED: &str = "Nothing was deleted. Check the key's name.";
const NOTHING_UPDATED: &str = "Create it with /write.";

/// Handles `POST /write`.
pub(super) async fn write(mut ctx: RequestContext) -> HttpResult {
    let pair = parse_body(&mut ctx).await?;
    create_or_replace(&ctx, pair).await
}

/// Handles `POST /update`.
pub(super) async fn update(mut ctx: RequestContext) -> HttpResult {
    let pair = parse_body(&mut ctx).await?;
    replace(&ctx, pair).await
}

/// Handles `PUT /write/{key}`.
pub(super) async fn write_body(mut ctx: RequestContext) -> HttpResult {
    let pair = body_as_value(&mut ctx).await?;
    create_or_replace(&ctx, pair).await
}

/// Handles `PUT /update/{key}`.
pub(super) async fn update_body(mut ctx: RequestContext) -> HttpResult {
    let pair = body_as_value(&mut ctx).await?;
    replace(&ctx, pair).await
}

/// Handles `DELETE /read/{key}` and its aliases.
pub(super) async fn delete(ctx: RequestContext) -> HttpResult {
    delete_key(&ctx, ctx.key()).await
}

/// Deletes `key`, honoring the conditional headers and the `prefix` parameter.
pub(super) async fn delete_key(ctx: &RequestContext, key: Bytes) -> HttpResult {
    let is_prefix = ctx.params.flag("prefix");
    if is_prefix && key.is_empty() {
        // An unset variable in a script must not wipe the store.
        let message = "an empty prefix is not allowed because it would delete every key";
        return Err(Problem::new(ErrorCode::EmptyKey, message));
    }
    let condition = conditional::write_condition(ctx, &key).await?;
    let (key, range_end) = if is_prefix {
        to_wire(KeyRange::prefix(&key))
    } else {
        (key, Bytes::new())
    };
    let request = DeleteRangeRequest {
        key,
        range_end,
        prev_kv: false,
    };
    let (header, deleted) = remove(ctx, request, condition).await?;
    if deleted == 0 && !is_prefix {
        return Err(not_found(NOTHING_DELETED));
    }
    let revision = revision_in(header.as_ref());
    let body = json!({"deleted": deleted, "revision": revision});
    let mut response = json_response(&body);
    set_revision(response.headers_mut(), revision);
    Ok(response)
}

/// The error to return when a conditional write fails because the key does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnMissing {
    /// 412 Precondition Failed.
    Conflict,
    /// 404 Not Found, with this remedy.
    NotFound(&'static str),
}

/// Writes a key if `condition` holds. Returns the revision of the write.
pub(super) async fn put(
    ctx: &RequestContext,
    pair: Pair,
    condition: Condition,
    missing: OnMissing,
) -> Result<i64, Problem> {
    let options = options::parse(ctx, pair.ttl)?;
    let has_ttl = options.as_ref().is_some_and(|it| it.ttl_s.is_some());
    if pair.lease != 0 && has_ttl {
        return Err(Problem::invalid("ttl cannot be combined with lease"));
    }
    let keeps_ttl = ctx.params.flag(KEEP_TTL);
    if keeps_ttl && (pair.lease != 0 || has_ttl) {
        return Err(Problem::invalid(
            "keep_ttl cannot be combined with ttl or lease",
        ));
    }
    let key = pair.key.clone();
    let request = PutRequest {
        key: pair.key,
        value: pair.value,
        lease: pair.lease,
        ignore_lease: keeps_ttl,
        ..PutRequest::default()
    };
    if condition == Condition::Always {
        let response = ctx.service.write(&PUT, &request, options).await?;
        return Ok(revision_in(response.header.as_ref()));
    }
    let op = Op::RequestPut(request);
    let result = txn_if(ctx, key, op, condition, missing, options).await?;
    Ok(revision_in(result.header.as_ref()))
}

async fn create_or_replace(ctx: &RequestContext, pair: Pair) -> HttpResult {
    let condition = conditional::write_condition(ctx, &pair.key).await?;
    let key = pair.key.clone();
    let revision = put(ctx, pair, condition, OnMissing::Conflict).await?;
    Ok(write_response(&key, revision))
}

async fn replace(ctx: &RequestContext, pair: Pair) -> HttpResult {
    if Preconditions::parse(&ctx.headers)?.as_condition() == Some(Condition::Absent) {
        let message =
            "If-None-Match: * cannot be used with an update, which requires an existing key";
        return Err(Problem::invalid(message));
    }
    let condition = match conditional::write_condition(ctx, &pair.key).await? {
        Condition::Absent => return Err(not_found(NOTHING_UPDATED)),
        Condition::Always | Condition::Present => Condition::Present,
        Condition::At(revision) => Condition::At(revision),
    };
    let key = pair.key.clone();
    let revision = put(ctx, pair, condition, OnMissing::NotFound(NOTHING_UPDATED)).await?;
    Ok(write_response(&key, revision))
}

async fn remove(
    ctx: &RequestContext,
    request: DeleteRangeRequest,
    condition: Condition,
) -> Result<(Option<ResponseHeader>, i64), Problem> {
    let options = options::parse(ctx, None)?;
    if condition == Condition::Always {
        let response = ctx.service.write(&DELETE, &request, options).await?;
        return Ok((response.header, response.deleted));
    }
    let key = request.key.clone();
    let op = Op::RequestDeleteRange(request);
    let missing = OnMissing::NotFound(NOTHING_DELETED);
    let result = txn_if(ctx, key, op, condition, missing, options).await?;
    let deleted = match result.response {
        Some(OpResponse::ResponseDeleteRange(response)) => response.deleted,
        _other => 0,
    };
    Ok((result.header, deleted))
}

struct OpResult {
    header: Option<ResponseHeader>,
    response: Option<OpResponse>,
}

/// Runs `op` in a transaction if `condition` holds for `key`.
async fn txn_if(
    ctx: &RequestContext,
    key: Bytes,
    op: Op,
    condition: Condition,
    missing: OnMissing,
    options: Option<Arc<RequestedOptions>>,
) -> Result<OpResult, Problem> {
    let lookup = RangeRequest {
        key: key.clone(),
        keys_only: true,
        ..RangeRequest::default()
    };
    let request = TxnRequest {
        compare: vec![compare(key, condition)],
        success: vec![request_op(op)],
        failure: vec![request_op(Op::RequestRange(lookup))],
    };
    let response = ctx.service.write(&TXN, &request, options).await?;
    let first = response.responses.into_iter().next();
    let first = first.and_then(|response| response.response);
    if response.succeeded {
        return Ok(OpResult {
            header: response.header,
            response: first,
        });
    }
    let current = match first {
        Some(OpResponse::ResponseRange(range)) => range.kvs.first().map(|pair| pair.mod_revision),
        _other => None,
    };
    Err(match (current, missing) {
        (None, OnMissing::NotFound(remedy)) => not_found(remedy),
        _ => etag::mismatch(current),
    })
}

fn compare(key: Bytes, condition: Condition) -> Compare {
    let (result, revision) = match condition {
        Condition::Always => (CompareResult::Greater, -1),
        Condition::At(revision) => (CompareResult::Equal, revision),
        Condition::Present => (CompareResult::Greater, 0),
        Condition::Absent => (CompareResult::Equal, 0),
    };
    Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key,
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

fn request_op(op: Op) -> RequestOp {
    RequestOp { request: Some(op) }
}

async fn parse_body(ctx: &mut RequestContext) -> Result<Pair, Problem> {
    let body = ctx.body().await?;
    WriteBody::parse(body.text()?.as_bytes())
}

/// Pairs the key in the path with the raw body as its value.
async fn body_as_value(ctx: &mut RequestContext) -> Result<Pair, Problem> {
    let body = ctx.body().await?;
    Ok(Pair {
        key: ctx.key(),
        value: Bytes::copy_from_slice(body.bytes()),
        lease: ctx.params.number("lease").unwrap_or_default(),
        ttl: None,
    })
}

fn write_response(key: &[u8], revision: i64) -> Response<Body> {
    let mut body = json!({});
    set_bytes(&mut body, "key", key);
    body["revision"] = json!(revision);
    with_etag(json_response(&body), revision)
}

/// Adds the write's revision to a response as both entity tag and store revision.
pub(super) fn with_etag(mut response: Response<Body>, revision: i64) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(header::ETAG, etag::tag(revision));
    set_revision(headers, revision);
    response
}

fn revision_in(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn not_found(remedy: &str) -> Problem {
    Problem::with_remedy(ErrorCode::KeyNotFound, "the key does not exist", remedy)
}
