//! This node's log: its entries and vote, the snapshots that replace old entries, and their disk.

pub(super) mod admission;
pub(super) mod backlog;
pub(super) mod damage;
pub(super) mod disk_health;
pub(super) mod entries;
pub(super) mod writer;

use std::io;

use hstore_core::id::{LogId, NodeId};
use hstore_storage::wal::{Wal, WalError, WalStats};
use tokio::time::Instant;

use self::backlog::Hold;
use self::damage::LogDamage;
use self::disk_health::DiskHealth;
use self::entries::Log;
use crate::raft::snapshot::SnapshotFiles;

/// The durable state of the replica.
pub(crate) struct LocalLog {
    pub(super) entries: Log,
    pub(super) snapshots: SnapshotFiles,
    pub(super) disk: DiskHealth,
}

impl LocalLog {
    pub(crate) fn disk(&self) -> &DiskHealth {
        &self.disk
    }

    pub(crate) fn snapshot_files(&self) -> &SnapshotFiles {
        &self.snapshots
    }

    pub(crate) fn log_damage(&self) -> &LogDamage {
        &self.entries.damage
    }

    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.entries.bounds().1
    }

    /// Returns the index of the last entry that the log no longer has, or 0.
    pub(crate) fn purged_index(&self) -> u64 {
        self.entries.bounds().0.map_or(0, |purged| purged.index.0)
    }

    pub(crate) fn log_stats(&self) -> WalStats {
        self.entries.writer().stats()
    }

    /// Returns the payload bytes appended since startup.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.entries.appended_bytes()
    }

    /// Lets clients' proposals add `bytes` more to the log, or any amount.
    pub(crate) fn pace_log(&self, bytes: Option<u64>) {
        self.entries.pace(bytes);
    }

    /// Returns whether proposals must wait for the next call of `pace_log`.
    pub(crate) fn is_log_paused(&self) -> bool {
        self.entries.is_paused()
    }

    /// Starts syncing the entries whose sync this follower has deferred.
    pub(super) fn sync_deferred(&self) {
        self.entries.writer().sync_deferred();
    }

    /// Runs `job` between two writes to the WAL. An error stops the node.
    pub(crate) async fn with_wal<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Wal) -> Result<T, WalError> + Send + 'static,
    ) -> io::Result<T> {
        self.entries.writer().with_wal(job).await
    }

    pub(crate) fn hold_log(&self, hold: Option<Hold>) {
        self.entries.backlog().set_hold(hold);
    }

    /// Returns the last entry covered by a synced snapshot file.
    pub(crate) fn snapshot_log_id(&self) -> Option<LogId> {
        self.snapshots.last_log_id()
    }

    /// Returns whether the newest snapshot file failed verification.
    pub(crate) fn is_snapshot_damaged(&self) -> bool {
        self.snapshots.is_damaged()
    }

    /// Ends the transfer of a snapshot to `node`, and starts none before `until`.
    pub(crate) fn postpone_snapshot(&self, node: NodeId, until: Instant) {
        self.snapshots.postpone(node, until);
    }

    /// Writes pending changes and closes the log. Must be called after `stop`.
    pub(crate) async fn close_log(&self) -> std::io::Result<()> {
        self.entries.writer().close().await
    }
}
