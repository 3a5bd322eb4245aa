//! Serves the client, peer and metrics ports of a node over any [`Listen`] implementation.
//!
//! The server uses TCP. Simulations run the same code over their own network.
//!
//! Invariants:
//! - An accepted connection holds a slot until it closes.
//! - After shutdown begins, a listener accepts no connections and finishes when its last one
//!   closes.

mod connections;
mod handshake;
mod head_timeout;
mod http2;
mod incoming;
mod send_budget;
mod service;
mod socket;
mod standby;
mod unix;
mod waiting;
mod warnings;
mod websocket;

use std::future::Future;
use std::sync::Arc;

use futures::future::BoxFuture;
use hstore_core::capacity::{self, Usage};
use hstore_node::Node;
use hstore_proto::hstore::v1::NodeStats;
use hstore_tls::{Port, Security};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use self::connections::Server;
use self::handshake::Handshaker;
pub use self::incoming::{Listen, ThreadedListener};
use self::send_budget::SendBudget;
use self::service::Service;
pub use self::socket::listen;
pub use self::standby::StandbyApi;
pub use self::waiting::WaitingApi;
use crate::connection_limit::{Capacity, ConnectionSlots};
use crate::descriptors::{self, FORWARDED, PEERS_MAX};
use crate::options::ApiConfig;
use crate::services::context::ApiContext;
use crate::stats::{self, StatsHistory};
use crate::web::ClientPort;

/// Maximum size of the request headers. It also limits the HTTP/1 read buffer.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// The services of a node, shared by all its listeners.
///
/// Each `serve_*` future runs until its `shutdown` is canceled and all its connections have closed.
#[derive(Clone, Debug)]
pub struct Api {
    node: Node,
    data_dir: String,
    memory_bytes: Option<u64>,
    options: ApiConfig,
    port: ClientPort,
    history: Arc<StatsHistory>,
    budget: Arc<SendBudget>,
    client_limit: Arc<ConnectionSlots>,
    peer_limit: Arc<ConnectionSlots>,
    metrics_limit: Arc<ConnectionSlots>,
}

impl Api {
    /// Creates the services. `connections_max` covers all client listeners together.
    pub fn new(context: ApiContext, options: ApiConfig, connections_max: usize) -> Api {
        let history = Arc::new(StatsHistory::default());
        Api {
            node: context.node.clone(),
            data_dir: context.data_dir.clone(),
            memory_bytes: context.settings.memory_bytes,
            budget: SendBudget::new(context.settings.memory_plan().unsent),
            peer_limit: ConnectionSlots::with_capacity(Capacity::Peers(
                context.settings.memory_plan().scale_down(PEERS_MAX),
            )),
            metrics_limit: ConnectionSlots::with_capacity(Capacity::Metrics),
            port: ClientPort::new(context, options.clone(), Arc::clone(&history)),
            options,
            history,
            client_limit: ConnectionSlots::with_capacity(Capacity::Clients(connections_max)),
        }
    }

    /// Returns the same services, for listeners that accept their connections with `security`.
    #[must_use]
    pub fn accepting_with(&self, security: Security) -> Api {
        let mut api = self.clone();
        api.options.security = security;
        api
    }

    /// Serves gRPC and HTTP to clients. `port` is [`Port::Client`] or [`Port::PlainClient`].
    pub fn serve_clients<L: Listen>(
        &self,
        listener: L,
        port: Port,
        shutdown: CancellationToken,
    ) -> impl Future<Output = ()> + Send + use<L> {
        let server = self.server(port, Service::Node(self.port.clone()), shutdown);
        server.serve(listener, self.client_limit.clone())
    }

    /// Serves the peer protocol, and the gRPC methods that a joining node needs.
    pub fn serve_peers<L: Listen>(
        &self,
        listener: L,
        shutdown: CancellationToken,
    ) -> impl Future<Output = ()> + Send + use<L> {
        let server = Server {
            peers: Some(self.node.clone()),
            ..self.server(Port::Peer, Service::Node(self.port.clone()), shutdown)
        };
        server.serve(listener, self.peer_limit.clone())
    }

    /// [`Api::serve_clients`] for TCP.
    ///
    /// A generic future is compiled in the crate that polls it. This function compiles the request
    /// path once, in this crate.
    pub fn serve_tcp_clients(
        &self,
        listener: ThreadedListener,
        port: Port,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.serve_clients(listener, port, shutdown))
    }

    /// [`Api::serve_peers`] for TCP, for the same reason as [`Api::serve_tcp_clients`].
    pub fn serve_tcp_peers(
        &self,
        listener: TcpListener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.serve_peers(listener, shutdown))
    }

    /// Serves only metrics, health checks and the version, without authentication. `port` decides
    /// whether the listener uses TLS.
    pub fn serve_metrics<L: Listen>(
        &self,
        listener: L,
        port: Port,
        shutdown: CancellationToken,
    ) -> impl Future<Output = ()> + Send + use<L> {
        let server = self.server(port, Service::Metrics(self.port.clone()), shutdown);
        server.serve(listener, self.metrics_limit.clone())
    }

    /// Like [`enable_authentication`](crate::enable_authentication), and gives root `password`. Once
    /// authentication is enabled, root keeps any password that it has.
    pub async fn set_up_authentication(
        &self,
        password: Option<hstore_core::auth::PasswordHash>,
        deadline: tokio::time::Instant,
    ) -> Result<(), hstore_node::NodeError> {
        let audit = self.port.dispatcher.audit_log();
        crate::services::auth_setup::set_up(&self.node, password, audit, deadline).await
    }

    /// Samples statistics and follows the cluster for the dashboard. Run it once per `Api`. It
    /// never completes, so drop it when the node stops.
    pub fn run_background(&self) -> impl Future<Output = ()> + Send + use<> {
        let history = Arc::clone(&self.history);
        let state = self.node.leader_state();
        let counting = async move { history.elections.count(state).await };
        let observing = self.port.run_background();
        let node = self.node.clone();
        let history = Arc::clone(&self.history);
        let api = self.clone();
        let usage = move |stats: &NodeStats| api.usage(stats);
        let sampling = stats::run_sampler(node, self.data_dir.clone(), history, usage);
        let departures = crate::services::departures::record_departures(self.node.clone());
        async move {
            tokio::select! {
                // A fixed order keeps simulations deterministic.
                biased;
                () = counting => {}
                () = departures => {}
                () = observing => {}
                () = sampling => {}
            }
        }
    }

    fn server(&self, port: Port, service: Service, shutdown: CancellationToken) -> Server {
        Server {
            handshaker: Handshaker::new(self.options.security.clone(), port),
            service,
            peers: None,
            keepalive: self.options.keepalive,
            idle_timeout: self.options.http_idle_timeout,
            cors: Arc::clone(&self.options.cors),
            budget: Arc::clone(&self.budget),
            shutdown,
        }
    }

    /// Measures all limits of the node.
    fn usage(&self, stats: &NodeStats) -> Vec<Usage> {
        let mut all = self.node.usage();
        all.extend(self.port.usage());
        all.extend([
            self.budget.usage(),
            self.client_limit.usage(),
            self.peer_limit.usage(),
            self.metrics_limit.usage(),
        ]);
        if descriptors::is_budgeted() {
            all.extend([
                capacity::FORWARDED_CONNECTIONS.usage(FORWARDED.open(), FORWARDED.max()),
                capacity::MEMORY.usage(stats.resident_bytes, self.memory_bytes.unwrap_or(0)),
                capacity::OPEN_FILES.usage(stats.open_files, stats.open_files_max),
            ]);
        }
        all
    }
}
