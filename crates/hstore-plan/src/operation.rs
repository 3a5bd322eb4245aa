//! The kinds of change that can be planned.

use futures::{StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, KeyRange, Revision};

use crate::compare::{Differences, stored};
use crate::difference::Difference;
use crate::error::PlanError;
use crate::import::Import;
use crate::reverse;
use crate::revert::Revert;
use crate::transfer::Transfer;

/// A change to many keys.
pub enum Operation {
    /// Deletes every key of a prefix at once, including those of locks.
    Delete(KeyRange),
    /// Writes the records of a file.
    Import(Import),
    /// Undoes as much of an operation as was applied, when nothing else is known about its progress.
    Reverse {
        /// The operation to undo.
        operation: Box<Operation>,
        /// The revision of its preview.
        base: Revision,
    },
    /// Returns keys to an earlier state, or undoes the changes between two revisions.
    Revert(Revert),
    /// Copies or moves keys.
    Transfer(Transfer),
}

impl Operation {
    /// Returns the keys that may be written: either single keys or prefixes, which do not overlap.
    pub fn ranges(&self) -> &[KeyRange] {
        match self {
            Operation::Transfer(transfer) if !transfer.is_move => &transfer.ranges[1..],
            Operation::Reverse { operation, .. } => operation.ranges(),
            _ => self.read_ranges(),
        }
    }

    /// Returns the keys that may be read.
    pub fn read_ranges(&self) -> &[KeyRange] {
        match self {
            Operation::Delete(keys) => std::slice::from_ref(keys),
            Operation::Import(import) => &import.ranges,
            Operation::Reverse { operation, .. } => operation.read_ranges(),
            Operation::Revert(revert) => &revert.ranges,
            Operation::Transfer(transfer) => &transfer.ranges,
        }
    }

    /// Fails if the operation cannot be what the user means.
    pub(crate) async fn validate(&self, client: &Client) -> Result<(), PlanError> {
        let mut ranges: Vec<_> = self.read_ranges().iter().collect();
        ranges.sort_by_key(|it| it.start());
        // Of a key and a prefix with the same start, either contains the start of the other.
        if ranges.windows(2).any(|it| it[0].contains(it[1].start())) {
            return Err(PlanError::Overlap);
        }
        match self {
            Operation::Revert(revert) => revert.check_fingerprint(client).await,
            Operation::Transfer(transfer) => transfer.require_source(client).await,
            _ => Ok(()),
        }
    }

    /// Returns the changes to the state at `base`, which are the same each time.
    pub(crate) fn changes<'a>(&'a self, client: &'a Client, base: Revision) -> Differences<'a> {
        match self {
            Operation::Delete(keys) => stored(client, keys, base)
                .map_ok(|old| Difference::new(old.key.clone(), Some(old), None))
                .boxed(),
            Operation::Import(import) => import.changes(client, base),
            Operation::Reverse {
                operation,
                base: planned_at,
            } => {
                let planned = operation.changes(client, *planned_at);
                reverse::changes(client, planned, operation.ranges(), base)
            }
            Operation::Revert(revert) => revert.changes(client, base),
            Operation::Transfer(transfer) => transfer.changes(client, base),
        }
    }
}
