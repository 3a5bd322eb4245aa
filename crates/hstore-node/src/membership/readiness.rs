//! The one definition of "caught up": a member has recently applied a fresh read index.
//!
//! Each member tests itself, in `background::catch_up`, and states the result in its probe reports.
//! Readiness, promotion, the permission to leave and the ranking of successors all depend on it. A
//! count of entries would not do, because one entry can take minutes to arrive.

use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::injected_bugs::Bug;
use hstore_core::version::ClusterVersion;
use tokio::time::Instant;

use super::leader::Members;
use crate::error::NodeError;
use crate::memory_plan::MemoryPlan;
use crate::peer::{Monitor, Report};
use crate::raft::Consensus;

/// The maximum lag of a member whose release does not report whether it has caught up.
const UNREPORTED_LAG_MAX: u64 = 128;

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
    let report = monitor.report(node);
    let lag = consensus.replication_lag(node);
    let version = consensus.store().cluster_version();
    consensus.is_responsive(node) && reports_ready(report.as_ref(), lag, version)
}

/// `lag` is `None` until the peer has acknowledged an entry to this leader.
fn reports_ready(report: Option<&Report>, lag: Option<u64>, version: ClusterVersion) -> bool {
    report.zip(lag).is_some_and(|(report, lag)| {
        report.version >= version.0 && report.is_caught_up.unwrap_or(lag <= UNREPORTED_LAG_MAX)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_follows_the_report_and_not_the_number_of_entries() {
        for (version, is_caught_up, lag, expected) in [
            (4, Some(true), Some(5_000), true),
            (4, Some(false), Some(1), false),
            (4, Some(true), None, false),
            (3, Some(true), Some(0), false),
            (4, None, Some(128), true),
            (4, None, Some(129), false),
        ] {
            let report = Report {
                version,
                is_caught_up,
                ..Report::default()
            };
            assert_eq!(
                reports_ready(Some(&report), lag, ClusterVersion(4)),
                expected,
                "{report:?} {lag:?}"
            );
        }
        assert!(!reports_ready(None, Some(0), ClusterVersion(4)));
    }
}
