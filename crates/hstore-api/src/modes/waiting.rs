//! The responses of a node that is still waiting for its cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use hstore_doctor::Takeover;
use hstore_proto::hstore::v1::ProbeResponse;
use hstore_tls::{Access, Caller, Port, Security};
use http_body_util::{BodyExt as _, Limited};
use hyper::{Request, Response, Uri, Version};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use super::forward::{Forwarder, Forwarding};
use crate::errors::{not_serving_yet, tls_required};
use crate::framing;
use crate::framing::{framed, is_grpc};
use crate::memory::Account;
use crate::methods::AccessLevel;
use crate::pipeline::admit::check_revocation_list;
use crate::pipeline::audit::AuditLog;
use crate::request_body::RequestBody;
use crate::services::availability::NO_REVOCATION_LIST;
use crate::services::lifecycle::{Lifecycle, probe_metadata};
use crate::web::problem::{HttpResult, Problem};
use crate::web::response::ok_response;
use crate::web::{HostGuard, PendingResponse, metrics, with_default_headers};

pub(super) const PROBE: &str = "/hstore.v1.Discovery/Probe";

/// The header in which an etcd member identifies itself to the other members of its cluster.
const ETCD_PEER_URLS: &str = "x-peerurls";

/// The limits for reading a probe request, which has no fields.
const PROBE_BYTES_MAX: usize = 1024;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

const WAITING: &str = "this node is waiting for the expected members of its cluster";
const NO_CLUSTER: &str = "the request needs a running hstore cluster";

/// The request handler of a listener, or of one of its connections.
#[derive(Clone)]
pub(crate) struct WaitingPort {
    identity: watch::Receiver<ProbeResponse>,
    pub(crate) lifecycle: Option<Arc<dyn Lifecycle>>,
    pub(crate) forwarder: Option<Arc<Forwarder>>,
    pub(crate) hosts: Arc<HostGuard>,
    pub(crate) audit_log: Arc<AuditLog>,
    security: Security,
    pub(super) is_for_clients: bool,
    pub(super) shutdown: CancellationToken,
    pub(crate) caller: Caller,
    pub(crate) forwarding: Option<Arc<Forwarding>>,
}

impl WaitingPort {
    pub(crate) fn new(identity: watch::Receiver<ProbeResponse>, security: Security) -> WaitingPort {
        WaitingPort {
            identity,
            lifecycle: None,
            forwarder: None,
            hosts: Arc::new(HostGuard::new("", &[])),
            audit_log: Arc::default(),
            security,
            is_for_clients: false,
            shutdown: CancellationToken::new(),
            caller: Caller::default(),
            forwarding: None,
        }
    }

    pub(crate) fn for_listener(
        &self,
        is_for_clients: bool,
        shutdown: CancellationToken,
    ) -> WaitingPort {
        WaitingPort {
            is_for_clients,
            shutdown,
            ..self.clone()
        }
    }

    pub(crate) fn for_connection(&self, remote: SocketAddr, caller: Caller) -> WaitingPort {
        let is_client = matches!(caller.access, Access::Open | Access::User(_));
        let mut port = WaitingPort {
            caller,
            ..self.clone()
        };
        if let Some(forwarder) = self.forwarder.clone().filter(|_| is_client) {
            port.forwarding = Some(Arc::new(Forwarding::new(forwarder, port.clone(), remote)));
        }
        port
    }

    pub(crate) fn account(&self) -> Option<&Arc<Account>> {
        self.forwarding
            .as_ref()
            .map(|forwarding| &forwarding.account)
    }

