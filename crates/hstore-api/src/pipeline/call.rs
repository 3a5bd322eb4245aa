//! Parses RPC metadata: the deadline, principal, request ID and `hasleader` flag.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use hstore_core::auth::Principal;
use hstore_core::command::RequestId;
use hstore_core::error::ErrorCode;
use hstore_node::Node;
use hstore_proto::{metadata, status};
use hstore_tls::{Caller, Port};
use tokio::time::{Instant, timeout};
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderMap, HeaderName};
use tonic::{Request, Response, Status};

use super::audit::reads::{PendingRead, Read, ReadKeys};
use super::audit::{Auditor, CallAuditor};
use super::idempotency::RequestedOptions;
use super::identify::identity::{TokenError, identify};
use super::identify::sign_out::SignOuts;
use super::meter::Client;
use crate::deadline::{TIMEOUT_DEFAULT, deadlines};
use crate::memory::Account;
use crate::methods::{Audit, Method};

// Statics avoid parsing the header names for every RPC.
static HAS_LEADER: HeaderName = HeaderName::from_static(metadata::HAS_LEADER);
static REQUEST: HeaderName = HeaderName::from_static(metadata::REQUEST);

/// Long enough for an election that needs a second round, with default settings.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// A service's response, before tonic's own errors are given an error code.
pub(crate) type ServiceFuture = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

/// The result of a gRPC handler.
pub(crate) type RpcResult<T> = Result<Response<T>, Status>;

/// The parsed metadata of an RPC.
#[derive(Clone, Debug)]
pub(crate) struct CallContext {
    pub(crate) deadline: Instant,
    pub(crate) principal: Principal,
    /// The client-supplied ID that deduplicates retries.
    pub(crate) request_id: Option<RequestId>,
    /// Set only for a REST write that has options.
    pub(crate) options: Option<Arc<RequestedOptions>>,
    /// The deadline set by the client, if any. Without one, a blocking RPC such as Lock waits until
    /// the client cancels it.
    pub(crate) client_deadline: Option<Instant>,
    /// Whether to fail instead of waiting when there is no leader.
    pub(crate) needs_leader: bool,
    /// Set if the audit log may record the reads or writes of this call.
    pub(crate) auditor: Option<CallAuditor>,
}

impl CallContext {
    /// Parses the metadata of a request that has the default timeout.
    pub(crate) fn new<T>(request: &Request<T>, node: &Node) -> Result<CallContext, Status> {
        CallContext::with_timeout(request, node, TIMEOUT_DEFAULT)
    }

    /// Parses the metadata of a request. `timeout` applies if the client specified none.
    pub(crate) fn with_timeout<T>(
        request: &Request<T>,
        node: &Node,
        timeout: Duration,
    ) -> Result<CallContext, Status> {
        let connection = connection(request)?;
        let mut call = CallContext::parse(
            &connection.caller,
            request.metadata().as_ref(),
            node,
            timeout,
        )?;
        call.options = request.extensions().get().cloned();
        let method = *attached::<_, &Method>(request)?;
        if method.audit == Audit::Ranges {
            // The fast path is spared this, because it takes no request with a key range.
            call.auditor = Some(connection.auditor.follow(method, &call.principal));
            return Ok(call);
        }
        Ok(call.audited_by(&connection.auditor, method))
    }

    pub(crate) fn audited_by(
        mut self,
        auditor: &Arc<Auditor>,
        method: &'static Method,
    ) -> CallContext {
        self.auditor = auditor.for_call(method, &self.principal);
        self
    }

    /// Parses the metadata of a method that needs no credentials, and ignores any.
    pub(crate) fn anonymous<T>(request: &Request<T>) -> Result<CallContext, Status> {
        let headers = request.metadata().as_ref();
        CallContext::for_principal(Principal::Anonymous, headers, TIMEOUT_DEFAULT)
    }

    /// Returns the context of work that the node does on its own.
    pub(crate) fn internal() -> CallContext {
        CallContext::for_principal(Principal::Node, &HeaderMap::new(), TIMEOUT_DEFAULT)
            .expect("only a header can be invalid")
    }

    /// Makes the audit log record a read, however it ends.
    pub(crate) fn begin_read(&self, keys: impl FnOnce() -> ReadKeys) -> PendingRead {
        PendingRead::begin(self.auditor.as_ref(), keys)
    }

    /// Passes the values in a message of a stream to the audit log.
    pub(crate) fn audit<'a>(&self, reads: impl IntoIterator<Item = Read<'a>>) {
        if let Some(auditor) = &self.auditor {
            auditor.read(reads);
        }
    }

    /// Like `with_timeout`, but takes the parts of a request.
    pub(crate) fn parse(
        caller: &Caller,
        headers: &HeaderMap,
        node: &Node,
        timeout: Duration,
    ) -> Result<CallContext, Status> {
        // The dispatcher has accepted the credentials, but they may have been revoked since.
        let principal = identify(caller, headers, node.cluster_id(), &node.auth());
        CallContext::for_principal(principal.map_err(TokenError::status)?, headers, timeout)
    }

    fn for_principal(
        principal: Principal,
        headers: &HeaderMap,
        timeout: Duration,
    ) -> Result<CallContext, Status> {
        let request_id = header_str(headers, &REQUEST)
            .map(metadata::decode_request_id)
            .transpose()
            .map_err(|error| status::failure(ErrorCode::InvalidArgument, error))?;
        let (deadline, client_deadline) = deadlines(headers, timeout);
        Ok(CallContext {
            deadline,
            client_deadline,
            principal,
            request_id,
            options: None,
            needs_leader: needs_leader(headers),
            auditor: None,
        })
    }
}

