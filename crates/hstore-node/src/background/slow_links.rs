//! Finds the members that cannot catch up, because clients write faster than they receive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hstore_core::id::NodeId;
use tokio::time::{Instant, sleep};

use crate::peer::Monitor;
use crate::peer::RpcClient;
use crate::raft::Consensus;
use crate::status::SlowLink;
use crate::sync::Mutex;

/// A member must be behind at both ends of a period, so that a short burst is not reported.
const PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct SlowLinkCheck {
    pub(crate) consensus: Consensus,
    pub(crate) monitor: Monitor,
    pub(crate) rpc: RpcClient,
    pub(crate) slow_links: Arc<Mutex<Vec<SlowLink>>>,
}

impl SlowLinkCheck {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        loop {
            let started_at = Instant::now();
            let appended = self.consensus.log.appended_bytes();
            let before = self.lagging_members();
            sleep(PERIOD).await;
            let rate = |bytes: u64| bytes / started_at.elapsed().as_secs();
            let written = rate(self.consensus.log.appended_bytes() - appended);
            let slow = self
                .lagging_members()
                .into_iter()
                .filter_map(|(node, delivered)| {
                    let received = rate(delivered.checked_sub(*before.get(&node)?)?);
                    // A member that receives nothing has another problem.
                    (1..written).contains(&received).then_some(SlowLink {
                        name: self.consensus.replica.recorded_member(node)?.name,
                        written_bytes_per_second: written,
                        received_bytes_per_second: received,
                    })
                });
            *self.slow_links.lock() = slow.collect();
        }
    }

    /// Returns the bytes delivered so far to each member that is behind, if this node leads.
    fn lagging_members(&self) -> BTreeMap<NodeId, u64> {
        let is_behind = |node: &NodeId| {
            let report = self.monitor.report(*node);
            self.consensus.election.is_leader() && report.is_some_and(|it| !it.is_caught_up)
        };
        let members = self.consensus.replica.membership().members.into_keys();
        members
            .filter(is_behind)
            .map(|node| (node, self.rpc.delivered_bytes(node)))
            .collect()
    }
}
