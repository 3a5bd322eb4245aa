//! The access to the replica's files that self-repair and joining need.

use std::io;

use hstore_storage::wal::{Wal, WalError};

use super::consensus::Consensus;
use super::log_damage::LogDamage;
use super::snapshot::SnapshotFiles;

impl Consensus {
    pub(crate) fn snapshot_files(&self) -> &SnapshotFiles {
        &self.snapshots
    }

    pub(crate) fn log_damage(&self) -> &LogDamage {
        &self.log.damage
    }

    pub(crate) fn snapshot_progress(&self) -> u64 {
        self.inbox.progress()
    }

    /// Returns whether a snapshot transfer temporarily takes disk space. An interrupted transfer
    /// is discarded, so call this only if the space is needed.
    pub(crate) fn release_transfer_space(&self) -> bool {
        self.inbox.release_space()
    }

    /// Runs `job` between two writes to the WAL. An error stops the node.
    pub(crate) async fn with_wal<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Wal) -> Result<T, WalError> + Send + 'static,
    ) -> io::Result<T> {
        self.log.writer().with_wal(job).await
    }
}
