//! Writes a snapshot of the applied state.

use std::io;
use std::sync::Arc;

use hstore_storage::store::Store;
use openraft::storage::RaftSnapshotBuilder;

use crate::raft::log::writer::LogWriter;
use crate::raft::snapshot::{Snapshot, SnapshotData, SnapshotFiles, file_snapshot};
use crate::raft::types::{Meta, TypeConfig};

pub(crate) struct Builder {
    pub(crate) store: Arc<Store>,
    pub(crate) snapshots: SnapshotFiles,
    pub(crate) log: LogWriter,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        if self.store.applied().0.is_none() {
            return Ok(Snapshot {
                meta: Meta::default(),
                snapshot: SnapshotData::Empty,
            });
        }
        let files = self.snapshots.clone();
        let store = self.store.clone();
        let log = self.log.clone();
        let build = move || {
            let failed = |fault| files.shutdown.store_failed(&store, &fault);
            let (path, header) = store.checkpoint().map_err(failed)?;
            let snapshot = file_snapshot(path.clone(), &header)?;
            log.repeat_state();
            // The file is durable now. Only from here on may the log be purged up to it.
            files.set_newest(path, header);
            Ok(snapshot)
        };
        self.snapshots.executor().run(build).await?
    }
}
