//! Gives the node's tasks the remedy for damage, and keeps the history on which it depends.

use std::sync::Arc;

use crate::damage::{Cause, Condition, History, NoReplacement, Remedy, decide, file};
use crate::raft::Lineage;
use crate::shared::Shared;

impl Shared {
    pub(crate) fn remedy(&self, condition: Condition) -> Remedy {
        decide(condition, self.check_replacement())
    }

    pub(crate) fn check_replacement(&self) -> Result<(), NoReplacement> {
        self.check_replacement_within(self.repair.config().replacements_per_day)
    }

    pub(crate) fn check_replacement_within(&self, limit: u32) -> Result<(), NoReplacement> {
        let history = self.history.lock();
        history.check_replacement(self.identity.node, limit, self.env.clock.since_epoch())
    }

    /// Makes one attempt, in the background, to rejoin under a new ID if the disk is still full.
    pub(crate) fn request_replacement(&self, cause: Cause) {
        self.repair.progress.lock().requested_replacement = Some(cause);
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
        let (disk, history) = (self.env.disk.clone(), self.history.clone());
        let path = self.config.data_dir.join(History::FILE);
        let save = move || {
            let latest = history.lock().clone();
            file::save(&*disk, &path, &latest);
        };
        let _stopping = self.identity_executor.run(save).await;
    }
}

/// Saves the lineage whenever it changes. Runs until the node stops.
pub(crate) async fn save_lineage(shared: Arc<Shared>, lineage: Lineage) {
    let mut changes = lineage.subscribe();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let tenures = changes.borrow_and_update().values().copied().collect();
        shared.update_history(|it| it.lineage = tenures).await;
    }
}
