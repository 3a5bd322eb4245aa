//! Passes the outcomes of forwarded proposals from a follower's own state machine to its proposer.
//!
//! Invariant: a subscriber receives the outcomes of exactly its entry, or nothing. Another leader's
//! entry at the same index holds other proposals.

use std::collections::VecDeque;
use std::sync::Arc;

use hstore_core::id::LogId;
use hstore_core::injected_bugs::Bug;
use hstore_core::outcome::Outcome;
use tokio::sync::oneshot;

use crate::raft::types::{LogIdWire, core_log_id, decode_log_id};
use crate::sync::Mutex;

pub(super) type Subscriber = oneshot::Sender<Vec<Outcome>>;

/// The subscribers in log order. The proposals in flight bound them. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct LocalOutcomes(Arc<Mutex<VecDeque<(LogId, Subscriber)>>>);

impl LocalOutcomes {
    pub(crate) fn subscribe(&self, entry: LogIdWire) -> oneshot::Receiver<Vec<Outcome>> {
        let id = core_log_id(&decode_log_id(entry));
        let (tx, rx) = oneshot::channel();
        let mut waiting = self.0.lock();
        waiting.retain(|(other, subscriber)| other.index < id.index && !subscriber.is_closed());
        waiting.push_back((id, tx));
        rx
    }

    /// Returns the subscriber of an applied entry, and drops those whose entries it rules out.
    pub(in crate::raft) fn take(&self, applied: LogId) -> Option<Subscriber> {
        let mut waiting = self.0.lock();
        loop {
            let (id, subscriber) = waiting.pop_front_if(|(id, _)| id.index <= applied.index)?;
            if id == applied || id.index == applied.index && Bug::OutcomeMatchedByIndex.is_enabled()
            {
                return Some(subscriber);
            }
        }
    }
}
