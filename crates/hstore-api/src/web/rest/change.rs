//! `POST /change/{key}` and `PATCH /api/{key}`: atomic change functions.
//!
//! Invariant: JSON arguments reach the store as the text that the client sent, so numbers keep
//! their precision.

use bytes::Bytes;
use hstore_client::change::{Function, Query, parse_function};
use hstore_proto::convert::change::to_wire;
use hstore_proto::hstore::v1::ChangeResponse;
use hyper::header::{self, HeaderMap};
use hyper::{Response, StatusCode};
use serde::{Deserialize, Deserializer};
use serde_json::json;
use serde_json::value::RawValue;
use tonic::body::Body;

use super::entry::{decode, json_bytes, set_bytes};
use super::options::{self, ttl_field};
use super::read::set_revision;
use super::write::with_etag;
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::{JSON, json_response, ok_response};
use crate::web::service::CHANGE;

pub(super) const MERGE_PATCH: &str = "application/merge-patch+json";
pub(super) const JSON_PATCH: &str = "application/json-patch+json";

/// Handles `POST /change/{key}`.
pub(super) async fn change(mut ctx: RequestContext) -> HttpResult {
    let (function, query, ttl) = ChangeBody::parse(&ctx.body().await?.text()?)?;
    let outcome = apply(&ctx, function, query, ttl).await?;
    let mut body = json!({});
    set_bytes(&mut body, "key", &ctx.key());
    body["revision"] = json!(outcome.revision);
    body["changed"] = json!(outcome.changed);
    if let Some(result) = &outcome.result {
        set_bytes(&mut body, "result", result);
    }
    Ok(with_revision(json_response(&body), &outcome))
}

/// Handles `PATCH /api/{key}`.
pub(super) async fn patch(mut ctx: RequestContext) -> HttpResult {
    // The format is never guessed: as a merge patch, a JSON Patch would replace the document.
    let function = match media_type(&ctx.headers).as_str() {
        MERGE_PATCH => Function::MergePatch,
        JSON_PATCH => Function::JsonPatch,
        _other => {
            let message = format!("Content-Type must be {MERGE_PATCH} or {JSON_PATCH}");
            return Err(Problem::invalid(message).status(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
    };
    let patch = Bytes::from(ctx.body().await?.text()?.into_owned());
    let outcome = apply(&ctx, function(patch), Query::NewValue, None).await?;
    let document = outcome.result.clone();
    let document = document.unwrap_or(Bytes::from_static(b"null"));
    Ok(with_revision(ok_response(JSON, document), &outcome))
}

async fn apply(
    ctx: &RequestContext,
    function: Function,
    query: Query,
    ttl: Option<i64>,
) -> Result<ChangeResponse, Problem> {
    let options = options::parse(ctx, ttl)?;
    let mut request = to_wire(ctx.key(), function, query);
    if let Some(options) = &options {
        request.idempotency_key = options.idempotency_key.clone();
    }
    ctx.service.write(&CHANGE, &request, options).await
}

/// Returns the request's media type in lowercase, without parameters.
fn media_type(headers: &HeaderMap) -> String {
    let value = headers.get(header::CONTENT_TYPE);
    let text = value.and_then(|value| value.to_str().ok());
    let name = text.and_then(|text| text.split(';').next());
    name.unwrap_or_default().trim().to_ascii_lowercase()
}

/// Adds the revision headers. Without a write, the key's own revision is unknown.
fn with_revision(mut response: Response<Body>, outcome: &ChangeResponse) -> Response<Body> {
    if outcome.changed {
        return with_etag(response, outcome.revision);
    }
    set_revision(response.headers_mut(), outcome.revision);
    response
}

/// The JSON body of `POST /change/{key}`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeBody<'a> {
    function: String,
    #[serde(borrow, default, deserialize_with = "present")]
    argument: Option<&'a RawValue>,
    argument_base64: Option<String>,
    min: Option<i64>,
    max: Option<i64>,
    query: Option<String>,
    pointer: Option<String>,
    #[serde(borrow, default, deserialize_with = "present")]
    query_argument: Option<&'a RawValue>,
    #[serde(borrow)]
    ttl: Option<&'a RawValue>,
}

impl ChangeBody<'_> {
    fn parse(text: &str) -> Result<(Function, Query, Option<i64>), Problem> {
        let body: ChangeBody<'_> = serde_json::from_str(text).map_err(|error| {
            let shape = r#"{"function","argument"}"#;
            Problem::invalid(format!("the body must be {shape}: {error}"))
        })?;
        let argument = match (body.argument, body.argument_base64) {
            (None, None) => None,
            (Some(value), None) => Some(json_bytes("argument", value)?),
            (None, Some(text)) => Some(decode("argument", &text)?),
            (Some(_), Some(_)) => {
                return Err(Problem::invalid("argument cannot be both JSON and base64"));
            }
        };
        let function = parse_function(&body.function, argument, body.min, body.max);
        let query = match (body.query.as_deref(), body.pointer, body.query_argument) {
            (None | Some("new"), None, None) => Query::NewValue,
            (Some("old"), None, None) => Query::OldValue,
            (Some("nothing"), None, None) => Query::Nothing,
            (None, Some(pointer), None) => Query::Pointer(pointer),
            (None, None, Some(value)) => Query::Function(json_bytes("query_argument", value)?),
            _other => {
                return Err(Problem::invalid(
                    "use only one of query (new, old or nothing), pointer and query_argument",
                ));
            }
        };
        Ok((
            function.map_err(Problem::invalid)?,
            query,
            ttl_field(body.ttl)?,
        ))
    }
}

/// Deserializes a field that is present. `Option` alone would treat `null` as a missing field.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(field).map(Some)
}
