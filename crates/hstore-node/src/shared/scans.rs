//! Runs the large scans of a transaction on the read pool of the node that received it: comparisons
//! before it is proposed, and ranges after it is applied (ADR 0028).
//!
//! Invariants:
//! - The result is that of the plain transaction, however stale this node is.
//! - Nothing is compared that the principal may not read.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Compare, Operation, Txn};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::machine::{RECORD_BYTES, SCANNED_BYTES_MAX};
use hstore_core::outcome::Refusal as ReadRefusal;
use hstore_core::prepared::{PreparedTxn, Verified};
use hstore_core::proposal::{Command, Proposal};
use hstore_core::range::Range;
use hstore_core::reply::{Outcome, Refusal, Reply};
use hstore_core::version::ClusterVersion;
use hstore_storage::store::{PageRequest, ResponseBudget as _, Store};
use tokio::time::Instant;

use super::Shared;
use crate::error::NodeError;
use crate::status::Consistency;

/// The number of keys that a transaction compares or reads in the state machine.
const INLINE_KEYS_MAX: u64 = 1024;

/// A compared value counts as this many keys, because it may be large or on disk.
const VALUE_KEYS: u64 = 16;

/// A comparison returns to the queue of the read pool after each page.
pub(super) const PAGE_KEYS: usize = 1024;
pub(super) const PAGE_BYTES: usize = 1024 * 1024;

/// The size of the keys that the preparation may add to a proposal.
const ADDED_BYTES_MAX: usize = 256 * 1024;

/// The number of keys in the ranges of a command, in all branches.
#[derive(Default)]
struct KeyCounts {
    compared: u64,
    read: u64,
    deleted: u64,
}

impl KeyCounts {
    fn add(&mut self, store: &Store, txn: &Txn) {
        for compare in &txn.compare {
            let weight = if compare.needs_value() { VALUE_KEYS } else { 1 };
            self.compared += weight * count(store, &compare.keys, Revision(0));
        }
        for operation in txn.then.iter().chain(&txn.otherwise) {
            match operation {
                Operation::Delete(delete) => {
                    self.deleted += count(store, &delete.keys, Revision(0));
                }
                // Counting at an old revision is slow, and the exact number no longer matters.
                Operation::Range(range) if self.read <= INLINE_KEYS_MAX => {
                    self.read += count(store, &range.keys, range.revision);
                }
                Operation::Txn(nested) => self.add(store, nested),
                Operation::Put(_) | Operation::Range(_) => {}
            }
        }
    }
}

/// Estimates the size of a range from the index. A single key is covered by the request's size.
fn count(store: &Store, keys: &KeyRange, revision: Revision) -> u64 {
    if keys.is_one() {
        return 0;
    }
    let range = Range {
        revision,
        count_only: true,
        ..Range::new(keys.clone())
    };
    match store.try_range(&range) {
        Ok(Some(read)) => read.result.map_or(0, |result| result.count),
        // The range is too large to count quickly. A fault recurs in the next step.
        Ok(None) | Err(_) => INLINE_KEYS_MAX + 1,
    }
}

impl Shared {
    /// Replaces a transaction that scans many keys with a prepared one. Returns the number of keys
    /// that applying the command will still visit.
    pub(super) async fn prepare(
        &self,
        proposal: &mut Proposal,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, NodeError> {
        let store = self.store();
        if let Command::Delete(delete) = proposal.command.without_options() {
            return Ok(Ok(count(store, &delete.keys, Revision(0))));
        }
        let Command::Txn(txn) = &mut proposal.command else {
            return Ok(Ok(0));
        };
        let mut keys = KeyCounts::default();
        keys.add(store, txn);
        if keys.compared.max(keys.read) <= INLINE_KEYS_MAX
            || store.cluster_version() < ClusterVersion::PREPARED_TXN
        {
            return Ok(Ok(keys.compared + keys.read + keys.deleted));
        }
        let mut prepared = PreparedTxn::new(std::mem::take(txn), store.revision());
        prepared.defers_ranges = keys.read > INLINE_KEYS_MAX;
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
        Ok(Ok(visited + keys.deleted))
    }

    /// Reads the deferred ranges of an applied transaction. If that fails, drops the reply: an error
    /// would claim that the transaction had no effect.
    pub(super) async fn resolve(&self, outcome: &mut Outcome, deadline: Instant) {
        if let Ok(reply) = &mut outcome.result
            && self.read_deferred(reply, deadline).await.is_none()
        {
            *reply = Reply::TooLarge;
        }
        self.consensus.replies.charge(std::slice::from_mut(outcome));
    }

    async fn read_deferred(&self, txn: &mut Reply, deadline: Instant) -> Option<()> {
        let total = self.consensus.replies.permit();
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
            let (range, permit) = (Range::clone(range), Some(self.consensus.replies.permit()));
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
                author: self.principal.clone(),
                keys: keys.clone(),
                revision: Revision(0),
                keys_max: PAGE_KEYS,
                bytes_max: PAGE_BYTES,
                keys_only: !compare.needs_value(),
            };
            let read = move |store: &Store| store.page(&request);
            let page = match self.shared.read_long(self.deadline, read).await?.1 {
                Ok(page) => page,
                Err(ReadRefusal::Compacted { .. }) => continue,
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
