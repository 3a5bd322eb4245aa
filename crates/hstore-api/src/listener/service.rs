//! The request handler of a connection, which depends on whether the node has started.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use hstore_http2::RequestHead;
use hstore_tls::{Caller, Port};
use hyper::Request;

use crate::connection_limit::ConnectionSlot;
use crate::memory::Account;
use crate::modes::standby::StandbyPort;
use crate::modes::surplus;
use crate::modes::waiting::WaitingPort;
use crate::pipeline::audit::AuditLog;
use crate::request_body::RequestBody;
use crate::web::cors::Cors;
use crate::web::{ClientPort, FastCall, PendingResponse};

#[derive(Clone)]
pub(super) enum Service {
    /// All routes and methods that the port and the caller allow.
    Node(ClientPort),
    /// Only metrics and health checks.
    Metrics(ClientPort),
    /// The node has no cluster yet.
    Waiting(WaitingPort),
    /// The node is stopped, and waits for a restart.
    Standby(StandbyPort),
    /// Only health checks and administration, while the connection is beyond the limit.
    Surplus(Box<Service>, Arc<ConnectionSlot>),
    /// Also serves the pages of other origins.
    Cors(Box<Service>, Cors),
}

impl Service {
    pub(super) fn for_connection(&self, port: Port, remote: SocketAddr, caller: Caller) -> Service {
        match self {
            Service::Node(all) => Service::Node(all.for_connection(port, remote, caller)),
            Service::Metrics(all) => Service::Metrics(all.for_connection(port, remote, caller)),
            Service::Waiting(all) => Service::Waiting(all.for_connection(remote, caller)),
            Service::Standby(all) => Service::Standby(all.for_connection(remote, caller)),
            Service::Surplus(all, _) | Service::Cors(all, _) => {
                all.for_connection(port, remote, caller)
            }
        }
    }

    pub(super) fn audit_log(&self) -> &AuditLog {
        match self {
            Service::Node(port) | Service::Metrics(port) => &port.auditor().log,
            Service::Waiting(port) => &port.audit_log,
            Service::Standby(port) => &port.node.audit_log,
            Service::Surplus(inner, _) | Service::Cors(inner, _) => inner.audit_log(),
        }
    }

    /// Returns the connection's access to the memory budget. A waiting node has one only to forward.
    pub(super) fn account(&self) -> Option<&Arc<Account>> {
        match self {
            Service::Node(port) | Service::Metrics(port) => Some(port.account()),
            Service::Waiting(port) => port.account(),
            Service::Standby(_) => None,
            Service::Surplus(inner, _) | Service::Cors(inner, _) => inner.account(),
        }
    }

    /// Returns the configured limit on concurrent streams.
    pub(super) fn streams_max(&self) -> Option<u32> {
        match self {
            Service::Node(port) => port.streams_max(),
            Service::Surplus(inner, _) | Service::Cors(inner, _) => inner.streams_max(),
            Service::Metrics(_) | Service::Waiting(..) | Service::Standby(_) => None,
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
            Service::Surplus(inner, slot) if !slot.is_surplus() => inner.fast_call(head, body),
            Service::Cors(inner, _) => inner.fast_call(head, body),
            Service::Surplus(..)
            | Service::Metrics(_)
            | Service::Waiting(..)
            | Service::Standby(_) => None,
        }
    }

    pub(super) fn handle(&self, request: Request<RequestBody>) -> PendingResponse {
        match self {
            Service::Node(port) => port.handle(request),
            Service::Metrics(port) => port.handle_monitoring(request),
            Service::Waiting(port) => port.handle(request),
            Service::Standby(port) => port.handle(request),
            Service::Cors(inner, cors) => cors.handle(request, |request| inner.handle(request)),
            Service::Surplus(inner, slot) => {
                if !slot.is_surplus() || surplus::is_served(request.uri().path()) || slot.promote()
                {
                    inner.handle(request)
                } else if let Service::Node(port) = &**inner {
                    port.handle_surplus(request, slot)
                } else {
                    surplus::refuse(&request, slot)
                }
            }
        }
    }
}
