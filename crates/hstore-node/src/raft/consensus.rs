//! The handle through which the rest of the node reaches the parts of its Raft replica.

use std::sync::Arc;

use hstore_core::id::NodeId;
use hstore_storage::store::Store;
use tokio::time::Instant;

use super::apply::Apply;
use super::election::Election;
use super::follower::Follower;
use super::log::LocalLog;
use super::log::disk_health::{Activity, Grade};
use super::reconfiguration::Reconfiguration;
use super::replica::Replica;
use super::replication::Replication;
use crate::cluster_time::ClusterClock;
use crate::timing::Timing;

/// The parts of the replica, each of which uses only those before it. Clones share them.
#[derive(Clone)]
pub(crate) struct Consensus {
    pub(crate) log: Arc<LocalLog>,
    pub(crate) apply: Arc<Apply>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) election: Arc<Election>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) follower: Arc<Follower>,
    pub(crate) reconfiguration: Arc<Reconfiguration>,
}

impl Consensus {
    pub(crate) fn node(&self) -> NodeId {
        self.replica.node
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.apply.store
    }

    pub(crate) fn timing(&self) -> &Timing {
        &self.replica.timing
    }

    /// Returns the clock that keeps the cluster's time.
    pub(crate) fn cluster_clock(&self) -> &Arc<ClusterClock> {
        &self.replication.cluster_clock
    }

    /// Updates the verdict on the disk. Call it once per `Timing::disk_sample`.
    pub(crate) fn sample_disk(&self) {
        // A flush matters only while apply waits for it. Each of its steps shrinks the buffer.
        let flushes = self.apply.store.needs_flush().then(|| Activity {
            completed: self.apply.store.stats().write_buffer_bytes,
            pending: 1,
        });
        let activities = [
            ("WAL syncs", self.log.entries.writer().activity()),
            ("WAL reads", self.log.entries.read_activity()),
            ("store flushes", flushes.unwrap_or_default()),
        ];
        if self
            .log
            .disk
            .sample(activities, self.replica.timing.disk_sample)
        {
            drop(self.log.entries.writer().rewrite_vote());
        }
        self.log.disk.update_blocked(
            self.election.is_leader(),
            self.election.unsaved_leader().is_some(),
        );
    }

    /// Syncs the WAL, because an idle disk may have failed unnoticed, and grades the disk.
    pub(crate) async fn test_disk(&self) -> Option<Grade> {
        if self.log.disk.is_stuck() {
            return None;
        }
        // It would sync none of a new leader's entries.
        if self.election.is_out_of_memory() {
            return Some(Grade::Unhealthy);
        }
        let started_at = Instant::now();
        self.log.entries.writer().rewrite_vote().await.ok()?.ok()?;
        let is_fast = started_at.elapsed() < 2 * self.replica.timing.disk_sample;
        Some(self.log.disk.grade(is_fast))
    }
}
