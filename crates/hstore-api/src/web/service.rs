//! The typed in-process gRPC client used by HTTP handlers.
//!
//! Calls go through the same dispatcher as network RPCs, so the same permissions, limits, deadlines
//! and error codes apply.
//!
//! Invariant: a handler calls only the methods that its route declares.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hstore_core::error::ErrorCode;
use hstore_node::{Node, ResponsePermit};
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, DeleteRangeRequest, DeleteRangeResponse,
    MemberPromoteRequest, MemberPromoteResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, SnapshotRequest, SnapshotResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use hstore_proto::hstore::v1::{
    ChangeRequest, ChangeResponse, ChangeSettingsRequest, ChangeSettingsResponse, HistoryRequest,
    HistoryResponse, KillRequest, KillResponse, LogsRequest, LogsResponse, PastRequest,
    PastResponse, RemoveMemberRequest, RemoveMemberResponse, RestartRequest, RestartResponse,
    StartRequest, StartResponse, StopRequest, StopResponse, TransferLeaderRequest,
    TransferLeaderResponse,
};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use hyper::http::uri::PathAndQuery;
use hyper::{HeaderMap, Response};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::denial;
use super::local_call::{self, LocalCall, MessageReader};
use super::problem::Problem;
use crate::dispatch::Dispatcher;
use crate::framing::{framed, holding};
use crate::pipeline::admit::response::{ListCost, SMALL_BYTES};
use crate::pipeline::idempotency::RequestedOptions;
use crate::pipeline::meter::Continuation;

/// A gRPC method with request type `Q` and response type `A`.
#[derive(Debug)]
pub(crate) struct Method<Q, A> {
    pub(crate) path: &'static str,
    messages: PhantomData<fn(Q) -> A>,
}

impl<Q, A> Method<Q, A> {
    pub(super) const fn new(path: &'static str) -> Method<Q, A> {
        Method {
            path,
            messages: PhantomData,
        }
    }
}

pub(super) const AUTHENTICATE: Method<AuthenticateRequest, AuthenticateResponse> =
    Method::new("/etcdserverpb.Auth/Authenticate");
pub(super) const CHANGE: Method<ChangeRequest, ChangeResponse> =
    Method::new("/hstore.v1.Functions/Change");
pub(super) const CHANGE_SETTINGS: Method<ChangeSettingsRequest, ChangeSettingsResponse> =
    Method::new("/hstore.v1.Settings/Change");
pub(super) const DELETE: Method<DeleteRangeRequest, DeleteRangeResponse> =
    Method::new("/etcdserverpb.KV/DeleteRange");
pub(super) const HISTORY: Method<HistoryRequest, HistoryResponse> =
    Method::new("/hstore.v1.Kv/History");
pub(super) const KILL: Method<KillRequest, KillResponse> = Method::new("/hstore.v1.Node/Kill");
pub(super) const LOGS: Method<LogsRequest, LogsResponse> = Method::new("/hstore.v1.Node/Logs");
pub(super) const PAST: Method<PastRequest, PastResponse> = Method::new("/hstore.v1.Node/Past");
pub(super) const PROMOTE: Method<MemberPromoteRequest, MemberPromoteResponse> =
    Method::new("/etcdserverpb.Cluster/MemberPromote");
pub(super) const PUT: Method<PutRequest, PutResponse> = Method::new("/etcdserverpb.KV/Put");
pub(crate) const RANGE: Method<RangeRequest, RangeResponse> = Method::new("/etcdserverpb.KV/Range");
pub(super) const RANGE_STREAM: Method<RangeRequest, RangeStreamResponse> =
    Method::new("/etcdserverpb.KV/RangeStream");
pub(super) const REMOVE_MEMBER: Method<RemoveMemberRequest, RemoveMemberResponse> =
    Method::new("/hstore.v1.Cluster/RemoveMember");
pub(super) const RESTART: Method<RestartRequest, RestartResponse> =
    Method::new("/hstore.v1.Node/Restart");
pub(super) const SNAPSHOT: Method<SnapshotRequest, SnapshotResponse> =
    Method::new("/etcdserverpb.Maintenance/Snapshot");
pub(super) const START: Method<StartRequest, StartResponse> = Method::new("/hstore.v1.Node/Start");
pub(super) const STOP: Method<StopRequest, StopResponse> = Method::new("/hstore.v1.Node/Stop");
pub(super) const TRANSFER_LEADER: Method<TransferLeaderRequest, TransferLeaderResponse> =
    Method::new("/hstore.v1.Cluster/TransferLeader");
pub(super) const TXN: Method<TxnRequest, TxnResponse> = Method::new("/etcdserverpb.KV/Txn");
pub(super) const WATCH: Method<WatchRequest, WatchResponse> =
    Method::new("/etcdserverpb.Watch/Watch");

/// A value is copied twice, and JSON may escape each byte with six. The bound keeps the largest
/// values within the limit of one response.
const JSON_COST: ListCost = ListCost(|bytes| bytes + (7 * bytes).min(10 << 20));

