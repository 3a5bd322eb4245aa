//! Finds the members that cannot catch up, because clients write faster than they receive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hstore_core::id::NodeId;
use tokio::time::{Instant, sleep};

use crate::shared::Shared;
use crate::status::SlowLink;

/// A member must be behind at both ends of a period, so that a short burst is not reported.
const PERIOD: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        let (started_at, appended) = (Instant::now(), shared.consensus.appended_bytes());
        let before = lagging_members(&shared);
        sleep(PERIOD).await;
        let rate = |bytes: u64| bytes / started_at.elapsed().as_secs();
        let written = rate(shared.consensus.appended_bytes() - appended);
        let slow = lagging_members(&shared)
            .into_iter()
            .filter_map(|(node, delivered)| {
                let received = rate(delivered.checked_sub(*before.get(&node)?)?);
                // A member that receives nothing has another problem.
                (1..written).contains(&received).then_some(SlowLink {
                    name: shared.recorded_member(node)?.name,
                    written_bytes_per_second: written,
                    received_bytes_per_second: received,
                })
            });
        *shared.slow_links.lock() = slow.collect();
    }
}

/// Returns the bytes delivered so far to each member that is behind, if this node leads.
fn lagging_members(shared: &Shared) -> BTreeMap<NodeId, u64> {
    let is_behind = |node: &NodeId| {
        let report = shared.monitor.report(*node);
        shared.consensus.is_leader() && report.is_some_and(|it| it.is_caught_up == Some(false))
    };
    let members = shared.consensus.membership().members.into_keys();
    members
        .filter(is_behind)
        .map(|node| (node, shared.rpc.delivered_bytes(node)))
        .collect()
}
