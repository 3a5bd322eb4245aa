//! Records responses that depend on permissions, quota alarms or settings, with the principal, the
//! request ID and the range of log indexes in which each was decided.
//!
//! After the run, the committed log is replayed through independent models of users, alarms and
//! settings. Each record is compared with the models' state at its position in the log.
//!
//! Invariants:
//! 1. Only actual responses are recorded, never inferred ones.
//! 2. A record that the observed part of the log cannot decide is counted as unchecked.

mod checker;
mod committed_log;
mod replay;
mod settings;
mod settings_model;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::RequestId;
use hstore_core::id::LogIndex;
use hstore_core::key::KeyRange;
use hstore_node::Node;

pub(crate) use self::checker::Findings;
pub use self::checker::{Verdict, check};
pub use self::committed_log::CommittedLog;
pub use self::settings::{ChangeRecord, ChangeResult, SettingsRead};

pub use hstore_check::permissions::AuthResult;

/// A request proposed to the log.
#[derive(Clone, Debug)]
pub struct ProposalRecord {
    /// The request ID.
    pub request: RequestId,
    /// The principal that sent the request.
    pub principal: Principal,
    /// The result, if a response arrived.
    pub result: Option<AuthResult>,
}

/// A read authorization decided at some index within a range of the log.
#[derive(Clone, Debug)]
pub struct AccessRecord {
    /// A description of the operation, for violation messages.
    pub what: &'static str,
    /// The principal that sent the request.
    pub principal: Principal,
    /// The keys that required read permission.
    pub keys: KeyRange,
    /// The first index at which it may have been decided.
    pub from: LogIndex,
    /// The last index at which it may have been decided.
    pub upto: LogIndex,
    /// The authorization result.
    pub result: AuthResult,
}

/// Events delivered to a watcher.
#[derive(Clone, Debug)]
pub struct WatchRecord {
    /// The principal that created the watch.
    pub principal: Principal,
    /// The watched keys.
    pub keys: KeyRange,
    /// The node's applied index when the watch was created. Older events are historical.
    pub made: LogIndex,
    /// The node's applied index at delivery.
    pub upto: LogIndex,
    /// The delivered values.
    pub values: Vec<Bytes>,
}

/// All records of one run.
#[derive(Clone, Debug, Default)]
pub struct LedgerRecords {
    /// Proposals, in the order sent.
    pub proposals: Vec<ProposalRecord>,
    /// Authorization results of reads and watches.
    pub accesses: Vec<AccessRecord>,
    /// Watch deliveries.
    pub deliveries: Vec<WatchRecord>,
    /// Settings changes, in the order sent.
    pub tuned: Vec<ChangeRecord>,
    /// Settings reads.
    pub read: Vec<SettingsRead>,
}

/// The records shared by all clients. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    records: Arc<Mutex<LedgerRecords>>,
}

impl Ledger {
    /// Locks and returns the records.
    pub fn records(&self) -> MutexGuard<'_, LedgerRecords> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a proposal before it is sent and returns the record's index.
    pub fn begin_proposal(&self, request: RequestId, principal: Principal) -> usize {
        let mut records = self.records();
        records.proposals.push(ProposalRecord {
            request,
            principal,
            result: None,
        });
        records.proposals.len() - 1
    }

    /// Records the result of a proposal.
    pub fn finish_proposal(&self, index: usize, result: AuthResult) {
        if let Some(record) = self.records().proposals.get_mut(index) {
            record.result = Some(result);
        }
    }
}

/// Returns a node's applied index.
pub fn applied(node: &Node) -> LogIndex {
    node.status().applied.map_or(LogIndex(0), |id| id.index)
}
