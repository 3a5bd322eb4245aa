//! The `Idempotency-Key` header and the TTL of a write.
//!
//! Invariant: every REST route that writes or deletes keys honors the header. Other routes ignore
//! it, because some HTTP clients add it to every request.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::limits::LEASE_TTL_MAX_S;
use hyper::HeaderMap;
use serde_json::value::RawValue;

use super::entry::integer;
use crate::pipeline::idempotency::{RequestedOptions, check_idempotency_key};
use crate::web::problem::Problem;
use crate::web::request::RequestContext;

pub(super) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
pub(super) const TTL: &str = "ttl";

/// Returns the options of a request, if it has any. `in_body` is the TTL in its JSON body.
pub(super) fn parse(
    ctx: &RequestContext,
    in_body: Option<i64>,
) -> Result<Option<Arc<RequestedOptions>>, Problem> {
    let in_query = ctx.params.number(TTL);
    if in_query.is_some() && in_body.is_some() {
        return Err(Problem::invalid(
            "ttl cannot be in both the query and the body",
        ));
    }
    let options = RequestedOptions {
        idempotency_key: idempotency_key(&ctx.headers)?,
        ttl_s: in_query
            .or(in_body)
            .and_then(|ttl| NonZeroU64::new(ttl.unsigned_abs())),
    };
    Ok((options != RequestedOptions::default()).then(|| Arc::new(options)))
}

pub(super) fn has_idempotency_key(ctx: &RequestContext) -> bool {
    ctx.headers.contains_key(IDEMPOTENCY_KEY)
}

/// Parses the `ttl` field of a JSON body.
pub(super) fn ttl_field(field: Option<&RawValue>) -> Result<Option<i64>, Problem> {
    match field.map(integer) {
        None => Ok(None),
        Some(ttl @ Some(1..=LEASE_TTL_MAX_S)) => Ok(ttl),
        Some(_) => Err(Problem::invalid(format!(
            "ttl must be a whole number of seconds from 1 to {LEASE_TTL_MAX_S}"
        ))),
    }
}

fn idempotency_key(headers: &HeaderMap) -> Result<Bytes, Problem> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter();
    match (values.next(), values.next()) {
        (None, _) => Ok(Bytes::new()),
        (Some(key), None) if !key.is_empty() => {
            check_idempotency_key(key.as_bytes())?;
            Ok(Bytes::copy_from_slice(key.as_bytes()))
        }
        _other => Err(Problem::invalid(
            "Idempotency-Key must occur once and must not be empty",
        )),
    }
}
