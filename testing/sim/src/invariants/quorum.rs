//! Every entry known to be committed is synced to disk on a majority of the voters.

use hstore_core::id::{LogId, NodeId};

use super::{ClusterSample, DiskSample, SampleInvariant};
use crate::coverage::Count;

#[derive(Default)]
pub(super) struct Quorum {
    samples: Count,
}

impl SampleInvariant for Quorum {
    fn name(&self) -> &'static str {
        "quorum_durability"
    }

    fn coverage(&self) -> Option<(&'static str, Count)> {
        Some(("quorum_samples", self.samples))
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        let (Some(logs), Some(committed)) = (&sample.logs, sample.committed()) else {
            return Ok(());
        };
        let newest = sample
            .nodes
            .iter()
            .map(|observed| &observed.status.leader_state.membership)
            .max_by_key(|membership| membership.log_id.map(|id| id.index));
        let Some(membership) = newest else {
            return Ok(());
        };
        // The entry may have been committed under a different set of voters.
        let since = membership.log_id.map(|id| id.index);
        let is_changing = membership.is_joint() || since > Some(committed.index);
        self.samples.record(!is_changing);
        if is_changing {
            return Ok(());
        }
        let holds = |node: &NodeId| {
            logs.iter()
                .filter(|disk| disk.id == *node)
                .any(|disk| disk.lost || holds(disk, committed))
                || !logs.iter().any(|disk| disk.id == *node)
        };
        let Some(voters) = membership.voters.first() else {
            return Err(format!(
                "{committed:?} is committed, but there are no voters"
            ));
        };
        let holders = voters.iter().filter(|node| holds(node)).count();
        if holders <= voters.len() / 2 {
            return Err(format!(
                "{committed:?} is committed but on only {holders} of {} synced disks",
                voters.len()
            ));
        }
        Ok(())
    }
}

fn holds(disk: &DiskSample, id: LogId) -> bool {
    match &disk.log {
        Some(Ok(log)) => log.holds(id),
        // The log matching invariant reports unreadable logs.
        Some(Err(_)) => true,
        None => false,
    }
}
