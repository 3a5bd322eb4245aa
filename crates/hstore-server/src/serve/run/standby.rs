//! Keeps the process of a stopped node available for management (docs/adr/0031).
//!
//! Invariant: the peer port stays closed, so Raft treats the node like any other that is down.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hstore_api::{ApiConfig, ApiContext, Lifecycle, StandbyApi, StartSettings};
use hstore_client::v1::FollowClusterRequest;
use hstore_core::id::NodeId;
use hstore_core::trust::TrustDocument;
use hstore_term::{CommandError, ErrorCode, command_error};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::server::RunningServer;
use crate::ports::{ListenAddress, Purpose};
use crate::serve::join::enroll::connect_peer;
use crate::serve::security::certificates::Certificates;

/// A member that sends nothing for three of its heartbeats is dialed again.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// The delays after a member was unavailable, and after it refused this node.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const REFUSAL_DELAY: Duration = Duration::from_secs(30);

/// Time allowed for the last responses.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The configuration of a running node's listeners that standby reuses.
#[derive(Clone)]
pub(super) struct StandbyConfig {
    settings: StartSettings,
    api: ApiConfig,
    lifecycle: Arc<dyn Lifecycle>,
    certificates: Certificates,
    ports: Vec<(Purpose, ListenAddress)>,
}

impl StandbyConfig {
    pub(super) fn new(
        context: &ApiContext,
        api: &ApiConfig,
        certificates: &Certificates,
    ) -> StandbyConfig {
        StandbyConfig {
            settings: context.settings.clone(),
            api: api.clone(),
            lifecycle: Arc::clone(&context.lifecycle),
            certificates: certificates.clone(),
            ports: Vec::new(),
        }
    }

    pub(super) fn add_port(&mut self, purpose: Purpose, address: ListenAddress) {
        self.ports
            .extend((purpose != Purpose::Peer).then_some((purpose, address)));
    }
}

pub(super) struct Standby {
    config: StandbyConfig,
    api: StandbyApi,
    member: FollowClusterRequest,
    trust: watch::Receiver<TrustDocument>,
    listeners: JoinSet<()>,
    stop: CancellationToken,
}

impl Standby {
    /// Copies the state that outlasts the node.
    pub(super) fn new(server: &RunningServer) -> Standby {
        let config = server.listeners.standby.clone();
        let identity = &server.identity;
        let lifecycle = Arc::clone(&config.lifecycle);
        let data = server.data.display();
        Standby {
            api: StandbyApi::new(
                &server.node,
                &config.settings,
                &config.api,
                lifecycle,
                data.to_string(),
            ),
            config,
            member: FollowClusterRequest {
                cluster_id: identity.cluster.0,
                node_id: identity.node.0,
                incarnation: identity.incarnation.0,
            },
            trust: server.node.subscribe_trust(),
            listeners: JoinSet::new(),
            stop: CancellationToken::new(),
        }
    }

    /// Reopens the client and metrics ports of the stopped node.
    pub(super) fn listen(&mut self) -> Result<(), CommandError> {
        for (purpose, address) in &self.config.ports {
            let listener = address.listen().and_then(TcpListener::from_std);
            let listener = listener.map_err(|error| {
                command_error!(
                    PortInUse,
                    "the node has stopped, but cannot wait at {address}: {error}"
                )
                .hint("free that port, then start the node again")
            })?;
            let security = purpose.security(&self.config.certificates.security);
            let is_for_clients = !matches!(purpose, Purpose::Metrics { .. });
            let port = purpose.port();
            let stop = self.stop.clone();
            self.listeners.spawn(
                self.api
                    .serve(listener, security, port, is_for_clients, stop),
            );
        }
        Ok(())
    }

    /// Keeps the certificates, users and members current. Returns when the node has been removed.
    pub(super) async fn run(&self) {
        // The node's own channel has closed, which would end the renewals.
        let (_open, trust) = watch::channel(self.trust.borrow().clone());
        let own = self.config.certificates.clone();
        let is_supplied = own.security.is_supplied();
        tokio::select! {
            () = self.follow_members() => {}
            () = own.maintain(trust), if !is_supplied => unreachable!("never returns"),
        }
    }

    pub(super) async fn close(self) {
        self.stop.cancel();
        let _stalled = timeout(CLOSE_TIMEOUT, self.listeners.join_all()).await;
    }

    async fn follow_members(&self) {
        let mut membership = self.api.membership();
        loop {
            let mut others = membership.borrow_and_update().members.clone();
            if others.remove(&NodeId(self.member.node_id)).is_none() {
                return;
            }
            let streams = join_all(
                others
                    .values()
                    .map(|other| self.follow(&other.peer_address)),
            );
            tokio::select! {
                _changed = membership.changed() => {}
                _ended = streams, if !others.is_empty() => unreachable!("never returns"),
            }
        }
    }

    /// Keeps a stream to one member open. Never returns.
    async fn follow(&self, address: &str) {
        use ErrorCode::{Internal, NoQuorum, Timeout, Unreachable};
        loop {
            match self.receive(address).await {
                Err(error)
                    if !matches!(error.code, Internal | NoQuorum | Timeout | Unreachable) =>
                {
                    tracing::warn!(address, %error, "cannot learn of changed users from a member");
                    sleep(REFUSAL_DELAY).await;
                }
                _unavailable => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn receive(&self, address: &str) -> Result<(), CommandError> {
        let peer = connect_peer(&self.config.certificates.security, address).await?;
        let mut updates = peer.follow_cluster(self.member).await?;
        while let Ok(Ok(Some(update))) = timeout(SILENCE_MAX, updates.message()).await {
            self.api
                .apply(update)
                .map_err(|error| command_error!(FormatTooNew, "{error}"))?;
        }
        Ok(())
    }
}
