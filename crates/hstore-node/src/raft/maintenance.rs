//! The access to the replica's files and disk that self-repair and health checks need.

use std::io;

use hstore_storage::wal::{Wal, WalError};
use tokio::time::Instant;

use super::consensus::Consensus;
use super::disk_health::{Activity, DiskHealth, Grade};
use super::log_damage::LogDamage;
use super::snapshot::SnapshotFiles;

impl Consensus {
    pub(crate) fn snapshot_files(&self) -> &SnapshotFiles {
        &self.snapshots
    }

    pub(crate) fn log_damage(&self) -> &LogDamage {
        &self.log.damage
    }

    pub(crate) fn disk(&self) -> &DiskHealth {
        &self.disk
    }

    /// Updates the verdict on the disk. Call it once per `Timing::disk_sample`.
    pub(crate) fn sample_disk(&self) {
        // A flush matters only while apply waits for it. Each of its steps shrinks the buffer.
        let flushes = self.store.needs_flush().then(|| Activity {
            completed: self.store.stats().write_buffer_bytes,
            pending: 1,
        });
        let activities = [
            ("WAL syncs", self.log.writer().activity()),
            ("WAL reads", self.log.read_activity()),
            ("store flushes", flushes.unwrap_or_default()),
        ];
        if self.disk.sample(activities, self.timing.disk_sample) {
            drop(self.log.writer().rewrite_vote());
        }
        self.disk
            .update_blocked(self.is_leader(), self.unsaved_leader().is_some());
    }

    /// Syncs the WAL, because an idle disk may have failed unnoticed, and grades the disk.
    pub(crate) async fn test_disk(&self) -> Option<Grade> {
        if self.disk.is_stuck() {
            return None;
        }
        // It would sync none of a new leader's entries.
        if self.is_out_of_memory() {
            return Some(Grade::Unhealthy);
        }
        let started_at = Instant::now();
        self.log.writer().rewrite_vote().await.ok()?.ok()?;
        let is_fast = started_at.elapsed() < 2 * self.timing.disk_sample;
        Some(self.disk.grade(is_fast))
    }

    /// Runs `job` between two writes to the WAL. An error stops the node.
    pub(crate) async fn with_wal<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Wal) -> Result<T, WalError> + Send + 'static,
    ) -> io::Result<T> {
        self.log.writer().with_wal(job).await
    }
}
