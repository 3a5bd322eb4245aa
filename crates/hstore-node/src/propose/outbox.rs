//! Buffers the results of forwarded proposals so that they are sent back in batches.
//!
//! Invariants:
//! - Each proposal gets exactly one result. A dropped proposal reports an unknown outcome.
//! - The connection owns its outbox, so closing it cancels its proposals.
//! - The outbox holds at most the results of the proposals that were queued when the connection was
//!   last read, plus those of one frame.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::Notify;

use super::wire::{Appended, Failure, ProposalResult};
use crate::raft::wire::LogIdWire;
use crate::sync::Mutex;

/// Unsent results, with the proposal IDs that the peer assigned.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    results: Mutex<Vec<(u64, ProposalResult)>>,
    /// Unsent positions, if the peer commits early.
    appended: Mutex<Vec<Appended>>,
    pub(super) commits_early: AtomicBool,
    /// Notified when `results` or `appended` becomes non-empty.
    ready: Notify,
}

impl Outbox {
    pub(super) fn push(&self, id: u64, result: ProposalResult) {
        let mut results = self.results.lock();
        results.push((id, result));
        let is_first = results.len() == 1;
        drop(results);
        if is_first {
            self.ready.notify_one();
        }
    }

    fn push_position(&self, id: u64, entry: LogIdWire, position: u32) {
        let mut appended = self.appended.lock();
        if let Some(last) = appended.last_mut().filter(|it| it.entry == entry) {
            last.ids.insert(position, id);
        } else {
            appended.push(Appended {
                entry,
                ids: [(position, id)].into(),
            });
            self.ready.notify_one();
        }
    }

    /// Waits for a position or a result, then takes all that are buffered. Cancel safe.
    pub(super) async fn next(&self) -> (Vec<Appended>, Vec<(u64, ProposalResult)>) {
        self.ready.notified().await;
        (
            mem::take(&mut *self.appended.lock()),
            mem::take(&mut *self.results.lock()),
        )
    }
}

/// Delivers the result of one forwarded proposal.
#[derive(Debug)]
pub(super) struct PeerResponder {
    id: u64,
    outbox: Weak<Outbox>,
}

impl PeerResponder {
    pub(super) fn new(id: u64, outbox: &Arc<Outbox>) -> PeerResponder {
        PeerResponder {
            id,
            outbox: Arc::downgrade(outbox),
        }
    }

    pub(super) fn commits_early(&self) -> bool {
        self.outbox
            .upgrade()
            .is_some_and(|it| it.commits_early.load(Ordering::Relaxed))
    }

    pub(super) fn send_position(&self, entry: LogIdWire, position: u32) {
        if let Some(outbox) = self.outbox.upgrade() {
            outbox.push_position(self.id, entry, position);
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.outbox.strong_count() == 0
    }

    pub(super) fn send(mut self, result: ProposalResult) {
        self.send_once(result);
    }

    fn send_once(&mut self, result: ProposalResult) {
        if let Some(outbox) = mem::take(&mut self.outbox).upgrade() {
            outbox.push(self.id, result);
        }
    }
}

impl Drop for PeerResponder {
    fn drop(&mut self) {
        self.send_once(Err(Failure::Unknown));
    }
}
