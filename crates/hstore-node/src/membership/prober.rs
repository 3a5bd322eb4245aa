//! Sends probes. They also detect two processes that run as the same member, from copies of one
//! data directory: the one at the recorded peer address is the original, and the other one stops.

use std::sync::Arc;

use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::membership::Member;
use hstore_core::peer_url::host_port;
use hstore_core::version::ClusterVersion;
use tokio::time::Instant;

use crate::error::{AcceptError, Halt, NodeError};
use crate::local_member::LocalMember;
use crate::peer::{CallError, Monitor, Report, RpcClient, decode, encode, kind};
use crate::raft::Consensus;
use crate::runtime::Shutdown;

pub(crate) struct Prober {
    pub(crate) consensus: Consensus,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) rpc: RpcClient,
    pub(crate) monitor: Monitor,
    pub(crate) shutdown: Shutdown,
    /// A random ID that distinguishes this process from another one with the same identity.
    pub(crate) process: u64,
}

impl Prober {
    /// Probes the process at a member's recorded address. Fails if its release is too old.
    pub(crate) async fn probe(&self, peer: NodeId) -> Result<Report, CallError> {
        let deadline = Instant::now() + self.consensus.timing().lease;
        let request = encode(&self.local.peer_address());
        let response = self.rpc.call(peer, kind::PROBE, request, deadline).await;
        let report = response.and_then(|it| decode::<Report>(&it).ok_or(CallError::Disconnected));
        let is_outdated = match &report {
            Ok(report) => report.version < ClusterVersion::PREVIOUS.0,
            // The first release has no probes.
            Err(CallError::Rejected(rejection)) => rejection.code == ErrorCode::Unsupported,
            // The process has stopped, perhaps for its upgrade.
            Err(CallError::Unreachable(_)) => false,
            Err(CallError::Disconnected | CallError::Timeout) => return report,
        };
        self.rpc.directory().set_outdated(peer, is_outdated);
        if is_outdated {
            let reason = AcceptError::Outdated(peer).to_string();
            return Err(CallError::Unreachable(reason));
        }
        report
    }

    /// Stops this node if another process responds as the same member.
    pub(crate) async fn halt_if_duplicate(&self) {
        let node = self.consensus.node();
        if let Some(address) = self.consensus.replica.recorded_address(node)
            && let Ok(report) = self.probe(node).await
            && report.process != self.process
        {
            self.shutdown.halt(Halt::Duplicate(address));
        }
    }

    /// Refuses a member's report of a new peer address while it still runs at the old one. This
    /// catches a copy that cannot reach the original itself.
    pub(crate) async fn check_moved(&self, node: NodeId, to: &Member) -> Result<(), NodeError> {
        if let Some(address) = self.consensus.replica.recorded_address(node)
            && host_port(&address) != to.peer_address
            && !self.monitor.is_unreachable(node)
            && let Ok(report) = self.probe(node).await
            && report.peer_address == host_port(&address)
        {
            let reason = Halt::Duplicate(address).to_string();
            return Err(NodeError::refused(ErrorCode::DataInUse, reason));
        }
        Ok(())
    }
}
