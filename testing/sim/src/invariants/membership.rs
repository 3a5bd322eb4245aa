//! Nodes agree on the membership at each log ID, and it has at most two voter configurations.

use std::collections::{BTreeMap, BTreeSet};

use hstore_core::id::LogId;
use hstore_core::membership::Membership;

use super::{ClusterSample, SampleInvariant};

#[derive(Default)]
pub(super) struct Memberships {
    known: BTreeMap<LogId, Membership>,
}

impl SampleInvariant for Memberships {
    fn name(&self) -> &'static str {
        "membership_agreement"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        for observed in &sample.nodes {
            let membership = &observed.status.leader_state.membership;
            let Some(id) = membership.log_id else {
                continue;
            };
            if membership.voters.len() > 2 || membership.voters.iter().any(BTreeSet::is_empty) {
                return Err(format!("node {} has {membership:?}", observed.status.node));
            }
            let first = self.known.entry(id).or_insert_with(|| membership.clone());
            if first != membership {
                return Err(format!(
                    "node {} has {membership:?} at {id:?}, others have {first:?}",
                    observed.status.node
                ));
            }
        }
        Ok(())
    }
}
