//! `/api/{key}`: keys that hold JSON documents.
//!
//! Documents are stored byte for byte, which preserves number formatting and field order. Only a
//! byte order mark is removed, and UTF-16 is converted to UTF-8.
//!
//! Invariant: a response labeled as JSON is valid JSON, even if the key was written through another
//! API.

use bytes::Bytes;
use hyper::StatusCode;
use serde::de::IgnoredAny;

use super::conditional;
use super::entry::Pair;
use super::read::find;
use super::write::{self, OnMissing, put};
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::{JSON, ok_response};

/// Handles `GET /api/{key}`.
pub(super) async fn get(ctx: RequestContext) -> HttpResult {
    let found = find(&ctx).await?;
    if let Err(reason) = validate(&found.pair.value) {
        let message = format!("the value is not valid JSON ({reason}); use /read to get it");
        let problem = Problem::invalid(message);
        return Err(problem.status(StatusCode::CONFLICT));
    }
    conditional::respond(&ctx, &found, || ok_response(JSON, found.pair.value.clone())).await
}

/// Handles `PUT /api/{key}`.
pub(super) async fn put_document(mut ctx: RequestContext) -> HttpResult {
    let document = {
        let body = ctx.body().await?;
        let text = body.text()?;
        validate(text.as_bytes())
            .map_err(|reason| Problem::invalid(format!("the body is not valid JSON: {reason}")))?;
        Bytes::from(text.into_owned())
    };
    let pair = Pair {
        key: ctx.key(),
        value: document.clone(),
        lease: ctx.params.number("lease").unwrap_or_default(),
        ttl: None,
    };
    let condition = conditional::write_condition(&ctx, &pair.key).await?;
    let revision = put(&ctx, pair, condition, OnMissing::Conflict).await?;
    Ok(write::with_etag(ok_response(JSON, document), revision))
}

/// Validates JSON without building a tree, which could take far more memory than the input.
fn validate(bytes: &[u8]) -> Result<(), String> {
    let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
    let parsed: Result<IgnoredAny, _> = serde_json::from_str(text);
    parsed.map(drop).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_any_json_value_and_nothing_else() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        for text in ["null", "1e999", "\"a\"", " [1, {\"a\": {}}]\n", &deep] {
            assert_eq!(validate(text.as_bytes()), Ok(()), "{text:.20}");
        }
        for bytes in [
            &b""[..],
            b" ",
            b"{",
            b"{} {}",
            b"nul",
            b"'a'",
            b"\"\xff\"",
            b"\"\n\"",
            b"01",
            b"{\"a\" 1}",
        ] {
            assert!(validate(bytes).is_err(), "{bytes:?}");
        }
    }
}
