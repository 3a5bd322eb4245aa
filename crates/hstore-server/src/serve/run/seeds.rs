//! Keeps probing a member's seeds, to notice a second cluster and to find peers that have moved.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, NodeId};
use hstore_node::Node;
use hstore_tls::Security;
use tokio::time::{sleep, timeout};

use crate::serve::admission::enroll::NodeCredentials;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Probes the seeds every second while there is no leader, and otherwise less and less often. Keeps
/// the seeds of other clusters in `foreign`. Never returns.
pub(super) async fn monitor(
    node: Node,
    security: Security,
    seeds: Vec<String>,
    foreign: Arc<Mutex<Vec<String>>>,
) {
    let credentials = NodeCredentials {
        security: &security,
        token: None,
    };
    let mut state = node.leader_state();
    let mut interval = INTERVAL_MIN / 2;
    loop {
        let found = round(&node, credentials, &seeds).await;
        let before = {
            let mut foreign = foreign.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *foreign, found.clone())
        };
        for seed in found.iter().filter(|seed| !before.contains(seed)) {
            tracing::error!(
                seed,
                "a seed belongs to another cluster; clients that use both see different data"
            );
        }
        interval = INTERVAL_MAX.min(interval * 2);
        sleep(INTERVAL_MIN).await;
        let leaderless = state.wait_for(|state| state.leader.is_none());
        drop(timeout(interval.saturating_sub(INTERVAL_MIN), leaderless).await);
    }
}

/// Passes the members' addresses on to a node without a leader, and returns the foreign seeds.
async fn round(node: &Node, credentials: NodeCredentials<'_>, seeds: &[String]) -> Vec<String> {
    let probed = join_all(seeds.iter().map(|seed| credentials.probe(seed))).await;
    let has_leader = node.leader_state().borrow().leader.is_some();
    let mut foreign = Vec::new();
    for (candidate, result) in probed.into_iter().flatten().flatten() {
        let host = candidate.host;
        match result {
            Ok(other) if other.cluster_id == node.cluster_id().0 && !has_leader => {
                node.hint_peer_address(NodeId(other.node_id), other.peer_address);
            }
            Ok(other) if ![0, node.cluster_id().0].contains(&other.cluster_id) => {
                let (name, id) = (other.cluster_name, ClusterId(other.cluster_id));
                foreign.push(format!("{host} belongs to cluster {name} ({id})"));
            }
            // Every cluster has a CA of its own. A member may merely lack the pre-shared secret.
            Err(error)
                if error.code == ErrorCode::AuthFailed
                    && credentials.security.trust().is_some()
                    && credentials.security.secret().is_none() =>
            {
                foreign.push(format!("{host} has a certificate of another CA"));
            }
            Ok(_) | Err(_) => {}
        }
    }
    foreign
}
