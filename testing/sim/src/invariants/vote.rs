//! A node's current term is synced to disk, so it cannot vote twice in a term after a power loss.

use super::{ClusterSample, SampleInvariant};

pub(super) struct Votes;

impl SampleInvariant for Votes {
    fn name(&self) -> &'static str {
        "vote_durability"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        for disk in sample.logs.iter().flatten() {
            let node = sample.nodes.iter().find(|node| node.at == disk.at);
            let (Some(node), Some(Ok(log))) = (node, &disk.log) else {
                continue;
            };
            let term = node.status.leader_state.term;
            if !disk.lost && term > log.term {
                return Err(format!(
                    "node {} is in term {term}, but its synced disk has term {}",
                    node.status.node, log.term
                ));
            }
        }
        Ok(())
    }
}
