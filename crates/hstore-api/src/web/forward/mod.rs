//! Forwards clients to etcd, on a member that has been replaced before the majority (ADR 0027).
//!
//! Invariants:
//! - etcd never executes a request as the user in this node's certificate.
//! - A request is sent at most once. If its response is lost, its outcome is unknown.
//! - Every refusal is one after which clients try another member.

mod upstream;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::stream;
use hstore_client::Address;
use hstore_core::error::ErrorCode;
use hstore_proto::{metadata, status};
use hstore_tls::{Access, Caller, Security};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue, TRANSFER_ENCODING, UPGRADE};
use hyper::{HeaderMap, Request, Response, Uri};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

use self::upstream::{Members, Upstream};
use super::problem::Problem;
use crate::auth::identity::has_token;
use crate::errors::not_serving_yet;
use crate::grpc::error_trailers;
use crate::memory::{Account, Charge, Pools, Purpose, STREAM_BYTES, header_bytes};
use crate::request_body::RequestBody;

/// etcd ignores the client certificate of a call with this header, which its own gateway sets.
const WITHOUT_CERTIFICATE: &str = "grpcgateway-accept";

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

const NO_IDENTITY: &str = "this member forwards to etcd, and cannot pass on the identity in a \
    client certificate. Use another member until a majority runs hstore";

const NO_MEMORY: &str = "forwarded requests exceed this member's memory budget";

/// The etcd members to which a waiting node forwards its clients.
#[derive(Debug)]
pub struct Forwarder {
    members: Members,
    /// Whether etcd is known to have authentication enabled.
    has_users: AtomicBool,
    pools: Pools,
    pub(crate) memory_bytes: Option<u64>,
}

impl Forwarder {
    /// Creates a forwarder to the client `urls` of etcd's other voters. `has_users` is whether
    /// authentication is enabled, and `memory_bytes` is the node's memory limit.
    pub fn new(
        urls: Vec<Address>,
        security: Security,
        has_users: bool,
        memory_bytes: Option<u64>,
    ) -> Forwarder {
        Forwarder {
            members: Members::new(urls, security),
            has_users: has_users.into(),
            pools: Pools::new(memory_bytes, 0),
            memory_bytes,
        }
    }
}

/// Forwards the requests of one client connection.
pub(crate) struct Forwarding {
    forwarder: Arc<Forwarder>,
    /// Whether the client has a certificate.
    has_certificate: bool,
    /// Whether the port serves the API, and not only health checks.
    is_for_clients: bool,
    pub(crate) account: Arc<Account>,
    upstream: Upstream,
    /// Ends the requests in flight, which etcd can no longer answer.
    shutdown: CancellationToken,
}

impl Forwarding {
    pub(crate) fn new(
        forwarder: Arc<Forwarder>,
        caller: &Caller,
        is_for_clients: bool,
        shutdown: CancellationToken,
    ) -> Forwarding {
        let account = Arc::new(forwarder.pools.account());
        // Only etcd can tell which callers are authorized.
        account.trust();
        Forwarding {
            forwarder,
            has_certificate: matches!(caller.access, Access::User(_)),
            is_for_clients,
            account,
            upstream: Upstream::default(),
            shutdown,
        }
    }

    /// Returns whether etcd answers `path`. Its v2 API would use this node's certificate.
    pub(crate) fn handles(&self, path: &str, is_rpc: bool) -> bool {
        let is_api = if is_rpc {
            [
                "/etcdserverpb.",
                "/v3electionpb.",
                "/v3lockpb.",
                "/grpc.health.",
            ]
            .iter()
            .any(|it| path.starts_with(it))
        } else {
            (path.starts_with("/v3/") || path.starts_with("/v3beta/")) && !path.contains(['.', '%'])
        };
        self.is_for_clients && is_api
            || !is_rpc && ["/health", "/readyz", "/version"].contains(&path)
    }

    pub(crate) async fn handle(
        self: Arc<Self>,
        request: Request<RequestBody>,
        is_rpc: bool,
    ) -> Response<Body> {
        match self.forward(request, is_rpc).await {
            Ok(response) => response,
            Err(error) if is_rpc => error.into_http(),
            Err(error) => Problem::from(error).response(),
        }
    }

