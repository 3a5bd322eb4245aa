//! The etcd-compatible JSON gateway under `/v3/`, over HTTP and WebSocket.
//!
//! A JSON request is transcoded to protobuf and sent through the gRPC dispatcher, and the response
//! is transcoded back (ADR 0011). Permissions, limits, deadlines and error messages are therefore
//! the same as for gRPC.
//!
//! Invariants:
//! - Transcoding relies only on the descriptors from `proto/`, never on specific message types.
//! - Every route maps to a method in those descriptors.
//! - The body is not read until the caller is authorized.

#[cfg(test)]
mod failures;
mod json;
mod parse;
mod render;
mod routes;
mod splitter;
#[cfg(test)]
mod tests;
mod upgrade;
mod write;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hstore_core::error::ErrorCode;
use hstore_proto::status;
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use hyper::http::uri::PathAndQuery;
use hyper::{HeaderMap, Request, Response};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;

pub(crate) use self::render::problem;
use self::routes::TABLE;
use self::splitter::Splitter;
pub(super) use self::upgrade::is_websocket;
pub(crate) use self::upgrade::{MESSAGE_BYTES_MAX, Upgrade};
use super::denial;
use super::local_call::{self, LocalCall};
use crate::dispatch::Dispatcher;
use crate::methods::Method;
use crate::pipeline::admit::budget::{BODY_TIMEOUT, BodySource, BufferedBody, timed_out};
use crate::request_body::RequestBody;

/// Requests of at least this size are parsed on a blocking thread to avoid stalling the runtime.
const LARGE_BYTES: usize = 64 * 1024;

/// How long a large request may wait for the parse lock, and a call for its turn.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Gateway {
    methods: Vec<&'static Method>,
    /// Ensures that large requests are parsed one at a time. A parsed message is not charged to
    /// the budget; the limit on its list elements bounds it.
    parse_lock: Arc<Mutex<()>>,
    /// Limits concurrent calls. In etcd they share one gRPC connection, and thus its stream limit.
    turns: Option<Arc<Semaphore>>,
}

/// A call whose request body has not been read yet.
#[derive(Clone)]
struct Call {
    dispatcher: Dispatcher,
    method: &'static Method,
    /// The headers that become gRPC metadata.
    headers: HeaderMap,
    peer: Option<SocketAddr>,
    parse_lock: Arc<Mutex<()>>,
    turns: Option<Arc<Semaphore>>,
}

/// Returns the `/v3/` form of a path under one of the gateway's prefixes.
pub(crate) fn canonical_path(path: &str) -> Option<Cow<'_, str>> {
    match path.strip_prefix("/v3beta/") {
        Some(rest) => Some(format!("/v3/{rest}").into()),
        None => path.starts_with("/v3/").then_some(path.into()),
    }
}

/// Returns the gRPC method behind a path of the gateway.
pub(crate) fn method_of(path: &str) -> Option<&'static str> {
    let path = canonical_path(path)?;
    TABLE
        .iter()
        .find(|(route, _)| *route == path)
        .map(|(_, method)| *method)
}

impl Gateway {
    /// Returns the gateway and its HTTP paths in method index order.
    pub(super) fn new() -> (Gateway, Vec<&'static str>) {
        let entries = TABLE
            .iter()
            .filter_map(|(path, method)| Some((*path, Method::find(method)?)));
        let (paths, methods) = entries.unzip();
        let parse_lock = Arc::default();
        let gateway = Gateway {
            methods,
            parse_lock,
            turns: None,
        };
        (gateway, paths)
    }

    pub(super) fn with_calls_max(self, calls_max: Option<u32>) -> Gateway {
        let turns = calls_max.map(|count| Arc::new(Semaphore::new(count as usize)));
        Gateway { turns, ..self }
    }

    /// Handles a request for the method at `index`.
    pub(super) async fn handle(
        &self,
        dispatcher: Dispatcher,
        index: usize,
        request: Request<RequestBody>,
    ) -> Response<Body> {
        let call = Call {
            dispatcher,
            method: self.methods[index],
            headers: local_call::forwarded_headers(request.headers()),
            peer: request.extensions().get().copied(),
            parse_lock: Arc::clone(&self.parse_lock),
            turns: self.turns.clone(),
        };
        if is_websocket(&request) {
            return upgrade::accept(call, &request);
        }
        let source = BodySource::Network(request.into_body());
        let response = if call.method.streams_requests() {
            call.run_on_messages(source).await
        } else {
            call.run_on_body(source).await
        };
        response.unwrap_or_else(|status| render::error(&status))
    }
}

impl Call {
    /// Runs the call with all of `source` as its request.
    async fn run_on_body(self, source: BodySource) -> Result<Response<Body>, Status> {
        let turn = match self.admit().await {
            Ok(turn) => turn,
            Err(status) => return Ok(self.refusal(&status)),
        };
        let body = self.dispatcher.read_body(source).await?;
        let message = self.transcode(body).await?;
        self.send(Body::new(Full::new(message.clone())), &message, turn)
            .await
    }

