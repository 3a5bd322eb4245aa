//! `/v0/kv`: keys and values are always base64, so clients need not distinguish text from binary.
//!
//! The key in a path may be literal or base64. Only a read tries both. A delete that did so would,
//! when repeated, remove a second key.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hstore_core::error::ErrorCode;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::conditional;
use super::entry::{Pair, decode};
use super::options::ttl_field;
use super::read::{KeyLookup, find, find_key};
use super::write::{self, OnMissing, put};
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::json_response;

/// The query parameter that states how the key in the path is encoded.
pub(super) const ENCODING: &str = "key_encoding";
pub(super) const BASE64: &str = "base64";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Base64Body {
    key: String,
    value: String,
    ttl: Option<Box<RawValue>>,
}

/// Handles `POST /v0/kv`.
pub(super) async fn post(mut ctx: RequestContext) -> HttpResult {
    let Base64Body { key, value, ttl } = {
        let body = ctx.body().await?;
        serde_json::from_str(&body.text()?).map_err(|error| {
            Problem::invalid(format!("the body must be {{\"key\",\"value\"}}: {error}"))
        })?
    };
    let pair = Pair {
        key: decode("key", &key)?,
        value: decode("value", &value)?,
        lease: 0,
        ttl: ttl_field(ttl.as_deref())?,
    };
    let output = STANDARD.encode(&pair.key);
    let condition = conditional::write_condition(&ctx, &pair.key).await?;
    let revision = put(&ctx, pair, condition, OnMissing::Conflict).await?;
    let output = json!({"key": output, "revision": revision});
    Ok(write::with_etag(json_response(&output), revision))
}

/// Handles `GET /v0/kv/key/{key}`.
pub(super) async fn get(ctx: RequestContext) -> HttpResult {
    let found = match ctx.params.choice(ENCODING) {
        None => find_either(&ctx).await?,
        Some(BASE64) => find_key(&ctx, decoded_key(&ctx)?).await?,
        Some(_literal) => find(&ctx).await?,
    };
    let pair = &found.pair;
    let output = || {
        json!({
            "key": STANDARD.encode(&pair.key),
            "value": STANDARD.encode(&pair.value),
            "revision": pair.mod_revision,
            "create_revision": pair.create_revision,
            "version": pair.version,
        })
    };
    conditional::respond(&ctx, &found, || json_response(&output())).await
}

/// Handles `DELETE /v0/kv/key/{key}`.
pub(super) async fn delete(ctx: RequestContext) -> HttpResult {
    let encoding = ctx.params.choice(ENCODING);
    if encoding == Some(BASE64) {
        return write::delete_key(&ctx, decoded_key(&ctx)?).await;
    }
    let mut result = write::delete_key(&ctx, ctx.key()).await;
    if let Err(problem) = &mut result
        && encoding.is_none()
        && may_be_misread(problem)
        && decoded_key(&ctx).is_ok()
    {
        problem.detail += " If the key in the path is base64, add ?key_encoding=base64.";
    }
    result
}

/// Reads the literal key or, failing that, its base64 decoding. Each read is authorized on its own,
/// so the result says nothing about a key that the caller may not read.
async fn find_either(ctx: &RequestContext) -> Result<KeyLookup, Problem> {
    let problem = match find(ctx).await {
        Err(problem) if may_be_misread(&problem) => problem,
        result => return result,
    };
    let Ok(key) = decoded_key(ctx) else {
        return Err(problem);
    };
    match find_key(ctx, key).await {
        Err(denied) if denied.code == ErrorCode::PermissionDenied => Err(problem),
        result => result,
    }
}

/// Returns whether a base64 key could cause `problem` by being taken literally.
fn may_be_misread(problem: &Problem) -> bool {
    matches!(
        problem.code,
        ErrorCode::KeyNotFound | ErrorCode::KeyTooLarge | ErrorCode::PermissionDenied
    )
}

/// Returns the key in the path, which is literal by default. A URL cannot hold `.` or `..` that way.
pub(super) fn path_key(ctx: &RequestContext) -> Result<Bytes, Problem> {
    match ctx.params.choice(ENCODING) {
        Some(BASE64) => decoded_key(ctx),
        _literal => Ok(ctx.key()),
    }
}

/// Decodes the key in the path, from the standard or the URL-safe alphabet.
fn decoded_key(ctx: &RequestContext) -> Result<Bytes, Problem> {
    let text = String::from_utf8_lossy(&ctx.key()).replace('-', "+");
    decode("the key in the path", &text.replace('_', "/"))
}
