//! Reads and transactions on the keys of a lock or election queue.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Compare, CompareTarget, Delete, Operation, Relation, Txn};
use hstore_core::concurrency;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::{Outcome, Reply};
use hstore_core::range::{Range, Sort, SortTarget};
use hstore_core::record::Record;
use tokio::time::Instant;

use super::types::ClaimError;
use crate::error::NodeError;
use crate::shared::Shared;
use crate::status::{Consistency, Header};
use crate::watch::WatchRefusal;

pub(super) const WRONG_REPLY: NodeError =
    NodeError::Invalid("the reply does not match the request type");

impl Shared {
    pub(crate) async fn elected(
        &self,
        principal: &Principal,
        name: &Bytes,
        deadline: Instant,
    ) -> Result<(Header, Option<Record>), ClaimError> {
        let range = oldest_key(concurrency::queue_range(name));
        let (header, found) = self
            .read_queue(principal, range, Consistency::Linearizable, deadline)
            .await?;
        Ok((header, found.into_iter().next()))
    }

    pub(super) async fn read_queue(
        &self,
        principal: &Principal,
        range: Range,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(Header, Vec<Record>), ClaimError> {
        let read = self.range_within(principal, range, consistency, deadline, None);
        let (header, found) = read.await?;
        Ok((header, found?.records))
    }
}

pub(super) fn watch_error(refusal: WatchRefusal) -> ClaimError {
    match refusal {
        WatchRefusal::Denied(denied) => NodeError::Denied(denied).into(),
        WatchRefusal::DuplicateId(_)
        | WatchRefusal::EmptyRange
        | WatchRefusal::NegativeStart(_)
        | WatchRefusal::TooMany { .. } => NodeError::Overloaded.into(),
    }
}

/// Returns whether a retry on this node may succeed.
pub(super) fn is_transient(error: &NodeError) -> bool {
    let code = error.code();
    code.is_retryable() && code != ErrorCode::ShuttingDown
}

/// Builds a read of the oldest key in a queue.
pub(super) fn oldest_key(queue: KeyRange) -> Range {
    Range {
        limit: 1,
        sort: Sort {
            target: SortTarget::CreateRevision,
            descending: false,
        },
        ..Range::new(queue)
    }
}

/// Builds a check that `key` was created at `revision`, or does not exist if that is 0.
pub(super) fn created_at(key: &Bytes, revision: Revision) -> Compare {
    Compare {
        keys: KeyRange::One(key.clone()),
        relation: Relation::Equal,
        target: CompareTarget::CreateRevision(revision.0),
    }
}

/// Returns whether the transaction's comparisons succeeded, and its replies.
pub(super) fn txn_reply(outcome: Outcome) -> Result<(bool, Vec<Reply>), ClaimError> {
    match outcome.result? {
        Reply::Txn { succeeded, replies } => Ok((succeeded, replies)),
        _ => Err(WRONG_REPLY.into()),
    }
}

/// Builds a transaction that deletes `key` if its create revision is still `token`.
pub(super) fn delete_txn(key: &Bytes, token: Revision) -> Txn {
    let delete = Delete {
        keys: KeyRange::One(key.clone()),
        prev_kv: false,
    };
    Txn {
        compare: vec![created_at(key, token)],
        then: vec![Operation::Delete(delete)],
        otherwise: Vec::new(),
    }
}
