//! Installs a snapshot from the leader into the store.
//!
//! A received snapshot gets its file only here, after openraft has saved the vote and truncated
//! conflicting entries. A crash before that leaves the old state.

use std::io;

use super::files::{SnapshotData, SnapshotFiles};

impl SnapshotFiles {
    /// Replaces the store's state with a snapshot. This is crash-atomic: the file is durable under
    /// its final name before the store switches to it, so recovery finds the old or the new state.
    pub(crate) async fn install(&self, data: SnapshotData) -> io::Result<()> {
        let files = self.clone();
        let install = move || {
            let store = &files.store;
            let installed = match data {
                SnapshotData::File(path) => store.install_snapshot(&path).map(|it| (path, it)),
                SnapshotData::Empty => return Ok(()),
                SnapshotData::Received(received) => store.install_received(*received),
            };
            let (path, header) =
                installed.map_err(|error| files.shutdown.fail(error.code(), &error))?;
            files.set_newest(path, header);
            Ok(())
        };
        self.executor().run(install).await?
    }
}
