//! Raises the cluster version once every member supports a higher one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use hstore_core::version::ClusterVersion;
use tokio::time::{sleep, timeout};

use crate::shared::Shared;

/// Runs until the cluster version is the highest that this node supports, and revisions are stamped.
pub(crate) async fn raise(shared: Arc<Shared>) {
    let consensus = &shared.consensus;
    let interval = consensus.timing().election;
    let current = || consensus.store().cluster_version();
    let is_stamping = || {
        consensus
            .store()
            .stamp_clock()
            .is_some_and(|it| it.since_ms > 0)
    };
    while current() < ClusterVersion::SUPPORTED || !is_stamping() {
        // A new leader first applies its predecessors' entries, which may raise the version.
        if timeout(interval, consensus.own_term_applied())
            .await
            .is_err()
        {
            continue;
        }
        let members = consensus.membership().members.into_keys();
        let peers: Vec<_> = members
            .filter(|node| *node != shared.identity.node)
            .collect();
        let can_stamp = peers.iter().all(|it| {
            shared
                .monitor
                .report(*it)
                .is_some_and(|it| it.stores_stamps)
        });
        consensus
            .peers_store_stamps
            .store(can_stamp, Ordering::Relaxed);
        let common = common_version(peers.iter().map(|peer| shared.monitor.version(*peer)));
        if let Some(version) = common.filter(|version| *version > current()) {
            tracing::info!(%version, "raising the cluster version");
            consensus.propose_cluster_version(version).await;
        }
        if can_stamp && current() >= ClusterVersion::TOPOLOGY && !is_stamping() {
            // The history of times starts with this entry, even if the cluster is idle.
            let _retried = consensus.propose(Vec::new(), None).await;
        }
        sleep(interval).await;
    }
}

/// Returns the highest version that this node and all its peers support, if all are known.
fn common_version(
    mut peers: impl Iterator<Item = Option<ClusterVersion>>,
) -> Option<ClusterVersion> {
    peers.try_fold(ClusterVersion::SUPPORTED, |lowest, peer| {
        Some(lowest.min(peer?))
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn common_version_is_the_minimum_and_needs_every_member() {
        let [old, own, new] = [
            ClusterVersion::INITIAL,
            ClusterVersion::SUPPORTED,
            ClusterVersion(99),
        ]
        .map(Some);
        for (peers, expected) in [
            (&[][..], own),
            (&[new, new], own),
            (&[own, old], old),
            (&[own, None], None),
        ] {
            assert_eq!(common_version(peers.iter().copied()), expected);
        }
    }
}
