//! Leader completeness: an entry committed by one leader is in the log of every later leader.
//!
//! openraft orders leaders by term and then by node ID, so one term can have two successive
//! leaders.

use hstore_core::id::LogId;
use hstore_node::Role;

use super::{ClusterSample, SampleInvariant};

/// Tracks the highest entry ever observed as committed.
#[derive(Default)]
pub(super) struct Completeness {
    committed: Option<LogId>,
}

impl SampleInvariant for Completeness {
    fn name(&self) -> &'static str {
        "leader_completeness"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        let known = self.committed;
        let newest = known.into_iter().chain(sample.committed());
        self.committed = newest.max_by_key(|id| id.index);
        let Some(committed) = known else {
            return Ok(());
        };
        for observed in &sample.nodes {
            let status = &observed.status;
            let is_leader = status.leader_state.role == Role::Leader;
            let leader = (status.leader_state.term, status.node);
            if !is_leader || leader < (committed.term, committed.leader) {
                continue;
            }
            if status.last < Some(committed.index) {
                return Err(format!(
                    "node {} leads term {} with {:?} as its last entry; {committed:?} is committed",
                    status.node, status.leader_state.term, status.last
                ));
            }
        }
        Ok(())
    }
}