/// The connection and metadata of a call, retained to authenticate its caller again later.
pub(crate) struct Credentials {
    pub(crate) caller: Caller,
    pub(crate) headers: HeaderMap,
}

impl Credentials {
    pub(crate) fn new<T>(request: &Request<T>) -> Result<Credentials, Status> {
        Ok(Credentials {
            caller: connection(request)?.caller.clone(),
            headers: request.metadata().as_ref().clone(),
        })
    }

    pub(crate) fn identify(&self, node: &Node) -> Result<Principal, TokenError> {
        identify(&self.caller, &self.headers, node.cluster_id(), &node.auth())
    }
}

/// What the calls of one connection share.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) port: Port,
    pub(crate) caller: Caller,
    pub(crate) account: Arc<Account>,
    pub(crate) auditor: Arc<Auditor>,
    pub(crate) client: Arc<Client>,
    /// Shared by all connections of the node.
    pub(crate) sign_outs: Arc<SignOuts>,
}

/// Returns the connection that the dispatcher attached to `request`.
pub(crate) fn connection<T>(request: &Request<T>) -> Result<&Arc<Connection>, Status> {
    attached(request)
}

pub(super) fn attached<T, E: Send + Sync + 'static>(request: &Request<T>) -> Result<&E, Status> {
    let found = request.extensions().get();
    found.ok_or_else(|| status::failure(ErrorCode::Internal, "the request has no caller"))
}

/// Builds the request of a plaintext caller, for calling a service without the dispatcher.
#[cfg(test)]
pub(crate) fn direct<T>(node: &Node, message: T) -> Request<T> {
    let connection = Connection {
        port: Port::Client,
        caller: Caller::default(),
        account: Arc::new(crate::memory::Pools::new(None, 0).account()),
        auditor: Auditor::new(Arc::default(), node.clone(), Caller::default(), None),
        client: Client::new(node.clone()),
        sign_outs: Arc::default(),
    };
    let mut request = Request::new(message);
    request.extensions_mut().insert(Arc::new(connection));
    request.extensions_mut().insert(node.response_permit());
    request
        .extensions_mut()
        .insert(Method::find("/etcdserverpb.KV/Txn").unwrap());
    request
}

/// Rejects a request with `hasleader` metadata while the node has no leader.
pub(crate) fn check_leader(headers: &HeaderMap, node: &Node) -> Result<(), Status> {
    if needs_leader(headers) && node.leader_state().borrow().leader.is_none() {
        return Err(status::failure(ErrorCode::NoQuorum, "no leader is known"));
    }
    Ok(())
}

/// Like [`check_leader`], but first lets an election finish. The watchers of a killed leader
/// reconnect just as the other nodes elect a new one, and etcd's client never retries a rejected
/// watch.
pub(crate) async fn await_leader(headers: &HeaderMap, node: &Node) -> Result<(), Status> {
    if needs_leader(headers) {
        let mut state = node.leader_state();
        let elected = state.wait_for(|state| state.leader.is_some());
        drop(timeout(ELECTION_WAIT, elected).await);
    }
    check_leader(headers, node)
}

pub(crate) fn needs_leader(headers: &HeaderMap) -> bool {
    header_str(headers, &HAS_LEADER) == Some("true")
}

/// Returns a future that resolves to the error that ends a stream, once this learner has fallen
/// behind. If the client set `hasleader`, it also does so without a leader, as in etcd.
pub(crate) fn leader_lost(node: &Node, call: &CallContext) -> BoxFuture<'static, Status> {
    let node = node.clone();
    let needs_leader = call.needs_leader;
    let lost = async move {
        tokio::select! {
            // The client that asked for this error gets it.
            biased;
            () = node.leader_lost(), if needs_leader => {
                status::failure(ErrorCode::NoQuorum, "no leader for three election timeouts")
            }
            error = node.fell_behind() => crate::errors::node_error(error),
        }
    };
    lost.boxed()
}

fn header_str<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Merges `items` with `end`. The result ends when `items` does, or after the first error from
/// either stream.
pub(crate) fn until_error<T: Send + 'static>(
    items: impl Stream<Item = Result<T, Status>> + Send + 'static,
    end: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> impl Stream<Item = Result<T, Status>> + Send + 'static {
    let items = items.map(Some).chain(stream::once(async { None }));
    let merged = stream::select(items, end.map(Some));
    merged
        .take_while(|item| std::future::ready(item.is_some()))
        .filter_map(std::future::ready)
        .scan(false, |failed, item| {
            let next = if *failed { None } else { Some(item) };
            *failed = next.as_ref().is_some_and(Result::is_err);
            std::future::ready(next)
        })
}
