//! Keeps probing a member's seeds, to notice a second cluster and to find peers that have moved.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, NodeId};
use hstore_core::peer_url::{host_port, is_url};
use hstore_node::Node;
use hstore_tls::Security;
use tokio::time::{sleep, timeout};

use crate::serve::gate::Cause;
use crate::serve::gate::split::{Foreign, SplitDetector};
use crate::serve::join::enroll::NodeCredentials;
use crate::settings::Settings;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Returns the task that probes the seeds: every second while there is no leader, and otherwise less
/// and less often. A cluster that they could overrule refuses clients until its first round.
pub(super) fn monitor(
    node: Node,
    security: Security,
    settings: &Settings,
    split: Arc<SplitDetector>,
) -> impl Future<Output = ()> + use<> {
    let joined = if settings.join_peers {
        settings.seeds.len() + 1
    } else {
        0
    };
    let expected = settings
        .bootstrap_expect
        .map_or(joined, |count| count as usize);
    // A forming cluster has a majority by the time that it serves.
    let must_probe = is_minority(&node, expected) && !split.gate.has(Cause::Forming);
    split.gate.set(Cause::ForeignSeed, must_probe);
    run(node, security, settings.seeds.clone(), expected, split)
}

/// A stale seed cannot stop a cluster with a majority of the `expected` size. A joining node has no
/// members yet, and nothing to serve.
fn is_minority(node: &Node, expected: usize) -> bool {
    (1..=expected / 2).contains(&node.leader_state().borrow().membership.members.len())
}

async fn run(
    node: Node,
    security: Security,
    seeds: Vec<String>,
    expected: usize,
    split: Arc<SplitDetector>,
) {
    let credentials = NodeCredentials {
        security: &security,
        token: None,
    };
    let mut state = node.leader_state();
    let mut interval = INTERVAL_MIN / 2;
    loop {
        let found = round(&node, credentials, &seeds).await;
        let is_smaller = is_minority(&node, expected);
        split.report(&node, Cause::ForeignSeed, &found, is_smaller);
        interval = if is_smaller {
            INTERVAL_MIN
        } else {
            INTERVAL_MAX.min(interval * 2)
        };
        sleep(INTERVAL_MIN).await;
        let leaderless = state.wait_for(|state| state.leader.is_none());
        drop(timeout(interval.saturating_sub(INTERVAL_MIN), leaderless).await);
    }
}

/// Passes the members' addresses on to a node without a leader, and returns the foreign seeds.
async fn round(node: &Node, credentials: NodeCredentials<'_>, seeds: &[String]) -> Vec<Foreign> {
    // The member list has the current scheme of a seed.
    let roster = node.roster();
    let mut seeds = seeds.to_vec();
    for url in roster
        .peer_addresses()
        .into_values()
        .filter(|url| is_url(url))
    {
        for seed in seeds
            .iter_mut()
            .filter(|seed| host_port(seed) == host_port(url))
        {
            url.clone_into(seed);
        }
    }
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
                let name = other.cluster_name;
                let id = ClusterId(other.cluster_id);
                foreign.push(Foreign::member(&host, &name, id));
            }
            // Every cluster has a CA of its own.
            Err(error)
                if error.code == ErrorCode::AuthFailed
                    && credentials.security.trust().is_some() =>
            {
                foreign.push(Foreign {
                    cluster: None,
                    description: format!("{host} has a certificate of another CA"),
                });
            }
            Ok(_) | Err(_) => {}
        }
    }
    foreign
}
