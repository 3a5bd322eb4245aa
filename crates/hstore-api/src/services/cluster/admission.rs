//! Decides whether a node may join through the peer port, which knows no users.
//!
//! Invariant: while authentication is enabled or required, a new member has something that an
//! administrator gave it: a certificate that only nodes get, or an announced peer address. Any other
//! node must log in as root on the client port.

use hstore_core::error::ErrorCode;
use hstore_tls::Port;
use tokio::time::Instant;
use tonic::Status;

use super::ClusterService;
use super::allocation::{find_reservation, is_among};
use crate::errors::with_remedy;
use crate::pipeline::admit::owner;
use crate::pipeline::call::{CallContext, Connection};
use crate::services::survey::MEMBER_REPORT_TIMEOUT;

impl ClusterService {
    /// Fails unless the node `name` may join with the peer address `address`. This node must have
    /// caught up, so that it knows whether authentication is enabled.
    pub(super) async fn admit(
        &self,
        connection: &Connection,
        name: &str,
        address: &str,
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
                 with --user root"
            );
            let text = "hstore: the node may not join";
            Err(with_remedy(ErrorCode::AuthFailed, text, detail))
        } else {
            owner::check(caller, &auth).await
        };
        if result.is_err() && self.is_announced(name, address, call.deadline).await? {
            return Ok(());
        }
        result
    }

    /// The cluster sends its data to the address, so it is of no use to a node that only claims it.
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
}
