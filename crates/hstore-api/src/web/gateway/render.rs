//! Renders unary, streaming and error responses in the format of etcd's gateway.

use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use hstore_core::error::ErrorCode;
use hstore_core::machine::RECORD_BYTES;
use hstore_node::Node;
use hstore_proto::{metadata, status};
use hstore_storage::store::ResponseBudget as _;
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{self, HeaderValue};
use hyper::{Response, StatusCode};
use prost_reflect::MessageDescriptor;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::framing::holding;
use crate::methods::decoded_bytes;
use crate::pipeline::admit::response::ListCost;
use crate::pipeline::meter::call_metrics::MeteredBody;
use crate::web::local_call::MessageReader;
use crate::web::problem::{Problem, set_retry_headers};
use crate::web::response::{JSON, json_response, ok_response};

/// Larger responses are serialized on a blocking thread to avoid stalling the runtime.
const LARGE_BYTES: usize = 256 * 1024;

/// Memory needed for a decoded message plus its JSON, as a multiple of the protobuf size.
const JSON_FACTOR: usize = 3;

/// The charge of a list that becomes JSON. The last term covers the decoded list element.
pub(super) const LIST_COST: ListCost =
    ListCost(|bytes| (1 + JSON_FACTOR) * bytes + bytes.min(RECORD_BYTES));

/// How long the headers of a stream wait for its first message, which decides the HTTP status.
const FIRST_MESSAGE_WAIT: Duration = Duration::from_secs(1);

/// Renders a unary response, charging the transcoding memory to the response budget.
pub(super) async fn unary(
    kind: MessageDescriptor,
    response: Response<MeteredBody>,
    node: &Node,
) -> Result<Response<Body>, Status> {
    let body = response.into_body();
    let mut permit = body.permit();
    let message = MessageReader::new(body).single().await?;
    if permit.is_none() && message.len() > LARGE_BYTES {
        let bytes = JSON_FACTOR * message.len() + decoded_bytes(&kind, &message, usize::MAX)?;
        if !permit.insert(node.response_permit()).take(bytes) {
            // The call may have been a write, so the error must not invite a retry.
            let detail =
                "the request was executed, but the node has no memory to return its result as JSON";
            return Err(status::failure(ErrorCode::AnswerUntold, detail));
        }
    }
    let text = write(kind, message, "", "").await?;
    // The body is dropped as soon as it is queued.
    let mut response = ok_response(JSON, holding(text, permit.clone()));
    if let Some(permit) = permit.filter(|it| !it.is_empty()) {
        response.extensions_mut().insert(permit);
    }
    Ok(response)
}

/// Renders a streaming response with one message per line. `turn` is held until it ends.
pub(super) async fn stream(
    kind: MessageDescriptor,
    response: Response<MeteredBody>,
    turn: Option<OwnedSemaphorePermit>,
) -> Response<Body> {
    let mut messages = MessageReader::new(response.into_body());
    let first = timeout(FIRST_MESSAGE_WAIT, messages.next()).await.ok();
    if let Some(Err(status)) = &first {
        return refused_stream(status);
    }
    let lines = stream::unfold(Some((kind, messages, first, turn)), |state| async {
        let (kind, mut messages, first, turn) = state?;
        let next = match first {
            Some(first) => first,
            None => messages.next().await,
        };
        let line = match next {
            Ok(None) => return None,
            Ok(Some(message)) => write(kind.clone(), message, r#"{"result":"#, "}\n").await,
            Err(status) => Err(status),
        };
        Some(match line {
            Ok(line) => (
                Ok::<_, Status>(Frame::data(line)),
                Some((kind, messages, None, turn)),
            ),
            Err(status) => (Ok(Frame::data(stream_error(&status))), None),
        })
    });
    let mut response = Response::new(Body::new(StreamBody::new(lines)));
    let kind = HeaderValue::from_static(JSON);
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// Renders a stream that failed before its first message.
pub(super) fn refused_stream(status: &Status) -> Response<Body> {
    error(status).map(|_unary| Body::new(Full::new(stream_error(status))))
}

/// Renders a failed call.
pub(super) fn error(status: &Status) -> Response<Body> {
    // Scripts compare this as text, so the fields are in etcd's order.
    let message = json!(status.message());
    let code = status.code() as i32;
    let body = format!(r#"{{"error":{message},"code":{code},"message":{message}}}"#);
    let mut response = ok_response(JSON, body);
    *response.status_mut() = http_status(status.code());
    set_retry_headers(response.headers_mut(), status::read(status).code);
    for name in [metadata::CODE, metadata::DETAIL, metadata::SUBCODE] {
        let value = status
            .metadata()
            .get(name)
            .and_then(|value| value.to_str().ok());
        if let Some(Ok(value)) = value.map(HeaderValue::from_str) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

/// Renders a failure that precedes the call, in the same shape but with the problem's HTTP status.
pub(crate) fn problem(problem: Problem) -> Response<Body> {
    let code = problem.code;
    let message = format!("hstore: {}", problem.detail);
    let mut body = problem.json();
    (body["error"], body["message"]) = (json!(message), json!(message));
    // etcd has no counterpart of these refusals, so they remain problem documents.
    let is_problem = matches!(
        code,
        ErrorCode::CrossOrigin | ErrorCode::TlsFailed | ErrorCode::UnknownHost
    );
    let mut response = problem.response();
    let headers = response.headers_mut();
    headers.insert(metadata::CODE, HeaderValue::from_static(code.as_str()));
    if !is_problem {
        body =
            json!({"error": message, "code": status::grpc_code(code) as i32, "message": message});
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    }
    response.map(|_| json_response(&body).into_body())
}

/// Renders the final line of a failed stream, with the fields of both etcd gateway versions.
pub(super) fn stream_error(status: &Status) -> Bytes {
    let http = http_status(status.code());
    let body = json!({"error": {
        "grpc_code": status.code() as i32,
        "http_code": http.as_u16(),
        "message": status.message(),
        "http_status": http.canonical_reason().unwrap_or_default(),
        "code": status.code() as i32,
    }});
    Bytes::from(format!("{body}\n"))
}

async fn write(
    kind: MessageDescriptor,
    message: Bytes,
    prefix: &'static str,
    suffix: &'static str,
) -> Result<Bytes, Status> {
    let is_large = message.len() > LARGE_BYTES;
    let write = move || {
        let mut text = Vec::with_capacity(2 * message.len());
        text.extend_from_slice(prefix.as_bytes());
        super::write::message(&kind, &message, &mut text).ok_or_else(|| {
            status::failure(ErrorCode::Internal, "cannot encode the response as JSON")
        })?;
        text.extend_from_slice(suffix.as_bytes());
        Ok(Bytes::from(text))
    };
    if !is_large {
        return write();
    }
    match tokio::task::spawn_blocking(write).await {
        Ok(result) => result,
        Err(_join_error) => Err(Status::cancelled("the node is shutting down")),
    }
}

/// Maps a gRPC code to an HTTP status as grpc-gateway does.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
