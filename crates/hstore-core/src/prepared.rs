//! Transactions whose large scans run outside the state machine (ADR 0028).

use bytes::Bytes;

use crate::command::{Compare, Operation, Txn};
use crate::id::Revision;

/// A transaction with what its node found out about its comparisons. It has the same effect as
/// `txn` alone, but the state machine examines only the keys that were written since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedTxn {
    /// The client's transaction.
    pub txn: Txn,
    /// `verified` says nothing about the records that were written after this revision.
    pub revision: Revision,
    /// One element for each of [`Txn::range_comparisons`]. A missing one verifies nothing.
    pub verified: Vec<Verified>,
    /// Whether a read of several keys may yield a [`DeferredRange`](crate::outcome::Reply).
    pub defers_ranges: bool,
}

/// The part of a comparison's range in which every key satisfied it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verified {
    /// The whole range.
    All,
    /// The keys that are less than this one.
    Below(Bytes),
}

impl PreparedTxn {
    /// Wraps a transaction without verifying or deferring anything.
    pub fn new(txn: Txn, revision: Revision) -> PreparedTxn {
        PreparedTxn {
            txn,
            revision,
            verified: Vec::new(),
            defers_ranges: false,
        }
    }
}

impl Txn {
    /// Returns the comparisons of more than one key: first this transaction's, then those of each
    /// nested one in both branches.
    pub fn range_comparisons(&mut self) -> Vec<&mut Compare> {
        let own = self.compare.iter_mut();
        let mut all: Vec<_> = own.filter(|compare| !compare.keys.is_one()).collect();
        for operation in self.then.iter_mut().chain(&mut self.otherwise) {
            if let Operation::Txn(nested) = operation {
                all.extend(nested.range_comparisons());
            }
        }
        all
    }
}
