//! Election safety.
//!
//! A leader is identified by term and node ID. Within a term, a leader with a higher ID supersedes
//! one with a lower ID, as a new term would. No node moves backwards in this order, and neither do
//! the leaders of successive committed entries.

use std::collections::BTreeMap;

use hstore_core::id::{LogId, LogIndex, NodeId, Term};

use super::{ClusterSample, SampleInvariant};

#[derive(Default)]
pub(super) struct Election {
    /// The last leader followed, by node and process generation.
    followed: BTreeMap<(NodeId, u64), (Term, NodeId)>,
    committed: BTreeMap<LogIndex, LogId>,
}

impl SampleInvariant for Election {
    fn name(&self) -> &'static str {
        "election_safety"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        for observed in &sample.nodes {
            let state = &observed.status.leader_state;
            let node = observed.status.node;
            if let Some(leader) = state.leader {
                let now = (state.term, leader);
                let before = self.followed.insert((node, observed.generation), now);
                if before.is_some_and(|before| before > now) {
                    return Err(format!(
                        "node {node} went from leader {before:?} to {now:?}"
                    ));
                }
            }
            for id in [observed.status.committed, observed.status.applied]
                .into_iter()
                .flatten()
            {
                self.committed.insert(id.index, id);
                let before = self.committed.range(..id.index).next_back();
                let after = self.committed.range(id.index..).nth(1);
                let proposer = |id: &LogId| (id.term, id.leader);
                if before.is_some_and(|(_, before)| proposer(before) > proposer(&id))
                    || after.is_some_and(|(_, after)| proposer(after) < proposer(&id))
                {
                    return Err(format!(
                        "node {node} reports {id:?} as committed between {before:?} and {after:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}
