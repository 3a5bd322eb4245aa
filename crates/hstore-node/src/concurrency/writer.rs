//! The writes of locks and elections, which take a path that the caller chooses.

use std::fmt;

use bytes::Bytes;
use futures::future::BoxFuture;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Operation, Proposal, Put, Txn};
use hstore_core::id::Revision;
use hstore_core::outcome::Outcome;
use tokio::time::Instant;

use super::queue::{created_at, delete_txn, txn_reply};
use super::types::ClaimError;
use crate::error::NodeError;
use crate::status::Header;

type Submitted = BoxFuture<'static, Result<(Header, Outcome), NodeError>>;

/// Submits every write of a lock or an election, so that the API can audit it.
pub struct ClaimWriter(pub Box<dyn Fn(Proposal, Instant) -> Submitted + Send + Sync>);

impl ClaimWriter {
    pub(super) fn propose_as(
        &self,
        principal: &Principal,
        command: Command,
        deadline: Instant,
    ) -> Submitted {
        self.0(Proposal::new(principal.clone(), command), deadline)
    }

    /// See [`Node::proclaim`](crate::Node::proclaim).
    pub async fn proclaim(
        &self,
        principal: &Principal,
        key: Bytes,
        token: Revision,
        value: Bytes,
        lease: i64,
        deadline: Instant,
    ) -> Result<Header, ClaimError> {
        let txn = Command::Txn(Txn {
            compare: vec![created_at(&key, token)],
            then: vec![Operation::Put(Put {
                key,
                value,
                lease,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: lease == 0,
            })],
            otherwise: Vec::new(),
        });
        let (header, outcome) = self.propose_as(principal, txn, deadline).await?;
        let (succeeded, _replies) = txn_reply(outcome)?;
        succeeded.then_some(header).ok_or(ClaimError::Lost)
    }

    /// See [`Node::resign`](crate::Node::resign).
    pub async fn resign(
        &self,
        principal: &Principal,
        key: &Bytes,
        token: Revision,
        deadline: Instant,
    ) -> Result<Header, ClaimError> {
        let txn = Command::Txn(delete_txn(key, token));
        let (header, outcome) = self.propose_as(principal, txn, deadline).await?;
        txn_reply(outcome).map(|_| header)
    }
}

impl fmt::Debug for ClaimWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClaimWriter").finish_non_exhaustive()
    }
}
