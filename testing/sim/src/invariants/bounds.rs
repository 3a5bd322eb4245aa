//! Each node's indexes are consistent: purged <= snapshot <= applied <= last.

use hstore_core::id::{LogId, LogIndex};

use super::{ClusterSample, SampleInvariant};

pub(super) struct Bounds;

impl SampleInvariant for Bounds {
    fn name(&self) -> &'static str {
        "log_index_order"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        let index = |id: Option<LogId>| id.map(|id| id.index);
        for observed in &sample.nodes {
            let status = &observed.status;
            let chain: [(&str, Option<LogIndex>); 4] = [
                ("purged", index(status.purged)),
                ("snapshot", index(status.snapshot)),
                ("applied", index(status.applied)),
                ("last", status.last),
            ];
            for pair in chain.windows(2) {
                if pair[0].1 > pair[1].1 {
                    return Err(format!(
                        "node {}: {} is {:?}, {} is {:?}",
                        status.node, pair[0].0, pair[0].1, pair[1].0, pair[1].1
                    ));
                }
            }
        }
        Ok(())
    }
}
