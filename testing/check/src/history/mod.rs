//! The recorded history of a run: every operation with its outcome, and the committed log.
//!
//! Histories use the `hstore_core` types, so test drivers can record without conversion. This
//! module has no clock; the caller supplies timestamps.
//!
//! Invariants:
//!
//! - A successful or rejected operation has a return time.
//! - An operation with an unknown outcome may take effect at any time after its invocation, or
//!   never.
//! - A rejected operation never takes effect.

mod json;
mod line;
mod read;
mod text;
mod watch;
mod watch_line;
mod write;

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use hstore_core::command::{Compact, Compare, Delete, Operation as TxnOp, Put, Txn};
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_core::range::Range;

pub use read::{BadLine, LINE_BYTES_MAX, ReadError};
pub use watch::{Event, Stream, Watch, WatchMessage, WatchSpec};

/// Everything recorded during one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The store's revision at the start of the run. Revisions above 1 must be in the log.
    pub base: Revision,
    /// How long an abandoned request may take to reach the log, in nanoseconds. `None` means no
    /// limit.
    pub max_delay: Option<u64>,
    /// The operations of all clients, in any order. IDs are unique.
    pub operations: Vec<Operation>,
    /// The watches of all clients, in any order. IDs are unique.
    pub watches: Vec<Watch>,
    /// The locks that clients acquired.
    pub locks: Vec<Lock>,
    /// Guaranteed lease lifetimes, by lease ID. Unlisted leases may end at any time.
    pub leases: BTreeMap<i64, Lease>,
    /// The committed log in revision order, with no gaps after its first entry. Empty if it was not
    /// collected.
    pub log: Vec<LogEntry>,
}

/// A client request and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The operation's unique ID.
    pub id: OperationId,
    /// The client that sent the request.
    pub client: ClientId,
    /// When the request was sent.
    pub invoked: Moment,
    /// When the response arrived or the client stopped waiting.
    pub returned: Option<Moment>,
    /// The request.
    pub call: Call,
    /// The outcome observed by the client.
    pub outcome: Outcome,
}

/// A key-value request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Drop the history below a revision.
    Compact(Compact),
    /// Delete the keys of a range.
    Delete(Delete),
    /// Write one key.
    Put(Put),
    /// Read the keys of a range.
    Range {
        /// The keys, revision and read options.
        range: Range,
        /// Whether the result may be stale.
        consistency: Consistency,
    },
    /// Evaluate comparisons, then run one of two lists of operations.
    Txn(Txn),
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Observes every write acknowledged before the read was invoked.
    #[default]
    Linearizable,
    /// Observes the store at the response's revision, which may be stale.
    Serializable,
}

/// The outcome of an operation as observed by its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation succeeded.
    Answered {
        /// The revision in the response header.
        revision: Revision,
        /// The response body.
        reply: Reply,
    },
    /// The operation was rejected and will never take effect.
    Refused {
        /// The reason for the rejection.
        code: ErrorCode,
    },
    /// The operation may or may not take effect.
    Unknown,
}

/// The writes of one revision in the committed log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The revision.
    pub revision: Revision,
    /// The records written, one per key.
    pub records: Vec<LogRecord>,
    /// The operation that produced the entry, if known.
    pub operation: Option<OperationId>,
}

/// A lock and its grants. The oldest key in the wait queue holds the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The key range of the wait queue.
    pub line: KeyRange,
    /// A key that only the holder writes. Its value starts with the fencing token in decimal.
    pub protects: Option<Bytes>,
    /// The grants reported to clients, in any order.
    pub grants: Vec<Grant>,
}

/// A lock acquisition reported to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The holder's key in the wait queue.
    pub key: Bytes,
    /// The fencing token: the revision that created the key.
    pub token: Revision,
    /// The revision of the read that granted the lock.
    pub at: Revision,
}

/// The guaranteed lifetime of a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The earliest legal expiry: the TTL, counted from just before the last acknowledged grant or
    /// renewal was sent, minus the store's clock resolution.
    pub until: Moment,
    /// When revocation was first requested.
    pub revoked: Option<Moment>,
}

/// A write to one key in a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// The key.
    pub key: Bytes,
    /// The new value, or `None` for a delete.
    pub value: Option<Bytes>,
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number! {
    /// Identifies an operation within a history.
    OperationId
}
number! {
    /// Identifies a watch within a history.
    WatchId
}
number! {
    /// Identifies a client within a history. A client may have several operations in flight.
    ClientId
}
number! {
    /// A timestamp in nanoseconds since an arbitrary point before the run. All clients share the
    /// clock.
    Moment
}

impl History {
    /// Creates an empty history for an initially empty store.
    pub fn new() -> History {
        History::default()
    }
}

impl Default for History {
    fn default() -> History {
        History {
            base: Revision::EMPTY,
            max_delay: None,
            operations: Vec::new(),
            watches: Vec::new(),
            locks: Vec::new(),
            leases: BTreeMap::new(),
            log: Vec::new(),
        }
    }
}

impl Lease {
    /// Returns whether the lease may have expired or been revoked by time `by`.
    pub fn may_be_over(&self, by: Moment) -> bool {
        self.until <= by || self.revoked.is_some_and(|revoked| revoked <= by)
    }
}

impl Operation {
    /// Returns the header revision and reply if the operation succeeded.
    pub fn response(&self) -> Option<(Revision, &Reply)> {
        match &self.outcome {
            Outcome::Answered { revision, reply } => Some((*revision, reply)),
            Outcome::Refused { .. } | Outcome::Unknown => None,
        }
    }

    /// Returns whether the outcome is unknown.
    pub fn is_unknown(&self) -> bool {
        matches!(self.outcome, Outcome::Unknown)
    }

    /// Returns whether this is a serializable read, which may be stale.
    pub fn is_serializable(&self) -> bool {
        match &self.call {
            Call::Range { consistency, .. } => *consistency == Consistency::Serializable,
            Call::Compact(_) | Call::Delete(_) | Call::Put(_) | Call::Txn(_) => false,
        }
    }
}

impl Call {
    /// Returns whether the call can write a record.
    pub fn may_write(&self) -> bool {
        let mut writes = false;
        self.visit(&mut |part| writes |= matches!(part, Part::Delete(_) | Part::Put(_)));
        writes
    }

    /// Visits the parts of the call, including both branches of all nested transactions.
    pub(crate) fn visit<'c>(&'c self, visit: &mut impl FnMut(Part<'c>)) {
        match self {
            Call::Compact(_) => {}
            Call::Delete(delete) => visit(Part::Delete(delete)),
            Call::Put(put) => visit(Part::Put(put)),
            Call::Range { range, .. } => visit(Part::Range(range)),
            Call::Txn(txn) => visit_txn(txn, visit),
        }
    }
}

/// A part of a call that refers to keys.
#[derive(Clone, Copy)]
pub(crate) enum Part<'c> {
    Compare(&'c Compare),
    Delete(&'c Delete),
    Put(&'c Put),
    Range(&'c Range),
}

pub(crate) fn visit_txn<'c>(txn: &'c Txn, visit: &mut impl FnMut(Part<'c>)) {
    txn.compare.iter().map(Part::Compare).for_each(&mut *visit);
    for step in txn.then.iter().chain(&txn.otherwise) {
        match step {
            TxnOp::Delete(delete) => visit(Part::Delete(delete)),
            TxnOp::Put(put) => visit(Part::Put(put)),
            TxnOp::Range(range) => visit(Part::Range(range)),
            TxnOp::Txn(txn) => visit_txn(txn, visit),
        }
    }
}
