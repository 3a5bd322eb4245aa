//! Serves the ports of a node that has no cluster yet.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hstore_node::MemoryPlan;
use hstore_proto::hstore::v1::ProbeResponse;
use hstore_tls::{Port, Security};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::connections::Server;
use super::handshake::Handshaker;
use super::send_budget::SendBudget;
use super::service::Service;
use crate::connection_limit::{Capacity, ConnectionSlots};
use crate::modes::waiting::WaitingPort;
use crate::pipeline::audit::AuditLog;
use crate::{ApiConfig, Forwarder, HostGuard, Keepalive, Lifecycle};

/// The limit of a port that has no memory budget.
const CONNECTIONS_MAX: usize = 128;

/// The services of a node that has no cluster yet. `Discovery.Probe` returns the latest identity,
/// liveness checks succeed, and whatever is not forwarded fails with `no_quorum`.
#[derive(Clone)]
pub struct WaitingApi {
    /// The TLS configuration of the listeners that are served next.
    pub security: Security,
    port: WaitingPort,
    keepalive: Keepalive,
    idle_timeout: Option<Duration>,
    cors: Arc<[String]>,
    budget: Arc<SendBudget>,
    client_limit: Arc<ConnectionSlots>,
    peer_limit: Arc<ConnectionSlots>,
    metrics_limit: Arc<ConnectionSlots>,
}

impl WaitingApi {
    /// Creates the services.
    pub fn new(security: Security, identity: watch::Receiver<ProbeResponse>) -> WaitingApi {
        WaitingApi {
            port: WaitingPort::new(identity, security.clone()),
            security,
            keepalive: Keepalive::default(),
            idle_timeout: None,
            cors: Arc::default(),
            budget: SendBudget::new(0),
            client_limit: ConnectionSlots::with_capacity(Capacity::Clients(CONNECTIONS_MAX)),
            peer_limit: ConnectionSlots::with_capacity(Capacity::Peers(CONNECTIONS_MAX)),
            metrics_limit: ConnectionSlots::with_capacity(Capacity::Metrics),
        }
    }

    /// Answers the probes of peers with [`Lifecycle::formation`].
    #[must_use]
    pub fn with_lifecycle(mut self, lifecycle: Arc<dyn Lifecycle>) -> WaitingApi {
        self.port.lifecycle = Some(lifecycle);
        self
    }

    /// Sets the host names for `/metrics`, the audit log, the timeouts and the allowed origins.
    #[must_use]
    pub fn with_guards(mut self, hosts: HostGuard, config: ApiConfig) -> WaitingApi {
        self.port.hosts = Arc::new(hosts);
        self.port.audit_log = AuditLog::new(config.audit_log);
        self.keepalive = config.keepalive;
        self.idle_timeout = config.http_idle_timeout;
        self.cors = config.cors;
        self
    }

    /// Forwards health checks, and the requests of up to `connections_max` clients.
    #[must_use]
    pub fn with_forwarder(mut self, forwarder: Forwarder, connections_max: usize) -> WaitingApi {
        self.budget = SendBudget::new(MemoryPlan::new(forwarder.memory_bytes).unsent);
        self.client_limit =
            ConnectionSlots::with_capacity(Capacity::ForwardedClients(connections_max));
        self.port.forwarder = Some(Arc::new(forwarder));
        self
    }

    /// Serves a port until `shutdown` is canceled and all its connections have closed.
    /// `is_for_clients` distinguishes a client listener from a metrics or peer listener.
    pub fn serve(
        &self,
        listener: TcpListener,
        port: Port,
        is_for_clients: bool,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let limit = Arc::clone(match port {
            Port::Peer => &self.peer_limit,
            _ if is_for_clients => &self.client_limit,
            _ => &self.metrics_limit,
        });
        Box::pin(
            self.server(port, is_for_clients, shutdown)
                .serve(listener, limit),
        )
    }

    fn server(&self, port: Port, is_for_clients: bool, shutdown: CancellationToken) -> Server {
        if let Some(forwarder) = &self.port.forwarder {
            forwarder.start();
        }
        Server {
            handshaker: Handshaker::new(self.security.clone(), port),
            service: Service::Waiting(self.port.for_listener(is_for_clients, shutdown.clone())),
            peers: None,
            keepalive: self.keepalive,
            idle_timeout: self.idle_timeout,
            cors: Arc::clone(&self.cors),
            budget: Arc::clone(&self.budget),
            shutdown,
        }
    }
}
