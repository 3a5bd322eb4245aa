//! Forwards clients to etcd, on a member that has been replaced before the majority (ADR 0027).
//!
//! Invariants:
//! - etcd never executes a request as the user in this node's certificate.
//! - A request is sent at most once. If its response is lost, its outcome is unknown.
//! - etcd's client does not retry a refused write, so the member appears to be down to a gRPC
//!   client that it is known not to serve.

mod events;
mod member_status;
mod members;
mod refusals;
mod upstream;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures::{FutureExt as _, stream};
use hstore_client::Address;
use hstore_core::auth::Auth;
use hstore_core::error::ErrorCode;
use hstore_proto::{metadata, status};
use hstore_tls::{Access, Security};
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::header::{CONNECTION, CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING, UPGRADE};
use hyper::{HeaderMap, Request, Response, Uri};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;

pub use self::events::watch_etcd;
use self::members::{Link, Members};
pub use self::refusals::FutureRefusals;
use self::upstream::{RESPONSE_BYTES_MAX, Windows};
use super::waiting::{WaitingPort, error_response};
use crate::memory::{Account, Charge, Pools, Purpose, STREAM_BYTES, header_bytes};
use crate::methods::{Audit, Cost, Method, Shape};
use crate::pipeline::audit::ForwardedCall;
use crate::pipeline::identify::identity::{has_token, token_header};
use crate::pipeline::stream_guard::error_trailers;
use crate::request_body::RequestBody;
use crate::web::gateway;

/// etcd ignores the client certificate of a call with this header, which its own gateway sets.
const WITHOUT_CERTIFICATE: &str = "grpcgateway-accept";

const NO_IDENTITY: &str = "this member forwards to etcd, and cannot pass on the identity in a \
    client certificate. Use another member until a majority runs hstore";

const NO_MEMORY: &str = "forwarded requests exceed this member's memory budget";

/// The etcd members to which a waiting node forwards its clients.
#[derive(Debug)]
pub struct Forwarder {
    members: Arc<Members>,
    monitor: OnceLock<AbortOnDropHandle<()>>,
    member_id: Option<u64>,
    /// Whether etcd is known to have authentication enabled.
    has_users: AtomicBool,
    /// etcd's users when this member stopped.
    users: Option<Arc<Auth>>,
    refusals: FutureRefusals,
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
            members: Arc::new(Members::new(urls, security)),
            monitor: OnceLock::new(),
            member_id: None,
            has_users: has_users.into(),
            users: None,
            refusals: FutureRefusals::default(),
            pools: Pools::new(memory_bytes, 0),
            memory_bytes,
        }
    }

    /// Sets the ID that this member has in etcd's cluster, which its Status then reports.
    #[must_use]
    pub fn with_member_id(mut self, member_id: u64) -> Forwarder {
        self.member_id = Some(member_id);
        self
    }

    /// Sets etcd's users, and the counts of their requests that hstore will refuse.
    #[must_use]
    pub fn with_users(mut self, users: Arc<Auth>, refusals: FutureRefusals) -> Forwarder {
        self.users = Some(users);
        self.refusals = refusals;
        self
    }

    /// Starts to check etcd's members, unless it has already.
    pub(crate) fn start(&self) {
        let spawn = || AbortOnDropHandle::new(tokio::spawn(Arc::clone(&self.members).monitor()));
        self.monitor.get_or_init(spawn);
    }
}

/// Forwards the requests of one client connection.
pub(crate) struct Forwarding {
    forwarder: Arc<Forwarder>,
    port: WaitingPort,
    remote: SocketAddr,
    /// Whether the client has a certificate.
    has_certificate: bool,
    pub(crate) account: Arc<Account>,
    /// The link that the client's gRPC calls share.
    link: Mutex<Option<Link>>,
    /// Closes the connection after its requests in flight.
    pub(crate) close: CancellationToken,
}

/// A forwarded request, until its response has ended.
struct Call {
    client: Arc<Forwarding>,
    link: Link,
    uri: Uri,
    is_rpc: bool,
    audit: ForwardedCall,
    /// Those of the request, and of its large window.
    _charges: (Charge, Option<Charge>),
}

