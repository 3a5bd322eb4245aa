//! State machine safety: nodes that have applied the same entries have the same state.

use std::collections::BTreeMap;

use hstore_core::id::{LogIndex, Revision};

use super::{ClusterSample, SampleInvariant};

/// Tracks the state hash and revision at each observed index.
#[derive(Default)]
pub(super) struct StateHashes {
    states: BTreeMap<LogIndex, (u64, Revision)>,
}

impl SampleInvariant for StateHashes {
    fn name(&self) -> &'static str {
        "state_hash_agreement"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        for observed in &sample.nodes {
            let status = &observed.status;
            let Some(applied) = status.applied else {
                continue;
            };
            let state = (status.store.state_hash, status.store.revision);
            let first = *self.states.entry(applied.index).or_insert(state);
            if first != state {
                return Err(format!(
                    "node {} has {state:?} at entry {}, others had {first:?}",
                    status.node, applied.index
                ));
            }
        }
        Ok(())
    }
}