/// Calls the local node on behalf of one HTTP request.
#[derive(Clone, Debug)]
pub(super) struct LocalService {
    pub(super) dispatcher: Dispatcher,
    /// The paths of the allowed methods.
    pub(super) calls: &'static [&'static str],
    /// The caller's credentials and other request headers.
    pub(super) headers: HeaderMap,
    pub(super) peer: Option<SocketAddr>,
    pub(super) has_called: Arc<AtomicBool>,
    pub(super) held: HeldPermit,
}

/// The memory of the latest large result, until the chunk that is rendered from it takes it over.
/// The next call releases it, because a request that waited while holding memory could deadlock.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldPermit(Arc<Mutex<Option<Arc<ResponsePermit>>>>);

impl HeldPermit {
    fn lock(&self) -> MutexGuard<'_, Option<Arc<ResponsePermit>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Charges the chunks of a large response to the response budget instead of the send budget.
    pub(super) fn attach(self, mut response: Response<Body>, node: &Node) -> Response<Body> {
        if self.lock().is_none() {
            return response;
        }
        response.extensions_mut().insert(node.response_permit());
        response.map(|body| Body::new(ChargedBody { body, held: self }))
    }
}

struct ChargedBody {
    body: Body,
    held: HeldPermit,
}

impl http_body::Body for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        frame.map_ok(|frame| frame.map_data(|bytes| holding(bytes, self.held.lock().take())))
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

impl LocalService {
    /// Calls a unary method.
    pub(super) async fn call<Q: Message, A: Message + Default>(
        &self,
        method: &Method<Q, A>,
        request: &Q,
    ) -> Result<A, Problem> {
        self.write(method, request, None).await
    }

    /// Like `call`, for a write that may have options.
    pub(super) async fn write<Q: Message, A: Message + Default>(
        &self,
        method: &Method<Q, A>,
        request: &Q,
        options: Option<Arc<RequestedOptions>>,
    ) -> Result<A, Problem> {
        let responses = self.start(method, request, false, options).await?;
        let permit = responses.messages.permit();
        let message = responses.messages.single().await?;
        *self.held.lock() = permit.filter(|it| !it.is_empty() && message.len() > SMALL_BYTES);
        A::decode(message).map_err(|error| malformed(&error))
    }

    /// Calls a server-streaming method.
    pub(super) async fn stream<Q: Message, A: Message + Default>(
        &self,
        method: &Method<Q, A>,
        request: &Q,
    ) -> Result<Responses<A>, Problem> {
        self.start(method, request, false, None).await
    }

    /// Starts a watch that runs until the returned stream is dropped.
    pub(super) async fn watch(
        &self,
        create: WatchCreateRequest,
    ) -> Result<Responses<WatchResponse>, Problem> {
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        self.start(&WATCH, &request, true, None).await
    }

    async fn start<Q: Message, A>(
        &self,
        method: &Method<Q, A>,
        message: &Q,
        keep_open: bool,
        options: Option<Arc<RequestedOptions>>,
    ) -> Result<Responses<A>, Problem> {
        // This is a handler's only way to an RPC. The call carries the caller's credentials through
        // the dispatcher, so a route grants nothing that the RPC itself would refuse.
        if !self.calls.contains(&method.path) {
            let detail = format!("the route does not declare RPC {}", method.path);
            return Err(Problem::new(ErrorCode::Internal, detail));
        }
        let message = framed(message);
        let messages = if keep_open {
            let first = stream::iter([Ok::<_, Status>(Frame::data(message.clone()))]);
            Body::new(StreamBody::new(first.chain(stream::pending())))
        } else {
            Body::new(Full::new(message.clone()))
        };
        let mut request = local_call::build_request(LocalCall {
            path: PathAndQuery::from_static(method.path),
            headers: &self.headers,
            peer: self.peer,
            messages,
        });
        if self.has_called.swap(true, Ordering::Relaxed) {
            request.extensions_mut().insert(Continuation);
        }
        if let Some(options) = options {
            request.extensions_mut().insert(options);
        }
        request.extensions_mut().insert(JSON_COST);
        self.held.lock().take();
        let response = local_call::send(&self.dispatcher, request).await;
        let response = response.map_err(|error| {
            denial::of_call(
                error,
                &self.dispatcher,
                &self.headers,
                method.path,
                &message,
            )
        })?;
        let (head, body) = response.into_parts();
        Ok(Responses {
            metadata: head.headers,
            messages: MessageReader::new(body),
            kind: PhantomData,
        })
    }
}

fn malformed(error: &prost::DecodeError) -> Problem {
    let detail = format!("cannot decode the RPC response: {error}");
    Problem::new(ErrorCode::Internal, detail)
}

/// The decoded responses of a call.
pub(super) struct Responses<A> {
    pub(super) metadata: HeaderMap,
    messages: MessageReader,
    kind: PhantomData<fn() -> A>,
}

impl<A: Message + Default> Responses<A> {
    /// Returns the next response, or `None` if the call ended successfully.
    pub(super) async fn next(&mut self) -> Result<Option<A>, Problem> {
        let Some(message) = self.messages.next().await? else {
            return Ok(None);
        };
        A::decode(message)
            .map(Some)
            .map_err(|error| malformed(&error))
    }
}
