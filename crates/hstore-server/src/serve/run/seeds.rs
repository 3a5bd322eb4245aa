//! Keeps probing a member's seeds, to notice a second cluster and to find peers that have moved.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, NodeId};
use hstore_core::peer_url::{host_port, is_url};
use hstore_node::Node;
use hstore_runtime::recovery;
use hstore_term::CommandError;
use hstore_tls::Security;
use tokio::time::{sleep, timeout};

use super::gate::{Cause, Gate};
use crate::serve::admission::enroll::NodeCredentials;
use crate::settings::Settings;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Refuses clients while a node that this one was told to form a cluster with belongs to another.
/// A cluster with a majority of the expected size is exempt, so that a stale seed cannot stop it.
pub(super) struct SplitGuard {
    gate: Arc<Gate>,
    /// 0 if the seeds may belong to any cluster.
    expected: usize,
    /// The clusters from which this one was recovered. It has fenced their members.
    predecessors: Vec<ClusterId>,
}

impl SplitGuard {
    /// Closes the gate until the first round of probes, unless the cluster is exempt.
    pub(super) fn new(
        node: &Node,
        settings: &Settings,
        data: &Path,
        gate: Arc<Gate>,
    ) -> Result<SplitGuard, CommandError> {
        let joined = if settings.join_peers {
            settings.seeds.len() + 1
        } else {
            0
        };
        let guard = SplitGuard {
            gate,
            expected: settings
                .bootstrap_expect
                .map_or(joined, |count| count as usize),
            predecessors: recovery::predecessors(data)?
                .into_iter()
                .map(|(cluster, _)| cluster)
                .collect(),
        };
        // A forming cluster is exempt by the time that it serves.
        let must_probe = guard.applies(node) && !guard.gate.has(Cause::Forming);
        guard.gate.set(Cause::ForeignSeed, must_probe);
        Ok(guard)
    }

    fn applies(&self, node: &Node) -> bool {
        // A joining node has no members yet, and nothing to serve.
        (1..=self.expected / 2).contains(&node.leader_state().borrow().membership.members.len())
    }

    fn update(&self, node: &Node, clusters: &[Option<ClusterId>]) {
        let is_foreign =
            |id: &Option<ClusterId>| id.is_none_or(|id| !self.predecessors.contains(&id));
        self.gate.set(
            Cause::ForeignSeed,
            self.applies(node) && clusters.iter().any(is_foreign),
        );
    }
}

/// Probes the seeds every second while there is no leader, and otherwise less and less often. Keeps
/// the seeds of other clusters in `foreign`. Never returns.
pub(super) async fn monitor(
    node: Node,
    security: Security,
    seeds: Vec<String>,
    foreign: Arc<Mutex<Vec<String>>>,
    guard: SplitGuard,
) {
    let credentials = NodeCredentials {
        security: &security,
        token: None,
    };
    let mut state = node.leader_state();
    let mut interval = INTERVAL_MIN / 2;
    loop {
        let (clusters, found): (Vec<_>, Vec<_>) =
            round(&node, credentials, &seeds).await.into_iter().unzip();
        guard.update(&node, &clusters);
        let refuses_clients = guard.gate.has(Cause::ForeignSeed);
        let before = {
            let mut foreign = foreign.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *foreign, found.clone())
        };
        for seed in found.iter().filter(|seed| !before.contains(seed)) {
            tracing::error!(
                seed,
                refuses_clients,
                "a seed belongs to another cluster; clients that use both see different data. Keep \
                 one cluster, and restart the other nodes with empty directories"
            );
        }
        interval = if guard.applies(&node) {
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
async fn round(
    node: &Node,
    credentials: NodeCredentials<'_>,
    seeds: &[String],
) -> Vec<(Option<ClusterId>, String)> {
    // The member list has the current scheme of a seed.
    let (roster, mut seeds) = (node.roster(), seeds.to_vec());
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
                let (name, id) = (other.cluster_name, ClusterId(other.cluster_id));
                foreign.push((Some(id), format!("{host} belongs to cluster {name} ({id})")));
            }
            // Every cluster has a CA of its own. A member may merely lack the pre-shared secret.
            Err(error)
                if error.code == ErrorCode::AuthFailed
                    && credentials.security.trust().is_some()
                    && credentials.security.secret().is_none() =>
            {
                foreign.push((None, format!("{host} has a certificate of another CA")));
            }
            Ok(_) | Err(_) => {}
        }
    }
    foreign
}
