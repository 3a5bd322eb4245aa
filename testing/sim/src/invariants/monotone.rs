//! A node's indexes and revisions never decrease within a process, and its term never decreases
//! even across restarts.

use std::collections::BTreeMap;

use hstore_core::id::{LogIndex, NodeId, Revision, Term};
use hstore_node::NodeStatus;

use super::{ClusterSample, SampleInvariant};

#[derive(Clone, Copy, Debug)]
struct Progress {
    generation: u64,
    committed: Option<LogIndex>,
    applied: Option<LogIndex>,
    purged: Option<LogIndex>,
    revision: Revision,
    compacted: Revision,
}

#[derive(Default)]
pub(super) struct Monotone {
    progress: BTreeMap<NodeId, Progress>,
    terms: BTreeMap<NodeId, Term>,
}

impl Progress {
    fn new(generation: u64, status: &NodeStatus) -> Progress {
        Progress {
            generation,
            committed: status.committed.map(|id| id.index),
            applied: status.applied.map(|id| id.index),
            purged: status.purged.map(|id| id.index),
            revision: status.store.revision,
            compacted: status.store.compacted,
        }
    }

    fn is_behind(&self, before: &Progress) -> bool {
        self.committed < before.committed
            || self.applied < before.applied
            || self.purged < before.purged
            || self.revision < before.revision
            || self.compacted < before.compacted
    }
}

impl SampleInvariant for Monotone {
    fn name(&self) -> &'static str {
        "monotonic_progress"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        for observed in &sample.nodes {
            let status = &observed.status;
            let now = Progress::new(observed.generation, status);
            if let Some(before) = self.progress.insert(status.node, now)
                && before.generation == now.generation
                && now.is_behind(&before)
            {
                return Err(format!(
                    "node {} went from {before:?} to {now:?}",
                    status.node
                ));
            }
            let term = status.leader_state.term;
            if let Some(before) = self.terms.insert(status.node, term)
                && term < before
            {
                return Err(format!(
                    "node {} went from term {before} to {term}",
                    status.node
                ));
            }
        }
        Ok(())
    }
}
