//! The requests that [commands](crate::proposal::Command) carry. They are validated before being
//! proposed and stay valid.

use bytes::Bytes;

use crate::id::{LogIndex, NodeId, Revision};
use crate::key::KeyRange;
use crate::range::Range;

pub use crate::deprecated::in_command::*;

/// Identifies a client request so that it is applied at most once (Raft thesis, section 6.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The client ID, chosen at random when the client starts.
    pub client: u64,
    /// The client's request counter, starting at 1.
    pub sequence: u64,
    /// The client has received responses for all lower sequence numbers, so their cached outcomes
    /// can be dropped.
    pub answered_below: u64,
    /// The applied index that the client observed before its first request. If a session used since
    /// then has been evicted, an unknown client might be that one and is rejected as expired.
    pub born: LogIndex,
}

/// A request to write one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The value; empty when `ignore_value`.
    pub value: Bytes,
    /// The lease to attach the key to, or 0.
    pub lease: i64,
    /// Whether to return the previous record.
    pub prev_kv: bool,
    /// Whether to keep the current value. The key must exist.
    pub ignore_value: bool,
    /// Whether to keep the current lease. The key must exist.
    pub ignore_lease: bool,
}

/// A request to create a lease. Attached keys are deleted when it expires or is revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantLease {
    /// The lease ID, never 0. The server generates one if the client does not.
    pub lease: i64,
    /// The TTL in seconds. A value below the minimum is raised to it.
    pub ttl: i64,
}

/// A request to reserve a node ID for a node that has not started yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReserveNode {
    /// The reservation to update. `None` reserves a new ID: this entry's log index, or the next
    /// free ID.
    pub node: Option<NodeId>,
    /// The node's peer address, as `host:port`.
    pub peer_address: String,
    /// Whether the node stays a learner until it is explicitly promoted. Ignored in an update.
    pub learner: bool,
}

/// A request to delete a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delete {
    /// The keys to delete.
    pub keys: KeyRange,
    /// Whether to return the deleted records.
    pub prev_kv: bool,
}

/// A request to discard the history below a revision. Reads at or above it are unaffected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compact {
    /// The oldest revision that stays readable.
    pub revision: Revision,
}

/// A transaction: evaluates comparisons, then runs one of two branches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// The comparisons that select the branch.
    pub compare: Vec<Compare>,
    /// The operations to run if all comparisons succeed.
    pub then: Vec<Operation>,
    /// The operations to run if any comparison fails.
    pub otherwise: Vec<Operation>,
}

impl Txn {
    pub(crate) fn is_broad(&self) -> bool {
        let mut operations = self.then.iter().chain(&self.otherwise);
        self.compare.iter().any(|compare| !compare.keys.is_one())
            || operations.any(|operation| match operation {
                Operation::Delete(Delete { keys, .. }) | Operation::Range(Range { keys, .. }) => {
                    !keys.is_one()
                }
                Operation::Put(_) => false,
                Operation::Txn(txn) => txn.is_broad(),
            })
    }

    /// Returns whether no branch has a put or a delete.
    #[doc(hidden)]
    pub fn is_read_only(&self) -> bool {
        let mut operations = self.then.iter().chain(&self.otherwise);
        operations.all(|operation| match operation {
            Operation::Delete(_) | Operation::Put(_) => false,
            Operation::Range(_) => true,
            Operation::Txn(txn) => txn.is_read_only(),
        })
    }
}

/// An operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Deletes a range of keys.
    Delete(Delete),
    /// Writes one key.
    Put(Put),
    /// Reads a range, including the writes of earlier operations.
    Range(Range),
    /// Runs a nested transaction in the same revision.
    Txn(Txn),
}

/// A comparison that must hold for every key of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The keys to compare. A missing key has all-zero metadata and fails every value comparison.
    pub keys: KeyRange,
    /// The operator, with the key's field on the left and the target on the right.
    pub relation: Relation,
    /// The field to compare and its operand.
    pub target: CompareTarget,
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The field equals the target.
    Equal,
    /// The field is greater than the target.
    Greater,
    /// The field is less than the target.
    Less,
    /// The field differs from the target.
    NotEqual,
}

/// The field that a comparison examines, with the value to compare it to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    /// The create revision.
    CreateRevision(i64),
    /// The lease ID.
    Lease(i64),
    /// The mod revision.
    ModRevision(i64),
    /// The value.
    Value(Bytes),
    /// The version.
    Version(i64),
}