impl Forwarding {
    pub(crate) fn new(
        forwarder: Arc<Forwarder>,
        port: WaitingPort,
        remote: SocketAddr,
    ) -> Forwarding {
        let account = Arc::new(forwarder.pools.account());
        // Only etcd can tell which callers are authorized.
        account.trust();
        Forwarding {
            forwarder,
            close: port.shutdown.child_token(),
            has_certificate: matches!(port.caller.access, Access::User(_)),
            port,
            remote,
            account,
            link: Mutex::default(),
        }
    }

    /// Returns whether this client's calls are expected to fail.
    pub(crate) fn cannot_serve(&self) -> bool {
        let Forwarder {
            members,
            has_users,
            users,
            ..
        } = &*self.forwarder;
        let is_user = matches!((&self.port.caller.access, users), (Access::User(name), Some(users)) if users.user(name).is_some());
        self.port.is_for_clients
            && (is_user && has_users.load(Ordering::Relaxed) || members.are_unreachable())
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
        self.port.is_for_clients && is_api
            || !is_rpc && ["/health", "/readyz", "/version"].contains(&path)
    }

    pub(crate) async fn handle(
        self: Arc<Self>,
        request: Request<RequestBody>,
        is_rpc: bool,
    ) -> Response<Body> {
        let result = Arc::clone(&self).forward(request, is_rpc).await;
        if result.is_err() && self.cannot_serve() {
            self.close.cancel();
        }
        result.unwrap_or_else(|error| error_response(error, is_rpc))
    }

    async fn forward(
        self: Arc<Self>,
        mut request: Request<RequestBody>,
        is_rpc: bool,
    ) -> Result<Response<Body>, Status> {
        let uri = request.uri().clone();
        let refused = |reason| self.port.refusal(uri.path(), reason);
        self.check(&request, is_rpc).map_err(refused)?;
        let bytes = STREAM_BYTES + header_bytes(request.headers());
        let charge = Charge::new(self.account.budget(Purpose::Stream), bytes)
            .map_err(|_| refused(NO_MEMORY))?;
        let method = gateway::method_of(uri.path()).unwrap_or(uri.path());
        let window = || {
            Charge::new(
                self.account.budget(Purpose::Call),
                Windows::LARGE.stream_bytes as usize,
            )
        };
        let window = Method::find(method)
            .is_some_and(|it| it.cost == Cost::Read || it.shape == Shape::Download)
            .then(window)
            .and_then(Result::ok);
        let connecting = self.connect(is_rpc, window.is_some());
        let link = self.port.shutdown.run_until_cancelled(connecting).await;
        let mut call = Call {
            client: Arc::clone(&self),
            link: link
                .unwrap_or(Err("this member has stopped forwarding"))
                .map_err(refused)?,
            uri: uri.clone(),
            is_rpc,
            audit: ForwardedCall::begin(
                &self.port.audit_log,
                &self.port.caller,
                self.remote,
                method,
            ),
            _charges: (charge, window),
        };
        request
            .headers_mut()
            .insert(WITHOUT_CERTIFICATE, HeaderValue::from_static("*/*"));
        let token = token_header(request.headers()).cloned();
        let response = call
            .wait(call.link.sender.send(request.map(Body::new)))
            .await?;
        let (mut head, mut body) = response.map(Body::new).into_parts();
        call.audit.observe(head.status, &head.headers);
        if let Some(reason) = self.reason_to_retry(&head.headers) {
            return Err(refused(reason));
        }
        call.count_if_refused_later(method, token, &head).await;
        for name in [CONNECTION, TRANSFER_ENCODING] {
            head.headers.remove(name);
        }
        if http_body::Body::is_end_stream(&body) {
            return Ok(Response::from_parts(head, body));
        }
        if let Some(member_id) = self
            .forwarder
            .member_id
            .filter(|_| method == member_status::METHOD)
        {
            head.headers.remove(CONTENT_LENGTH);
            body = call.rewrite_status(body, member_id).await?;
        }
        Ok(Response::from_parts(head, call.relay(body)))
    }