    /// Answers `Discovery.Probe`, liveness checks and metrics, and forwards or rejects the rest.
    pub(crate) fn handle(&self, request: Request<RequestBody>) -> PendingResponse {
        let is_rpc = request.version() == Version::HTTP_2 && is_grpc(request.headers());
        if self.caller.access == Access::Peer
            && let Some(lifecycle) = &self.lifecycle
            && let Some(urls) = request.headers().get(ETCD_PEER_URLS)
        {
            lifecycle.etcd_request(urls.to_str().unwrap_or_default());
        }
        let is_plaintext = matches!(self.caller.access, Access::Plaintext);
        let path = request.uri().path();
        let forwarding = self
            .forwarding
            .clone()
            .filter(|it| it.handles(path, is_rpc));
        let response = match (is_rpc, forwarding) {
            (true, _) if is_plaintext => tls_required().into_http(),
            (false, _) if is_plaintext => Problem::tls_required().response(),
            (true, _) if path == PROBE => {
                return PendingResponse::Http(self.clone().probe(request).boxed());
            }
            (false, _) if is_liveness_probe(request.uri()) => alive(path),
            (false, _) if path == "/metrics" => {
                self.metrics(&request).unwrap_or_else(Problem::response)
            }
            (_, forwarding) => match (self.check_revocation(path), forwarding) {
                (Ok(()), Some(forwarding)) => {
                    return PendingResponse::Http(forwarding.handle(request, is_rpc).boxed());
                }
                (Ok(()), None) => error_response(self.unavailable(path), is_rpc),
                (Err(error), _) => error_response(error, is_rpc),
            },
        };
        PendingResponse::Http(std::future::ready(with_default_headers(response)).boxed())
    }

    /// Returns an error after which clients try another member.
    pub(super) fn refusal(&self, path: &str, reason: &str) -> Status {
        not_serving_yet(path, reason, self.takeover())
    }

    fn unavailable(&self, path: &str) -> Status {
        let takeover = self.takeover();
        let reason = if takeover.is_some() {
            NO_CLUSTER
        } else {
            WAITING
        };
        not_serving_yet(path, reason, takeover)
    }

    fn takeover(&self) -> Option<Takeover> {
        self.lifecycle.as_ref()?.takeover()
    }

    /// Fails like a running node if the revocation list is unusable. etcd cannot check the caller's
    /// certificate, because it sees only this node's.
    fn check_revocation(&self, path: &str) -> Result<(), Status> {
        if ["/health", "/readyz"].contains(&path)
            && self.security.revocation_error(Port::Client).is_some()
        {
            return Err(self.refusal(path, NO_REVOCATION_LIST));
        }
        check_revocation_list(&self.caller, AccessLevel::User)
    }

    fn metrics(&self, request: &Request<RequestBody>) -> HttpResult {
        let is_node = matches!(self.caller.access, Access::Peer | Access::Enrolling { .. });
        let Some(takeover) = self.takeover().filter(|_| !is_node) else {
            return Err(self.unavailable(request.uri().path()).into());
        };
        if self.is_for_clients {
            self.hosts.check_host(request)?;
        }
        Ok(metrics::without_node(&self.security, takeover))
    }

    async fn probe(self, request: Request<RequestBody>) -> Response<Body> {
        let (head, body) = request.into_parts();
        // Responding before the request has ended would reset the stream.
        drop(timeout(PROBE_TIMEOUT, Limited::new(body, PROBE_BYTES_MAX).collect()).await);
        let mut response = framing::ok_response(std::iter::once(framed(&*self.identity.borrow())));
        if let Some(lifecycle) = &self.lifecycle {
            let reply = probe_metadata(
                &**lifecycle,
                &self.caller,
                &MetadataMap::from_headers(head.headers),
            );
            response.headers_mut().extend(reply.into_headers());
        }
        response
    }
}

pub(super) fn error_response(error: Status, is_rpc: bool) -> Response<Body> {
    if is_rpc {
        error.into_http()
    } else {
        Problem::from(error).response()
    }
}

pub(super) fn is_liveness_probe(uri: &Uri) -> bool {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    match uri.path() {
        // This is the liveness probe of kubeadm before 1.31.
        "/health" => parameters.any(|it| it == "serializable=true"),
        path => matches!(path, "/livez" | "/livez/serializable_read"),
    }
}

/// Returns the response to a liveness probe that succeeds.
pub(super) fn alive(path: &str) -> Response<Body> {
    match path {
        "/health" => ok_response("application/json", r#"{"health":"true","reason":""}"#),
        _ => ok_response("text/plain; charset=utf-8", "ok\n"),
    }
}
