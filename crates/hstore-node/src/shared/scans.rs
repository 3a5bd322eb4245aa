//! Runs the large scans of a transaction on the read pool of the node that received it: comparisons
//! before it is proposed, and ranges after it is applied (ADR 0028).
//!
//! Invariants:
//! - The result is that of the plain transaction, however stale this node is.
//! - Nothing is compared that the principal may not read.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Compare, Proposal};
use hstore_core::id::Revision;
use hstore_core::machine::{RECORD_BYTES, SCANNED_BYTES_MAX};
use hstore_core::outcome::{Outcome, Refusal, Reply};
use hstore_core::prepared::{PreparedTxn, Verified};
use hstore_core::range::Range;
use hstore_storage::store::{KeyCounts, PageRequest, ResponseBudget as _, Store};
use tokio::time::Instant;

use super::Shared;
use crate::error::NodeError;
use crate::status::Consistency;

/// The number of keys that a transaction compares or reads in the state machine.
const INLINE_KEYS_MAX: u64 = 1024;

/// A comparison returns to the queue of the read pool after each page.
pub(super) const PAGE_KEYS: usize = 1024;
pub(super) const PAGE_BYTES: usize = 1024 * 1024;

/// The size of the keys that the preparation may add to a proposal.
const ADDED_BYTES_MAX: usize = 256 * 1024;

impl Shared {
    /// Replaces a transaction that scans many keys with a prepared one. Returns the number of keys
    /// that applying the command will still visit.
    pub(super) async fn prepare(
        &self,
        proposal: &mut Proposal,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, NodeError> {
        let store = self.store();
        let keys = KeyCounts::new(store, &proposal.principal, &proposal.command);
        let defers_ranges = keys.read > INLINE_KEYS_MAX || keys.reads_history;
        let is_prepared = defers_ranges || keys.compared > INLINE_KEYS_MAX;
        let (Command::Txn(txn), true) = (&mut proposal.command, is_prepared) else {
            return Ok(Ok(keys.total()));
        };
        let mut prepared = PreparedTxn::new(std::mem::take(txn), store.revision());
        prepared.defers_ranges = defers_ranges;
        let mut verifier = Verifier {
            shared: self,
            principal: &proposal.principal,
            deadline,
            revision: prepared.revision,
            scanned_bytes: 0,
            added_bytes: 0,
        };
        for compare in prepared.txn.range_comparisons() {
            if verifier.scanned_bytes > SCANNED_BYTES_MAX || verifier.added_bytes > ADDED_BYTES_MAX
            {
                return Ok(Err(Refusal::TxnComparesTooMuch));
            }
            prepared.verified.push(verifier.verify(compare).await?);
        }
        prepared.revision = verifier.revision;
        let visited = INLINE_KEYS_MAX * (prepared.verified.len() as u64 + 1);
        proposal.command = Command::PreparedTxn(Box::new(prepared));
        // A range between two writes cannot be deferred.
        let read = if keys.writes > 1 { keys.read } else { 0 };
        Ok(Ok(visited + read + keys.deleted + keys.lookups))
    }

    /// Reads the deferred ranges of an applied transaction. If that fails, drops the reply: an error
    /// would claim that the transaction had no effect.
    pub(super) async fn resolve(&self, outcome: &mut Outcome, deadline: Instant) {
        if let Ok(reply) = &mut outcome.result
            && self.read_deferred(reply, deadline).await.is_none()
        {
            *reply = Reply::TooLarge;
        }
        self.consensus
            .apply
            .replies
            .charge(std::slice::from_mut(outcome));
    }

    async fn read_deferred(&self, txn: &mut Reply, deadline: Instant) -> Option<()> {
        let total = self.consensus.apply.replies.permit();
        for reply in txn.deferred_ranges() {
            let Reply::DeferredRange(range) = reply else {
                continue;
            };
            // A follower may receive an outcome before it applies the entry.
            let consistency = if self.store().revision() < range.revision {
                Consistency::Linearizable
            } else {
                Consistency::Serializable
            };
            let range = Range::clone(range);
            let permit = Some(self.consensus.apply.replies.permit());
            let read = self.range_within(&Principal::Node, range, consistency, deadline, permit);
            *reply = Reply::Range(read.await.ok()?.1.ok()?);
            total.take(reply.record_bytes()).then_some(())?;
        }
        Some(())
    }
}

/// Checks the comparisons of one transaction.
struct Verifier<'a> {
    shared: &'a Shared,
    principal: &'a Principal,
    deadline: Instant,
    /// No page was read at an earlier revision. A record that is not newer, and still live when the
    /// transaction is applied, was therefore in its page.
    revision: Revision,
    scanned_bytes: u64,
    added_bytes: usize,
}

impl Verifier<'_> {
    async fn verify(&mut self, compare: &Compare) -> Result<Verified, NodeError> {
        let mut keys = compare.keys.clone();
        loop {
            let request = PageRequest {
                principal: self.principal.clone(),
                keys: keys.clone(),
                revision: Revision(0),
                keys_max: PAGE_KEYS,
                bytes_max: PAGE_BYTES,
                keys_only: !compare.needs_value(),
            };
            let read = move |store: &Store| store.page(&request);
            let page = match self.shared.read_long(self.deadline, read).await?.1 {
                Ok(page) => page,
                Err(Refusal::Compacted { .. }) => continue,
                // Only the state machine knows the permissions that count.
                Err(_denied) => return Ok(Verified::Below(Bytes::new())),
            };
            self.revision = self.revision.min(page.revision);
            for record in &page.records {
                self.scanned_bytes += (RECORD_BYTES + record.value.len()) as u64;
                if !compare.holds_for(&record.meta, &record.value) {
                    self.added_bytes += record.key.len();
                    return Ok(Verified::Below(Bytes::copy_from_slice(&record.key)));
                }
            }
            let Some(last) = page.records.last().filter(|_| page.more) else {
                return Ok(Verified::All);
            };
            keys = keys.starting_at([&last.key[..], &[0]].concat().into());
        }
    }
}
