//! Decides whether a node may join through the peer port, which knows no users.
//!
//! Invariant: while authentication is enabled or required, a new member has something that an
//! administrator gave it: a certificate that only nodes get, or an announced peer address. Any other
//! node must log in as root on the client port.

use futures::future::join_all;
use hstore_client::AdminClient;
use hstore_core::error::ErrorCode;
use hstore_core::id::Incarnation;
use hstore_core::peer_url::host_port;
use hstore_proto::status;
use hstore_tls::Port;
use tokio::time::Instant;
use tonic::Status;

use super::ClusterService;
use super::allocation::{find_reservation, is_among, resolve};
use crate::errors::with_remedy;
use crate::pipeline::admit::owner;
use crate::pipeline::call::{CallContext, Connection};
use crate::services::survey::MEMBER_REPORT_TIMEOUT;

impl ClusterService {
    /// Fails unless the node `name` may join with the peer address `address`. `serving` is its
    /// incarnation, once it serves that address. This node must have caught up, so that it knows
    /// whether authentication is enabled.
    pub(super) async fn admit(
        &self,
        connection: &Connection,
        name: &str,
        address: &str,
        serving: Option<Incarnation>,
        call: &CallContext,
    ) -> Result<(), Status> {
        let caller = &connection.caller;
        if connection.port != Port::Peer || caller.has_node_certificate() {
            return Ok(());
        }
        let auth = self.node.auth();
        let result = if auth.is_enabled() || caller.requires_auth {
            let detail = format!(
                "authentication is enabled, and no member was added with the peer address \
                 {address}. Run `hstore-cli member add` or `etcdctl member add` first, or join \
                 through a client port with --user root"
            );
            let text = "hstore: the node may not join";
            Err(with_remedy(ErrorCode::AuthFailed, text, detail))
        } else {
            owner::check(caller, &auth).await
        };
        if result.is_ok() || !self.is_announced(name, address, call.deadline).await? {
            return result;
        }
        // A node that only claims the address would remain as a member that never responds.
        if let Some(incarnation) = serving
            && !self.responds_at(address, incarnation).await
        {
            let detail = format!(
                "the joining node does not respond at {address}. Check its --advertise and \
                 --advertise-peer"
            );
            return Err(status::failure(ErrorCode::Timeout, detail));
        }
        Ok(())
    }

    async fn is_announced(
        &self,
        name: &str,
        address: &str,
        deadline: Instant,
    ) -> Result<bool, Status> {
        let topology = self.node.topology();
        let reserved = find_reservation(&self.node.roster(), &topology, name, address).await?;
        if reserved.is_some() {
            return Ok(true);
        }
        if self.lifecycle.awaits_members() && is_among(address, &self.initial_peers).await {
            return Ok(true);
        }
        // A member that has lost its directory returns at its address, and no longer responds under
        // its old ID.
        let deadline = deadline.min(Instant::now() + MEMBER_REPORT_TIMEOUT);
        let mut vacant = Vec::new();
        for row in self.node.cluster(deadline).await {
            if row.answer.is_none() {
                vacant.extend(topology.peer_urls(row.node, &row.member.peer_address));
            }
        }
        Ok(is_among(address, &vacant).await)
    }

    async fn responds_at(&self, address: &str, incarnation: Incarnation) -> bool {
        let Ok(tls) = self.security.peer_dialer(address) else {
            return false;
        };
        let host = host_port(address);
        let tls = tls.as_ref();
        let sockets = resolve(host).await.unwrap_or_default();
        let probes = sockets.into_iter().map(|socket| async move {
            let node = AdminClient::connect(socket, host, tls, None).await?;
            node.probe().await
        });
        let mut responses = join_all(probes).await.into_iter().flatten();
        responses.any(|response| response.incarnation == incarnation.0)
    }
}
