//! The request handler of a connection, which depends on whether the node has started.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use hstore_http2::RequestHead;
use hstore_proto::hstore::v1::ProbeResponse;
use hstore_tls::{Caller, Port};
use hyper::Request;
use tokio::sync::watch;

use crate::memory::Account;
use crate::request_body::RequestBody;
use crate::web::{ClientPort, FastCall, PendingResponse, waiting};

#[derive(Clone)]
pub(super) enum Service {
    /// All routes and methods that the port and the caller allow.
    Node(ClientPort),
    /// Only metrics and health checks.
    Metrics(ClientPort),
    /// The node has no cluster yet.
    Waiting(watch::Receiver<ProbeResponse>, Caller),
}

impl Service {
    pub(super) fn for_connection(&self, port: Port, remote: SocketAddr, caller: Caller) -> Service {
        match self {
            Service::Node(all) => Service::Node(all.for_connection(port, remote, caller)),
            Service::Metrics(all) => Service::Metrics(all.for_connection(port, remote, caller)),
            Service::Waiting(identity, _) => Service::Waiting(identity.clone(), caller),
        }
    }

    /// Returns the connection's access to the memory budget, which a waiting node does not have.
    pub(super) fn account(&self) -> Option<&Arc<Account>> {
        match self {
            Service::Node(port) | Service::Metrics(port) => Some(port.account()),
            Service::Waiting(..) => None,
        }
    }

    /// Returns a fast-path call if the request qualifies and its body has fully arrived.
    pub(super) fn fast_call(
        &self,
        head: &Arc<RequestHead>,
        body: Option<&Bytes>,
    ) -> Option<FastCall> {
        match self {
            Service::Node(port) => port.fast_call(head, body),
            Service::Metrics(_) | Service::Waiting(..) => None,
        }
    }

    pub(super) fn handle(&self, request: Request<RequestBody>) -> PendingResponse {
        match self {
            Service::Node(port) => port.handle(request),
            Service::Metrics(port) => port.handle_monitoring(request),
            Service::Waiting(identity, caller) => waiting::handle(identity, caller, request),
        }
    }
}