    /// Returns the link for one request. `is_large` means that a large window has been charged.
    async fn connect(&self, is_rpc: bool, is_large: bool) -> Result<Link, &'static str> {
        let members = &self.forwarder.members;
        if !is_rpc {
            let windows = if is_large {
                Windows::LARGE
            } else {
                Windows::SMALL
            };
            return members.connect(false, windows, &self.account).await;
        }
        let mut shared = self.link.lock().await;
        let usable = shared
            .take()
            .filter(|it| it.sender.is_open() && !it.left.is_cancelled());
        let mut link = match usable {
            Some(link) => link,
            None => members.connect(true, Windows::SMALL, &self.account).await?,
        };
        *shared = Some(link.clone());
        if is_large {
            members.widen(&mut link);
        }
        Ok(link)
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
        let headers = request.headers();
        let path = request.uri().path();
        // With users and client certificates, etcd's gateway refuses any that has a common name.
        let needs_certificate = if is_rpc {
            !has_token(headers) && Method::find(path).is_none_or(|it| it.audit != Audit::Login)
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
}

impl Call {
    /// Waits for etcd, unless this node stops forwarding or leaves the member.
    async fn wait<T, E>(&self, step: impl Future<Output = Result<T, E>>) -> Result<T, Status> {
        let step = self.link.left.run_until_cancelled(step);
        let result = self.client.port.shutdown.run_until_cancelled(step).await;
        let detail = "the connection to the etcd member was closed";
        let interrupted = || status::failure(ErrorCode::OutcomeUnknown, detail);
        result
            .flatten()
            .and_then(Result::ok)
            .ok_or_else(interrupted)
    }

    async fn count_if_refused_later(
        &self,
        path: &str,
        token: Option<HeaderValue>,
        response: &hyper::http::response::Parts,
    ) {
        let Forwarder {
            members,
            has_users,
            refusals,
            ..
        } = &*self.client.forwarder;
        if let Some(method) = Method::find(path)
            && has_users.load(Ordering::Relaxed)
            && response.status.is_success()
            && !response.headers.contains_key(Status::GRPC_STATUS)
        {
            let etcd = if self.is_rpc {
                Some(self.link.sender.clone())
            } else {
                members.shared(&self.link)
            };
            Box::pin(refusals.observe(method, token, self.client.remote.ip(), etcd)).await;
        }
    }

    async fn rewrite_status(&self, body: Body, member_id: u64) -> Result<Body, Status> {
        let body = self
            .wait(Limited::new(body, RESPONSE_BYTES_MAX).collect().boxed())
            .await?;
        let trailers = body.trailers().cloned();
        let data = body.to_bytes();
        let data = member_status::with_member_id(&data, member_id, self.is_rpc).unwrap_or(data);
        let frames = [Frame::data(data)]
            .into_iter()
            .chain(trailers.map(Frame::trailers));
        Ok(Body::new(StreamBody::new(stream::iter(
            frames.map(Ok::<_, Status>),
        ))))
    }

    /// Passes on a response body. An interrupted call ends with a status after which watches resume.
    fn relay(self, body: Body) -> Body {
        let frames = stream::unfold(Some((self, body)), |state| async move {
            let (mut call, mut body) = state?;
            let frame = call
                .wait(async { body.frame().await.transpose() })
                .await
                .transpose()?;
            if let Ok(Some(trailers)) = frame.as_ref().map(Frame::trailers_ref) {
                call.audit.observe_status(trailers);
            }
            let error = match frame {
                Ok(frame) => match frame
                    .trailers_ref()
                    .and_then(|it| call.client.reason_to_retry(it))
                {
                    Some(reason) => call.client.port.refusal(call.uri.path(), reason),
                    None => return Some((Ok(frame), Some((call, body)))),
                },
                Err(error) => error,
            };
            let last = if call.is_rpc {
                Ok(Frame::trailers(error_trailers(&error)))
            } else {
                Err(error)
            };
            Some((last, None))
        });
        Body::new(StreamBody::new(frames))
    }
}
