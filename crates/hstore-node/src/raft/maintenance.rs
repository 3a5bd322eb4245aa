//! The access to the replica's files that self-repair and joining need.

use std::io;

use hstore_storage::wal::{Wal, WalError};

use super::consensus::Consensus;
use super::snapshot::SnapshotFiles;

impl Consensus {
    /// Fences this node, which makes it rejoin under a new ID.
    pub(crate) fn fence(&self) {
        self.fence.cancel();
    }

    pub(crate) fn snapshot_files(&self) -> &SnapshotFiles {
        &self.snapshots
    }

    pub(crate) fn snapshot_progress(&self) -> u64 {
        self.inbox.progress()
    }

    /// Runs `job` between two writes to the WAL. An error stops the node.
    pub(crate) async fn with_wal<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Wal) -> Result<T, WalError> + Send + 'static,
    ) -> io::Result<T> {
        self.log.writer().with_wal(job).await
    }
}
