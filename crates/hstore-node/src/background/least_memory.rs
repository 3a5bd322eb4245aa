//! Replicates the memory of the smallest voter, which limits leases and large writes (ADR 0025).

use std::sync::Arc;
use std::time::Duration;

use hstore_core::command::Command;
use hstore_core::version::ClusterVersion;

use crate::lease::Renewer;
use crate::local_member::LocalMember;
use crate::peer::Monitor;
use crate::propose::InternalProposer;
use crate::raft::Consensus;

/// A large write to a new cluster waits for the first round.
const INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct LeastMemory {
    pub(crate) consensus: Consensus,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) monitor: Monitor,
    pub(crate) proposer: InternalProposer,
    pub(crate) renewer: Arc<Renewer>,
}

impl LeastMemory {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let consensus = &self.consensus;
        let store = self.consensus.store();
        loop {
            consensus.timing().tick(INTERVAL).await;
            // A new leader first applies its predecessors' entries, which may change the limit.
            if store.cluster_version() < ClusterVersion::MINIMUM
                || self.renewer.leadership().is_none()
            {
                continue;
            }
            let current = store.least_memory();
            let membership = consensus.replica.membership();
            let voters = membership
                .members
                .iter()
                .filter(|(node, _)| membership.is_voter(**node));
            let sizes = voters.map(|(node, member)| {
                let bytes = if *node == self.consensus.node() {
                    self.local.config.memory_bytes.unwrap_or(0)
                } else {
                    // A member that is down will have to apply the same entries.
                    let report = self.monitor.report(*node);
                    report.map_or(current, |report| report.memory_bytes)
                };
                (bytes, &member.name)
            });
            let Some((bytes, name)) = sizes.min().filter(|(bytes, _)| *bytes != current) else {
                continue;
            };
            match self.proposer.propose(Command::SetLeastMemory(bytes)).await {
                Ok(_outcome) => {
                    tracing::info!(
                        name,
                        mib = bytes >> 20,
                        "adjusted the limits to the smallest member"
                    );
                }
                Err(error) => tracing::debug!("failed to adjust the limits: {error}"),
            }
        }
    }
}
