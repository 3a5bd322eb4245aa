//! The one definition of "caught up": a member has recently applied a fresh read index.
//!
//! Each member tests itself, in `background::catch_up`, and states the result in its probe reports.
//! Readiness, promotion, the permission to leave and the ranking of successors all depend on it. A
//! count of entries would not do, because one entry can take minutes to arrive.

use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::injected_bugs::Bug;
use tokio::time::Instant;

use super::leader::Members;
use crate::error::NodeError;
use crate::memory_plan::MemoryPlan;
use crate::peer::{Monitor, Report};
use crate::raft::Consensus;

impl Members {
    /// Returns whether this node has caught up.
    pub(crate) fn is_caught_up(&self) -> bool {
        *self.caught_up_until.lock() > Some(Instant::now()) || Bug::LaggingMemberCounts.is_enabled()
    }

    /// Records the result of a test. It expires, in case this process is paused.
    pub(crate) fn set_caught_up_until(&self, until: Option<Instant>) {
        *self.caught_up_until.lock() = until;
    }

    /// Refuses to give a vote to a member that is too small for the data, because it would shorten
    /// the history or stop writes. One that is about as large as the others may replace them.
    pub(super) fn check_memory(&self, node: NodeId) -> Result<(), NodeError> {
        let store = self.consensus.store();
        let memory = self.monitor.report(node).map_or(0, |it| it.memory_bytes);
        if !(1..store.least_memory() / 10 * 9).contains(&memory)
            || store.index_usage().bytes <= MemoryPlan::new(Some(memory)).index
        {
            return Ok(());
        }
        let name = self
            .consensus
            .replica
            .membership()
            .members
            .remove(&node)
            .map(|it| it.name)
            .unwrap_or_default();
        let reason = format!(
            "{name} cannot vote, because its {} MiB of memory are too little for the cluster's keys; give it the {} MiB of the other voters",
            memory >> 20,
            store.least_memory() >> 20
        );
        Err(NodeError::refused(ErrorCode::InvalidConfig, reason))
    }

    pub(crate) fn is_ready(&self, node: NodeId) -> bool {
        is_ready(&self.consensus, &self.monitor, node)
    }
}

/// Returns whether a peer responds to this leader, has caught up and supports the cluster version.
pub(super) fn is_ready(consensus: &Consensus, monitor: &Monitor, node: NodeId) -> bool {
    let version = consensus.store().cluster_version();
    let is_current = |report: Report| report.is_caught_up && report.version >= version.0;
    consensus.replica.is_responsive(node)
        // The lag is unknown until the peer has acknowledged an entry to this leader.
        && consensus.replica.replication_lag(node).is_some()
        && monitor.report(node).is_some_and(is_current)
}