    /// Runs the call on the messages of `source` as they arrive. An invalid first message fails
    /// the call, and a later one ends the response stream.
    async fn run_on_messages(self, source: BodySource) -> Result<Response<Body>, Status> {
        let turn = match self.admit().await {
            Ok(turn) => turn,
            Err(status) => return Ok(self.refusal(&status)),
        };
        let start = async {
            let mut splitter = Splitter::new(self.dispatcher.buffer_stream(source)).await?;
            Ok::<_, Status>((self.next_message(&mut splitter).await?, splitter))
        };
        if !self.method.streams_requests() {
            let started = timeout(BODY_TIMEOUT, start).await;
            let (first, _) = started.map_err(|_elapsed| timed_out())??;
            let first = first.unwrap_or_default();
            return self
                .send(Body::new(Full::new(first.clone())), &first, turn)
                .await;
        }
        let (first, splitter) = start.await?;
        let rest = stream::try_unfold((self.clone(), splitter), |(call, mut splitter)| async {
            let message = call.next_message(&mut splitter).await?;
            Ok::<_, Status>(message.map(|message| (message, (call, splitter))))
        });
        let frames = stream::iter(first.map(Ok)).chain(rest).map_ok(Frame::data);
        self.send(Body::new(StreamBody::new(frames)), &Bytes::new(), turn)
            .await
    }

    /// Authorizes the call and waits for its turn.
    async fn admit(&self) -> Result<Option<OwnedSemaphorePermit>, Status> {
        let level = self.method.access;
        self.dispatcher
            .authorize_http(level, &self.headers, self.method.path)
            .await
            .map_err(|error| denial::of_level(error, level))?;
        let Some(turns) = self.turns.clone() else {
            return Ok(None);
        };
        let Ok(turn) = timeout(LOCK_TIMEOUT, turns.acquire_owned()).await else {
            let detail = "the gateway has as many open calls as --max-concurrent-streams allows";
            return Err(status::failure(ErrorCode::Overloaded, detail));
        };
        Ok(turn.ok())
    }

    /// Renders a refusal. As in etcd, a malformed request has the unary shape even for a stream.
    fn refusal(&self, status: &Status) -> Response<Body> {
        if self.method.streams_responses() {
            render::refused_stream(status)
        } else {
            render::error(status)
        }
    }

    async fn next_message(&self, splitter: &mut Splitter) -> Result<Option<Bytes>, Status> {
        match splitter.next().await? {
            Some(text) => self.transcode(text).await.map(Some),
            None => Ok(None),
        }
    }

    /// Sends `messages`. A denial names the missing permission if `first` has the request.
    async fn send(
        &self,
        messages: Body,
        first: &Bytes,
        turn: Option<OwnedSemaphorePermit>,
    ) -> Result<Response<Body>, Status> {
        let mut request = local_call::build_request(LocalCall {
            path: PathAndQuery::from_static(self.method.path),
            headers: &self.headers,
            peer: self.peer,
            messages,
        });
        request.extensions_mut().insert(render::LIST_COST);
        let response = match local_call::send(&self.dispatcher, request).await {
            Ok(response) => response,
            Err(status) => {
                let path = self.method.path;
                let status = denial::of_call(status, &self.dispatcher, &self.headers, path, first);
                return Ok(self.refusal(&status));
            }
        };
        let output = self.method.descriptor().output();
        if self.method.streams_responses() {
            Ok(render::stream(output, response, turn).await)
        } else {
            render::unary(output, response, self.dispatcher.node()).await
        }
    }

    /// Transcodes a JSON message to a framed protobuf message.
    async fn transcode(&self, buffered: BufferedBody) -> Result<Bytes, Status> {
        let kind = self.method.descriptor().input();
        let elements_max = self.dispatcher.elements_max();
        if buffered.bytes().len() < LARGE_BYTES {
            return json::read(&kind, &buffered, elements_max);
        }
        let lock = Arc::clone(&self.parse_lock);
        // A stream is not polled while its client is stalled, so it must not wait for the lock itself.
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let Ok(guard) = timeout(LOCK_TIMEOUT, lock.lock_owned()).await else {
                let detail = "timed out waiting for other large requests to be parsed";
                return Ok(Err(status::failure(ErrorCode::Overloaded, detail)));
            };
            let parse = move || {
                let messages = json::read(&kind, &buffered, elements_max);
                drop((buffered, guard));
                messages
            };
            tokio::task::spawn_blocking(parse).await
        }));
        match task.await.flatten() {
            Ok(result) => result,
            Err(_join_error) => Err(Status::cancelled("the node is shutting down")),
        }
    }
}
