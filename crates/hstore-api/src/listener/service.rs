//! The request handler of a connection, which depends on whether the node has started.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use hstore_http2::RequestHead;
use hstore_tls::{Caller, Port};
use hyper::Request;

use crate::memory::Account;
use crate::request_body::RequestBody;
use crate::web::waiting::WaitingPort;
use crate::web::{ClientPort, FastCall, PendingResponse};

#[derive(Clone)]
pub(super) enum Service {
    /// All routes and methods that the port and the caller allow.
    Node(ClientPort),
    /// Only metrics and health checks.
    Metrics(ClientPort),
    /// The node has no cluster yet.
    Waiting(WaitingPort),
}

impl Service {
    pub(super) fn for_connection(&self, port: Port, remote: SocketAddr, caller: Caller) -> Service {
        match self {
            Service::Node(all) => Service::Node(all.for_connection(port, remote, caller)),
            Service::Metrics(all) => Service::Metrics(all.for_connection(port, remote, caller)),
            Service::Waiting(all) => Service::Waiting(all.for_connection(caller)),
        }
    }

    /// Returns the connection's access to the memory budget. A waiting node has one only to forward.
    pub(super) fn account(&self) -> Option<&Arc<Account>> {
        match self {
            Service::Node(port) | Service::Metrics(port) => Some(port.account()),
            Service::Waiting(port) => port.account(),
        }
    }

    /// Returns the configured limit on concurrent streams.
    pub(super) fn streams_max(&self) -> Option<u32> {
        match self {
            Service::Node(port) => port.streams_max(),
            Service::Metrics(_) | Service::Waiting(..) => None,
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
            Service::Waiting(port) => port.handle(request),
        }
    }
}
