//! Deprecated aliases for names that were exported by an earlier release.
//!
//! A module `in_x` is re-exported by the module `x`.
#![allow(missing_docs, reason = "each deprecation note names the replacement")]

use bytes::Bytes;
use hstore_core::id::{LogId, Revision};
use hstore_core::key::KeyRange;
use hstore_core::outcome::Outcome;

use crate::backup::BackupStream;
use crate::disk::memory::MemoryDisk;
use crate::snapshot::SnapshotReader;
use crate::store::{ApplyItem, HistoryRead, Progress, Store, StoreFault, StoreStats};
use crate::wal::{PurgedSegments, Wal, WalError};

pub(crate) mod in_backup {

    #[deprecated(note = "renamed to `BackupStream`")]
    pub type Outgoing = crate::backup::BackupStream;
}

pub(crate) mod in_disk {

    #[deprecated(note = "use `io::Error::raw_os_error`")]
    pub fn is_out_of_descriptors(error: &dyn std::fmt::Display) -> bool {
        let text = error.to_string();
        text.contains("(os error 23)") || text.contains("(os error 24)")
    }
}

pub(crate) mod in_engine {

    #[deprecated(note = "renamed to `directory`")]
    pub mod folders {

        pub use crate::engine::directory::*;

        #[deprecated(note = "renamed to `DirectorySource`")]
        pub type FolderSource = crate::engine::directory::DirectorySource;
    }
}

pub(crate) mod in_os {

    #[deprecated(note = "renamed to `DirectoryLock`")]
    pub type FolderLock = crate::os::DirectoryLock;
}

pub(crate) mod in_store {
    use std::path::{Path, PathBuf};
    use std::sync::Arc;

    use hstore_core::record::Record;

    use crate::disk::Disk;
    use crate::snapshot::{SnapshotHeader, SnapshotReader};
    use crate::store::{NewCluster, StoreError};

    #[deprecated(note = "renamed to `detach`")]
    pub fn alone(record: &Record) -> Record {
        crate::store::detach(record)
    }

    #[deprecated(note = "renamed to `OpenOutcome`")]
    pub use crate::store::OpenOutcome as Opened;

    #[deprecated(note = "renamed to `ResponseBudget`")]
    pub use crate::store::ResponseBudget as Room;

    #[deprecated(note = "renamed to `HistoryRefusal`")]
    pub use crate::store::HistoryRefusal as Untold;

    #[deprecated(note = "renamed to `HistoryRead`")]
    pub use crate::store::HistoryRead as Recall;

    #[deprecated(note = "renamed to `HistoryChunk`")]
    pub type Stretch = crate::store::HistoryChunk;

    #[deprecated(note = "renamed to `NewCluster`")]
    pub type Founding = crate::store::NewCluster;

    #[deprecated(note = "renamed to `InitialSnapshotWriter`")]
    pub type SeedWriter = crate::store::InitialSnapshotWriter;

    #[deprecated(note = "renamed to `restore_snapshot`")]
    pub fn refound(
        reader: SnapshotReader,
        disk: Arc<dyn Disk>,
        dir: &Path,
        cluster: &NewCluster,
        bump: u64,
        compacted: bool,
    ) -> Result<(PathBuf, SnapshotHeader), StoreError> {
        crate::store::restore_snapshot(reader, disk, dir, cluster, bump, compacted)
    }
}

impl BackupStream {
    #[deprecated(note = "renamed to `new`")]
    pub fn of(reader: SnapshotReader) -> BackupStream {
        Self::new(reader)
    }
}

impl MemoryDisk {
    #[deprecated(note = "renamed to `is_offline`")]
    pub fn is_dark(&self) -> bool {
        self.is_offline()
    }
}

impl StoreStats {
    #[deprecated(note = "renamed to `used_bytes`")]
    pub fn room_bytes(&self) -> u64 {
        self.used_bytes()
    }
}

impl Store {
    #[deprecated(note = "use `apply_entry`")]
    pub fn apply(&self, id: LogId, item: ApplyItem) -> Result<Vec<Outcome>, StoreFault> {
        let outcomes = self.apply_entry(id, item)?;
        Ok(outcomes.into_iter().map(Outcome::from).collect())
    }

    #[deprecated(note = "renamed to `maintain_timed`")]
    pub fn maintain_from<T>(&self, now: impl Fn() -> T) -> Result<(Progress, T), StoreFault> {
        self.maintain_timed(now)
    }

    #[deprecated(note = "renamed to `changes_from`")]
    pub fn recall(
        &self,
        keys: &[KeyRange],
        from: Revision,
        bytes_max: usize,
    ) -> Result<HistoryRead, StoreFault> {
        self.changes_from(keys, from, bytes_max)
    }

    #[deprecated(note = "renamed to `key_changes_from`")]
    pub fn recall_key(
        &self,
        key: &Bytes,
        from: Revision,
        bytes_max: usize,
    ) -> Result<HistoryRead, StoreFault> {
        self.key_changes_from(key, from, bytes_max)
    }

    #[deprecated(note = "renamed to `request_full_reclaim`")]
    pub fn tidy(&self) {
        self.request_full_reclaim();
    }

    #[deprecated(note = "renamed to `needs_flush`")]
    pub fn recent_is_full(&self) -> bool {
        self.needs_flush()
    }
}

impl Wal {
    #[deprecated(note = "renamed to `purge_deferred`")]
    pub fn let_go(&mut self, upto: LogId) -> Result<Option<PurgedSegments>, WalError> {
        self.purge_deferred(upto)
    }
}
