//! Builders of HTTP responses.

use bytes::Bytes;
use futures::Stream;
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use hyper::header::{self, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::Value;
use tonic::Status;
use tonic::body::Body;

use crate::pipeline::meter::call_metrics::ReadsStore;

pub(super) const JSON: &str = "application/json";

pub(crate) fn ok_response(content_type: &'static str, content: impl Into<Bytes>) -> Response<Body> {
    typed_response(content_type, Body::new(Full::new(content.into())))
}

/// Builds a response whose frames are produced only as the client reads them.
pub(super) fn stream_response(
    content_type: &'static str,
    frames: impl Stream<Item = Result<Frame<Bytes>, Status>> + Send + 'static,
) -> Response<Body> {
    typed_response(content_type, Body::new(StreamBody::new(frames)))
}

/// Like [`stream_response`], for frames that are read from the store.
pub(super) fn list_response(
    content_type: &'static str,
    frames: impl Stream<Item = Result<Frame<Bytes>, Status>> + Send + 'static,
) -> Response<Body> {
    let mut response = stream_response(content_type, frames);
    response.extensions_mut().insert(ReadsStore);
    response
}

fn typed_response(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let content_type = HeaderValue::from_static(content_type);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

pub(crate) fn json_response(value: &Value) -> Response<Body> {
    ok_response(JSON, value.to_string())
}

pub(super) fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}
