//! Notices that another survivor of the same cluster was recovered too. `recover` cannot see that
//! while both are stopped.
//!
//! Invariant: a recovered node that is still alone serves no client before it has asked the former
//! members. It listens before it asks, so at least one of two survivors finds the other.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hstore_core::id::ClusterId;
use hstore_node::Node;
use hstore_tls::Security;
use tokio::time::sleep;

use crate::serve::files::FORMER_PEERS;
use crate::serve::gate::Cause;
use crate::serve::gate::split::{Foreign, SplitDetector};
use crate::serve::join::enroll::NodeCredentials;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Returns the task that probes the former members until another member joins, if one is needed.
pub(super) fn monitor(
    node: Node,
    security: Security,
    data: &Path,
    split: Arc<SplitDetector>,
) -> Option<impl Future<Output = ()> + use<>> {
    let text = std::fs::read_to_string(data.join(FORMER_PEERS)).ok()?;
    let addresses: Vec<String> = text.lines().map(str::to_owned).collect();
    if addresses.is_empty() || split.predecessors.is_empty() || !is_alone(&node) {
        return None;
    }
    split.gate.set(Cause::OtherSurvivor, true);
    Some(async move {
        // A node that has begun to serve continues, and only reports the other one.
        let mut is_closed = true;
        let mut interval = INTERVAL_MIN;
        while is_alone(&node) {
            let found = round(&node, &security, &addresses).await;
            is_closed = split.report(&node, Cause::OtherSurvivor, &found, is_closed);
            sleep(interval).await;
            if !is_closed {
                interval = INTERVAL_MAX.min(2 * interval);
            }
        }
        split.report(&node, Cause::OtherSurvivor, &[], false);
    })
}

fn is_alone(node: &Node) -> bool {
    node.leader_state().borrow().membership.members.len() <= 1
}

/// Returns the nodes of other clusters with the same name, apart from those that this one replaced.
async fn round(node: &Node, security: &Security, addresses: &[String]) -> Vec<Foreign> {
    let token = None;
    let credentials = NodeCredentials { security, token };
    let probed = join_all(addresses.iter().map(|it| credentials.probe(it))).await;
    let name = node.status().cluster_name;
    let responses = probed.into_iter().flatten().flatten();
    let others = responses.filter_map(|(candidate, result)| {
        let other = result
            .ok()
            .filter(|it| it.cluster_name == name && it.cluster_id != 0)?;
        let id = ClusterId(other.cluster_id);
        let is_rival = id != node.cluster_id() && !node.topology().has_replaced(id);
        is_rival.then(|| Foreign::member(&candidate.host, &name, id))
    });
    others.collect()
}
