//! State machine safety: nodes never disagree on the entry committed at an index.

use std::collections::BTreeMap;

use hstore_core::id::{LogId, LogIndex};

use super::{ClusterSample, SampleInvariant};

#[derive(Default)]
pub(super) struct Agreement {
    committed: BTreeMap<LogIndex, LogId>,
}

impl SampleInvariant for Agreement {
    fn name(&self) -> &'static str {
        "state_machine_safety"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        for observed in &sample.nodes {
            let status = &observed.status;
            let known = [
                status.committed,
                status.applied,
                status.snapshot,
                status.purged,
            ];
            for id in known.into_iter().flatten() {
                let first = *self.committed.entry(id.index).or_insert(id);
                if first != id {
                    return Err(format!(
                        "node {} reports {id:?} as committed, but others reported {first:?}",
                        status.node
                    ));
                }
            }
        }
        Ok(())
    }
}
