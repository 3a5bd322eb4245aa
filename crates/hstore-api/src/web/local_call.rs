//! In-process gRPC calls, encoded as if they had arrived over the network.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use hstore_core::error::ErrorCode;
use hstore_node::ResponsePermit;
use hstore_proto::{metadata, status};
use hstore_runtime::telemetry::otlp::{TRACEPARENT, TRACESTATE};
use http_body_util::BodyExt as _;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::{Request, Response, Uri, Version};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::dispatch::Dispatcher;
use crate::framing::{PREFIX_BYTES, declared_len};
use crate::pipeline::admit::budget::BodySource;
use crate::pipeline::meter::call_metrics::MeteredBody;

/// Request headers that are forwarded as gRPC metadata.
const FORWARDED_HEADERS: [&str; 11] = [
    "authorization",
    "grpc-timeout",
    metadata::CLUSTER,
    metadata::HAS_LEADER,
    metadata::REQUEST,
    metadata::SNAPSHOT_CONSISTENCY,
    metadata::SNAPSHOT_ENCRYPTION,
    metadata::SNAPSHOT_FORMAT,
    metadata::SNAPSHOT_PLAINTEXT,
    "token",
    TRACEPARENT,
];

/// Optional prefix of forwarded headers, as in grpc-gateway.
const METADATA_PREFIX: &str = "grpc-metadata-";

pub(super) struct LocalCall<'a> {
    /// The gRPC method path.
    pub(super) path: PathAndQuery,
    /// The headers of the original HTTP request.
    pub(super) headers: &'a HeaderMap,
    pub(super) peer: Option<SocketAddr>,
    /// The request messages, framed.
    pub(super) messages: Body,
}

/// Builds the gRPC request for the dispatcher.
pub(super) fn build_request(call: LocalCall<'_>) -> Request<BodySource> {
    let LocalCall {
        path,
        headers,
        peer,
        messages,
    } = call;
    let mut request = Request::new(BodySource::Internal(messages));
    *request.method_mut() = hyper::Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = Uri::from(path);
    if let Some(peer) = peer {
        request.extensions_mut().insert(peer);
    }
    let mut outgoing = forwarded_headers(headers);
    let content_type = HeaderValue::from_static("application/grpc");
    outgoing.insert(header::CONTENT_TYPE, content_type);
    outgoing.insert(header::TE, HeaderValue::from_static("trailers"));
    *request.headers_mut() = outgoing;
    request
}

/// Extracts the headers to forward as gRPC metadata.
pub(super) fn forwarded_headers(headers: &HeaderMap) -> HeaderMap {
    let mut forwarded = HeaderMap::new();
    for name in FORWARDED_HEADERS {
        let value = headers
            .get(name)
            .or_else(|| headers.get(format!("{METADATA_PREFIX}{name}")));
        if let Some(value) = value {
            forwarded.insert(HeaderName::from_static(name), value.clone());
        }
    }
    // Unlike the others, this header is a list that may span several lines.
    for name in [TRACESTATE, "grpc-metadata-tracestate"] {
        for value in headers.get_all(name) {
            forwarded.append(TRACESTATE, value.clone());
        }
    }
    forwarded
}

/// Dispatches a request. A failure status in the response headers becomes an error.
pub(super) async fn send(
    dispatcher: &Dispatcher,
    request: Request<BodySource>,
) -> Result<Response<MeteredBody>, Status> {
    let response = match dispatcher.handle(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    };
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(response),
    }
}

/// Splits a response body into gRPC messages.
pub(super) struct MessageReader {
    body: MeteredBody,
    buffer: BytesMut,
    ended: bool,
}

impl MessageReader {
    pub(super) fn new(body: MeteredBody) -> MessageReader {
        MessageReader {
            body,
            buffer: BytesMut::new(),
            ended: false,
        }
    }

    pub(super) fn permit(&self) -> Option<Arc<ResponsePermit>> {
        self.body.permit()
    }

    /// Returns the next message, or `None` if the stream ended successfully. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.take_buffered() {
                return Ok(Some(message));
            }
            if self.ended {
                return Ok(None);
            }
            let Some(frame) = self.body.frame().await else {
                self.ended = true;
                continue;
            };
            match frame?.into_data() {
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => {
                    self.ended = true;
                    let trailers = frame.into_trailers().unwrap_or_default();
                    match Status::from_header_map(&trailers) {
                        Some(status) if status.code() != Code::Ok => return Err(status),
                        _ok => {}
                    }
                }
            }
        }
    }

    /// Returns the message of a unary response.
    pub(super) async fn single(mut self) -> Result<Bytes, Status> {
        let message = self.next().await?;
        // Read to the end, because the status is in the trailers.
        let more = self.next().await?;
        if let (Some(message), None) = (message, more) {
            return Ok(message);
        }
        let detail = "expected exactly one response message";
        Err(status::failure(ErrorCode::Internal, detail))
    }

    fn take_buffered(&mut self) -> Option<Bytes> {
        let length = declared_len(&self.buffer)?;
        if self.buffer.len() < PREFIX_BYTES + length {
            return None;
        }
        self.buffer.advance(PREFIX_BYTES);
        let message = self.buffer.split_to(length).freeze();
        if self.buffer.is_empty() {
            // An idle stream must not keep the allocation of its largest message.
            self.buffer = BytesMut::new();
        }
        Some(message)
    }
}
