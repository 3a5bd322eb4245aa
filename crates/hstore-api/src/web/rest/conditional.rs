//! Applies the conditional headers to a key, and adds its validators to a response.
//!
//! A date has no fractions, so two values of a key can share a second. `Last-Modified` therefore
//! names the end of that second, and is sent only once no further write can fall into it. A
//! restore counts as a write of every key, since a client's date may belong to a value that was lost.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::clock_history::STEP_MIN_MS;
use hstore_core::id::Revision;
use hstore_proto::etcdserverpb::RangeRequest;
use hstore_proto::mvccpb::KeyValue;
use hyper::header::{self, HeaderValue};
use hyper::{Response, StatusCode};
use tonic::body::Body;

use super::options;
use super::read::{KeyLookup, set_revision};
use crate::web::etag::{self, Condition, Preconditions};
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::empty_response;
use crate::web::service::RANGE;

/// Responds to a read with the result of `render`, unless the client has the key already.
pub(super) async fn respond(
    ctx: &RequestContext,
    KeyLookup { pair, revision }: &KeyLookup,
    render: impl FnOnce() -> Response<Body>,
) -> HttpResult {
    let conditions = Preconditions::parse(&ctx.headers)?;
    let stamp_ms = stamp_ms(ctx, pair).await;
    let was_made_before = |date_ms| was_made_before(ctx, pair, stamp_ms, date_ms);
    let mut response = if conditions.is_current(Some(pair.mod_revision), was_made_before)? {
        empty_response(StatusCode::NOT_MODIFIED)
    } else {
        render()
    };
    let headers = response.headers_mut();
    let date_ms = (stamp_ms.max(ctx.node().restored_ms()) / 1000 + 1).saturating_mul(1000);
    // The margin covers a write in flight, and a next leader whose time is slightly behind.
    let is_over = date_ms.saturating_add(STEP_MIN_MS) <= ctx.node().cluster_time().now_ms();
    if is_over && was_made_before(date_ms) {
        let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(date_ms));
        let date = HeaderValue::try_from(date).expect("a date is ASCII");
        headers.insert(header::LAST_MODIFIED, date);
    }
    headers.insert(header::ETAG, etag::tag(pair.mod_revision));
    set_revision(headers, *revision);
    Ok(response)
}

/// Returns the condition under which a write to `key` meets the request's headers.
pub(super) async fn write_condition(
    ctx: &RequestContext,
    key: &Bytes,
) -> Result<Condition, Problem> {
    let conditions = Preconditions::parse(&ctx.headers)?;
    match conditions.as_condition() {
        Some(Condition::At(0)) => {
            return Err(Problem::invalid(
                "no key has revision 0; use If-None-Match: * to require that the key does not exist",
            ));
        }
        Some(condition) => return Ok(condition),
        // The retry of a write that was applied would find the key changed, and report a failure.
        None if options::has_idempotency_key(ctx) => {
            return Err(Problem::invalid(
                "with an idempotency key, the condition must be one tag in If-Match, or *",
            ));
        }
        None => {}
    }
    let request = RangeRequest {
        key: key.clone(),
        keys_only: true,
        ..RangeRequest::default()
    };
    let Some(pair) = ctx.service.call(&RANGE, &request).await?.kvs.pop() else {
        conditions.is_current(None, |_date| false)?;
        return Ok(Condition::Absent);
    };
    let revision = pair.mod_revision;
    let stamp_ms = stamp_ms(ctx, &pair).await;
    let was_made_before = |date_ms| was_made_before(ctx, &pair, stamp_ms, date_ms);
    if conditions.is_current(Some(revision), was_made_before)? {
        return Err(etag::mismatch(Some(revision)));
    }
    Ok(Condition::At(revision))
}

/// Returns the time of a value that the caller has read, or 0 if it is unknown.
async fn stamp_ms(ctx: &RequestContext, pair: &KeyValue) -> u64 {
    let change = (pair.key.clone(), Revision(pair.mod_revision));
    let stamps = ctx
        .node()
        .stamps(&Principal::Node, vec![change], ctx.deadline);
    let stamps = stamps.await.unwrap_or_default();
    stamps.first().map_or(0, |it| it.time_ms)
}

fn was_made_before(ctx: &RequestContext, pair: &KeyValue, stamp_ms: u64, date_ms: u64) -> bool {
    let revision = Revision(pair.mod_revision);
    ctx.node().was_made_before(revision, stamp_ms, date_ms)
}
