//! Raises the cluster version (ADR 0039): to the minimum once a quorum supports that, and further
//! once every member does and the rollback window has passed.
//!
//! Invariants:
//! - The window advances only while every member is known to run this release.
//! - A majority that runs an unsupported release is never made to stop.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hstore_core::version::ClusterVersion;
use tokio::time::{Instant, sleep, timeout};

use crate::local_member::LocalMember;
use crate::metadata_files::MetadataFiles;
use crate::peer::Monitor;
use crate::raft::{Consensus, Quorum as _};
use crate::rollback_window::RollbackWindow;

/// A restart of all members lengthens the window by up to this time.
const SAVE_INTERVAL_MS: u64 = 60_000;

/// Writes wait for the minimum version, and a joining member must learn that its cluster is new
/// before it can become the leader.
const SHORT_POLL: Duration = Duration::from_millis(20);

pub(crate) struct VersionRaiser {
    pub(crate) consensus: Consensus,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) monitor: Monitor,
    pub(crate) files: Arc<MetadataFiles>,
}

impl VersionRaiser {
    /// Runs until the cluster version is the highest that this node supports, and revisions are stamped.
    pub(crate) async fn run(self) {
        let consensus = &self.consensus;
        let interval = consensus.timing().election;
        let current = || consensus.store().cluster_version();
        let is_stamping = || {
            consensus
                .store()
                .stamp_clock()
                .is_some_and(|it| it.since_ms > 0)
        };
        let mut counted_until = Instant::now();
        let mut wait = SHORT_POLL;
        while current() < ClusterVersion::SUPPORTED || !is_stamping() {
            // A suspended host, or a jump of its clock, must not use up the window.
            let step = counted_until.elapsed().min(2 * interval);
            counted_until = Instant::now();
            // A new leader first applies its predecessors' entries, which may raise the version.
            if timeout(wait, consensus.replica.own_term_applied())
                .await
                .is_err()
            {
                if self.copy_window_from_leader().await {
                    wait = interval;
                }
                continue;
            }
            let membership = consensus.replica.membership();
            let voters = membership.voters.iter().map(BTreeSet::len).min();
            let is_forming = voters.unwrap_or(0) < self.local.config.initial_voters;
            let members = membership.members.keys().copied();
            let peers: Vec<_> = members.filter(|it| *it != consensus.node()).collect();
            let versions: Vec<_> = peers.iter().map(|it| self.monitor.version(*it)).collect();
            let window = advance(self.files.rollback_window(), &versions, step);
            let version_max = window.version_max(self.local.rollback_window_length(), is_forming);
            let common = common_version(versions.into_iter()).map(|it| it.min(version_max));
            // Writes wait for the minimum, so a member that is down must not delay it. Only a
            // supported release has a report.
            let is_supported =
                |node| node == consensus.node() || self.monitor.report(node).is_some();
            let minimum = membership
                .is_quorum(is_supported)
                .then_some(ClusterVersion::MINIMUM);
            let allowed = common.max(minimum);
            if let Some(version) = allowed.filter(|version| *version > current()) {
                if version > ClusterVersion::PREVIOUS && !window.is_new_cluster {
                    let revision = consensus.store().revision();
                    tracing::info!(%revision, "the rollback window has ended");
                }
                tracing::info!(%version, "raising the cluster version");
                consensus.replication.propose_cluster_version(version).await;
            }
            if current() >= ClusterVersion::MINIMUM && !is_stamping() {
                // The history of times starts with this entry, even if the cluster is idle.
                let _retried = consensus.replication.propose(Vec::new(), None).await;
            }
            self.record_window(window).await;
            if current() < ClusterVersion::MINIMUM {
                sleep(SHORT_POLL).await;
            } else {
                sleep(interval).await;
            }
        }
        self.files.history.lock().rollback_window = None;
    }

    /// Lets this node continue the window if it becomes the leader. Returns false without a leader.
    async fn copy_window_from_leader(&self) -> bool {
        let leader = self.consensus.election.leader();
        let Some(report) = leader.and_then(|leader| self.monitor.report(leader)) else {
            return false;
        };
        let window = report.rollback_window.filter(|it| it.is_for_this_release());
        self.record_window(window.unwrap_or(RollbackWindow::UNSTARTED))
            .await;
        true
    }

    async fn record_window(&self, window: RollbackWindow) {
        let previous = self.files.rollback_window();
        if self.local.is_rollback_window_open()
            && !window.is_new_cluster
            && previous.elapsed_ms == 0
            && window.elapsed_ms > 0
        {
            let length = self.local.rollback_window_length();
            tracing::info!(%length, "every member is upgraded; the rollback window is running");
        }
        if previous.elapsed_ms / SAVE_INTERVAL_MS == window.elapsed_ms / SAVE_INTERVAL_MS {
            self.files.history.lock().rollback_window = Some(window);
        } else {
            self.files
                .update_history(|it| it.rollback_window = Some(window))
                .await;
        }
    }
}

/// Adds `step` of running time. `peers` has the version that each one supports, if it responds.
fn advance(
    mut window: RollbackWindow,
    peers: &[Option<ClusterVersion>],
    step: Duration,
) -> RollbackWindow {
    let mut known = peers.iter().flatten();
    if known.any(|version| *version < ClusterVersion::SUPPORTED) {
        // The whole window follows the last member's upgrade, also after a rollback.
        return RollbackWindow::UNSTARTED;
    }
    if peers.iter().all(Option::is_some) {
        window.elapsed_ms = window.elapsed_ms.saturating_add(step.as_millis() as u64);
    }
    window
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
    fn window_pauses_for_an_absent_member_and_starts_over_for_an_old_one() {
        let old = Some(ClusterVersion(6));
        let own = Some(ClusterVersion::SUPPORTED);
        let step = Duration::from_millis(3);
        let started = advance(RollbackWindow::UNSTARTED, &[], step);
        for (peers, expected) in [([own, own], 6), ([own, None], 3), ([None, old], 0)] {
            assert_eq!(advance(started, &peers, step).elapsed_ms, expected);
        }
    }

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
