//! Writes the small files beside the log: the identity, and the history that repairs depend on.
//!
//! Invariant: one executor runs all writes, so an older state never replaces a newer one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_storage::disk::{Disk, OpenMode, lacks_descriptors};

use crate::damage::{History, NoReplacement, file};
use crate::env::{Env, Executor};
use crate::identity::IdentityError;
use crate::raft::Lineage;
use crate::rollback_window::RollbackWindow;
use crate::runtime::Shutdown;
use crate::sync::Mutex;

pub(crate) struct MetadataFiles {
    pub(crate) node: NodeId,
    pub(crate) env: Env,
    pub(crate) dir: PathBuf,
    pub(crate) executor: Executor,
    pub(crate) shutdown: Shutdown,
    pub(crate) history: Arc<Mutex<History>>,
}

impl MetadataFiles {
    /// Changes identity files in the data directory. On failure, stops the node and returns false.
    pub(crate) async fn write_identity(
        &self,
        write: impl FnOnce(&dyn Disk, &Path) -> Result<(), IdentityError> + Send + 'static,
    ) -> bool {
        let disk = self.env.disk.clone();
        let dir = self.dir.clone();
        let writing = self.executor.run(move || {
            let error = write(&*disk, &dir).err()?;
            // `IdentityError` keeps only the text of its cause.
            let code = match disk.open(&dir, OpenMode::Read) {
                Err(cause) if lacks_descriptors(&cause) => ErrorCode::DataUnusable,
                _ => ErrorCode::DiskFailed,
            };
            Some((code, error))
        });
        match writing.await {
            Ok(None) => return true,
            Ok(Some((code, error))) => self.shutdown.fail(code, &error),
            Err(closed) => self.shutdown.fail(ErrorCode::DiskFailed, &closed),
        };
        false
    }

    /// Edits the history, and saves it if that changed anything.
    pub(crate) async fn update_history(&self, edit: impl FnOnce(&mut History)) {
        {
            let mut history = self.history.lock();
            let before = history.clone();
            edit(&mut history);
            if *history == before {
                return;
            }
        }
        let disk = self.env.disk.clone();
        let history = self.history.clone();
        let path = self.dir.join(History::FILE);
        let save = move || {
            let latest = history.lock().clone();
            file::save(&*disk, &path, &latest);
        };
        let _stopping = self.executor.run(save).await;
    }

    pub(crate) fn check_replacement_within(&self, limit: u32) -> Result<(), NoReplacement> {
        let history = self.history.lock();
        history.check_replacement(self.node, limit, self.env.clock.since_epoch())
    }

    pub(crate) fn rollback_window(&self) -> RollbackWindow {
        let recorded = self.history.lock().rollback_window;
        recorded.unwrap_or(RollbackWindow::UNSTARTED)
    }
}

/// Saves the lineage whenever it changes. Runs until the node stops.
pub(crate) async fn save_lineage(files: Arc<MetadataFiles>, lineage: Lineage) {
    let mut changes = lineage.subscribe();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let tenures = changes.borrow_and_update().values().copied().collect();
        files.update_history(|it| it.lineage = tenures).await;
    }
}
