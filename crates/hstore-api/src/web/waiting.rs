//! The responses of a node that is still waiting for its cluster.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use hstore_core::error::ErrorCode;
use hstore_proto::hstore::v1::ProbeResponse;
use hstore_tls::{Access, Caller};
use http_body_util::{BodyExt as _, Limited};
use hyper::{Request, Response, Uri, Version};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use super::forward::{Forwarder, Forwarding};
use super::problem::Problem;
use super::response::ok_response;
use super::{PendingResponse, with_default_headers};
use crate::errors::{not_serving_yet, tls_required};
use crate::grpc::framing::{self, framed, is_grpc};
use crate::grpc::{Lifecycle, formation_reply};
use crate::memory::Account;
use crate::request_body::RequestBody;

pub(super) const PROBE: &str = "/hstore.v1.Discovery/Probe";

/// The header in which an etcd member identifies itself to the other members of its cluster.
const ETCD_PEER_URLS: &str = "x-peerurls";

/// The limits for reading a probe request, which has no fields.
const PROBE_BYTES_MAX: usize = 1024;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

const WAITING: &str = "this node is waiting for the expected members of its cluster";

/// The request handler of a listener, or of one of its connections.
#[derive(Clone)]
pub(crate) struct WaitingPort {
    identity: watch::Receiver<ProbeResponse>,
    pub(crate) lifecycle: Option<Arc<dyn Lifecycle>>,
    pub(crate) forwarder: Option<Arc<Forwarder>>,
    is_for_clients: bool,
    shutdown: CancellationToken,
    caller: Caller,
    forwarding: Option<Arc<Forwarding>>,
}

impl WaitingPort {
    pub(crate) fn new(identity: watch::Receiver<ProbeResponse>) -> WaitingPort {
        WaitingPort {
            identity,
            lifecycle: None,
            forwarder: None,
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

    pub(crate) fn for_connection(&self, caller: Caller) -> WaitingPort {
        let is_client = matches!(caller.access, Access::Open | Access::User(_));
        let forwarding = self
            .forwarder
            .clone()
            .filter(|_| is_client)
            .map(|forwarder| {
                Arc::new(Forwarding::new(
                    forwarder,
                    &caller,
                    self.is_for_clients,
                    self.shutdown.clone(),
                ))
            });
        WaitingPort {
            caller,
            forwarding,
            ..self.clone()
        }
    }

    pub(crate) fn account(&self) -> Option<&Arc<Account>> {
        self.forwarding
            .as_ref()
            .map(|forwarding| &forwarding.account)
    }

    /// Answers `Discovery.Probe` and liveness checks, and forwards or rejects everything else.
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
            (_, Some(forwarding)) => {
                return PendingResponse::Http(forwarding.handle(request, is_rpc).boxed());
            }
            (true, None) => not_serving_yet(path, WAITING).into_http(),
            (false, None) => Problem::new(ErrorCode::NoQuorum, WAITING).response(),
        };
        PendingResponse::Http(std::future::ready(with_default_headers(response)).boxed())
    }

    async fn probe(self, request: Request<RequestBody>) -> Response<Body> {
        let (head, body) = request.into_parts();
        // Responding before the request has ended would reset the stream.
        drop(timeout(PROBE_TIMEOUT, Limited::new(body, PROBE_BYTES_MAX).collect()).await);
        let mut response = framing::ok_response(std::iter::once(framed(&*self.identity.borrow())));
        if let Some(lifecycle) = &self.lifecycle {
            let reply = formation_reply(
                &**lifecycle,
                &self.caller,
                &MetadataMap::from_headers(head.headers),
            );
            response.headers_mut().extend(reply.into_headers());
        }
        response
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
