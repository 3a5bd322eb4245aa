//! Holds back the entry that needed a damaged value in the last process, until that is repaired.
//!
//! A partly applied entry cannot be undone, so the first attempt costs a restart. Meanwhile the node
//! keeps voting and appending, because its log is intact.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hstore_core::id::LogIndex;
use hstore_storage::store::Store;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct ApplyHold {
    pub(in crate::raft) entry: Option<LogIndex>,
    is_active: AtomicBool,
    /// The entry that has failed in this process.
    pub(crate) failed_entry: OnceLock<LogIndex>,
}

impl ApplyHold {
    pub(crate) fn before(entry: Option<LogIndex>) -> ApplyHold {
        ApplyHold {
            entry,
            ..ApplyHold::default()
        }
    }

    /// Returns whether the state machine has stopped before the entry.
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Waits for the repair. If the replica `is_given_up` first, the hold stays active for good.
    pub(in crate::raft) async fn wait(&self, store: &Store, is_given_up: impl Fn() -> bool) {
        loop {
            let is_damaged = !store.damaged_segments().is_empty();
            self.is_active.store(is_damaged, Ordering::Relaxed);
            if !is_damaged || is_given_up() {
                return;
            }
            sleep(POLL).await;
        }
    }
}