    async fn forward(
        self: Arc<Self>,
        mut request: Request<RequestBody>,
        is_rpc: bool,
    ) -> Result<Response<Body>, Status> {
        let uri = request.uri().clone();
        let refused = |reason| not_serving_yet(uri.path(), reason);
        self.check(&request, is_rpc).map_err(refused)?;
        let bytes = STREAM_BYTES + header_bytes(request.headers());
        let charge = Charge::new(self.account.budget(Purpose::Stream), bytes)
            .map_err(|_| refused(NO_MEMORY))?;
        let connecting = self
            .upstream
            .sender(&self.forwarder.members, is_rpc, &self.account);
        let sender = self.shutdown.run_until_cancelled(connecting).await;
        let mut sender = sender
            .unwrap_or(Err("hstore is taking over from etcd"))
            .map_err(refused)?;
        request
            .headers_mut()
            .insert(WITHOUT_CERTIFICATE, HeaderValue::from_static("*/*"));
        let response = self
            .shutdown
            .run_until_cancelled(sender.send(request.map(Body::new)))
            .await;
        let (mut head, body) = response
            .and_then(Result::ok)
            .ok_or_else(interrupted)?
            .into_parts();
        if let Some(reason) = self.reason_to_retry(&head.headers) {
            return Err(refused(reason));
        }
        for name in [CONNECTION, TRANSFER_ENCODING] {
            head.headers.remove(name);
        }
        head.extensions.insert(Arc::new(charge));
        Ok(Response::from_parts(head, self.relay(body, uri, is_rpc)))
    }

    /// Recognizes the errors of etcd that only the takeover causes.
    fn reason_to_retry(&self, headers: &HeaderMap) -> Option<&'static str> {
        let error = Status::from_header_map(headers)?;
        if self.has_certificate && error.message() == status::text(ErrorCode::UserEmpty) {
            self.forwarder.has_users.store(true, Ordering::Relaxed);
            return Some(NO_IDENTITY);
        }
        let has_no_leader = error.message() == status::text(ErrorCode::NoQuorum);
        has_no_leader.then_some("this member forwards to etcd, which has no leader")
    }

    /// Returns the reason if a request cannot be forwarded faithfully.
    fn check(&self, request: &Request<RequestBody>, is_rpc: bool) -> Result<(), &'static str> {
        let (headers, path) = (request.headers(), request.uri().path());
        // With users and client certificates, etcd's gateway refuses any that has a common name.
        let needs_certificate = if is_rpc {
            !has_token(headers) && path != AUTHENTICATE
        } else {
            path.starts_with("/v3")
        };
        if needs_certificate
            && self.has_certificate
            && self.forwarder.has_users.load(Ordering::Relaxed)
        {
            return Err(NO_IDENTITY);
        }
        if headers.contains_key(metadata::REQUEST) {
            return Err(
                "this member forwards to etcd, which would apply a retry of this write twice. Use etcdctl until a majority runs hstore",
            );
        }
        if headers
            .get(UPGRADE)
            .is_some_and(|protocol| protocol != "h2c")
        {
            return Err("this member forwards to etcd, but not over WebSocket. Use another member");
        }
        Ok(())
    }

    /// Passes on a response body. An interrupted call ends with a status after which watches resume.
    fn relay(self: Arc<Self>, body: Incoming, uri: Uri, is_rpc: bool) -> Body {
        if http_body::Body::is_end_stream(&body) {
            return Body::empty();
        }
        let frames = stream::unfold(Some((self, body, uri)), move |state| async move {
            let (this, mut body, uri) = state?;
            let error = match this.shutdown.run_until_cancelled(body.frame()).await {
                Some(None) => return None,
                Some(Some(Ok(frame))) => {
                    match frame.trailers_ref().and_then(|it| this.reason_to_retry(it)) {
                        Some(reason) => not_serving_yet(uri.path(), reason),
                        None => return Some((Ok(frame), Some((this, body, uri)))),
                    }
                }
                Some(Some(Err(_))) | None => interrupted(),
            };
            Some((
                if is_rpc {
                    Ok(Frame::trailers(error_trailers(&error)))
                } else {
                    Err(error)
                },
                None,
            ))
        });
        Body::new(StreamBody::new(frames))
    }
}

fn interrupted() -> Status {
    status::failure(
        ErrorCode::OutcomeUnknown,
        "the connection to the etcd member was closed",
    )
}
