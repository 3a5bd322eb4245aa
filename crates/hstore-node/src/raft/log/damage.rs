//! Passes the damage that replication finds in the WAL to self-repair.
//!
//! Stopping the node would make it worse: only the running process knows that the damaged bytes
//! held no newer vote.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use hstore_storage::wal::WalError;

use crate::sync::Mutex;

#[derive(Default)]
pub(crate) struct LogDamage {
    has_repair: AtomicBool,
    pending: Mutex<Option<WalError>>,
}

impl LogDamage {
    /// Promises that a task will act on the reports.
    pub(crate) fn enable_repair(&self) {
        self.has_repair.store(true, Relaxed);
    }

    /// Reports a failed read of applied entries. Returns whether self-repair will handle it.
    pub(in crate::raft) fn report(&self, error: &WalError) -> bool {
        let is_handled = error.damage().is_some() && self.has_repair.load(Relaxed);
        if is_handled {
            *self.pending.lock() = Some(error.clone());
        }
        is_handled
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.pending.lock().is_some()
    }

    pub(crate) fn take(&self) -> Option<WalError> {
        self.pending.lock().take()
    }
}
