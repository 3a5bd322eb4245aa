//! Locks and elections.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::id::Revision;
use hstore_core::record::Record;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Node;
use crate::concurrency::{Claim, ClaimError, ClaimWriter, GrantedClaim, Observation, Waiter};
use crate::error::NodeError;
use crate::status::Header;

/// The maximum number of waiting claims; further ones are rejected as overloaded. This leaves half
/// of a node's watch streams for clients.
pub(super) const CLAIMS_MAX: usize = 8 * 1024;

/// A claim in progress. Dropping it cancels the claim and deletes its key.
#[derive(Debug)]
pub struct PendingClaim {
    joined: Option<oneshot::Receiver<()>>,
    result: oneshot::Receiver<Result<GrantedClaim, ClaimError>>,
}

impl PendingClaim {
    /// Waits until the claim has joined the queue or failed. After that it no longer holds the
    /// request's memory.
    pub async fn joined(&mut self) {
        if let Some(joined) = self.joined.take() {
            // A dropped sender means that the claim failed.
            let _joined_or_failed = joined.await;
        }
    }

    /// Waits until the claim is granted or fails.
    pub async fn wait(self) -> Result<GrantedClaim, ClaimError> {
        // The sender is only dropped when the node stops.
        let result = self.result.await;
        result.unwrap_or(Err(ClaimError::Node(NodeError::ShuttingDown)))
    }
}

impl Node {
    /// Queues a claim. It waits until all earlier claims are gone, the deadline passes or the
    /// returned handle is dropped. The claim must have passed [`Claim::check`].
    ///
    /// With `needs_leader`, it also fails once [`Node::leader_lost`] resolves.
    pub fn claim(
        &self,
        claim: Claim,
        deadline: Option<Instant>,
        needs_leader: bool,
    ) -> Result<PendingClaim, NodeError> {
        self.claim_through(self.claim_writer(), claim, deadline, needs_leader)
    }

    fn claim_writer(&self) -> ClaimWriter {
        let shared = self.shared.clone();
        ClaimWriter(Box::new(move |proposal, deadline| {
            let shared = shared.clone();
            Box::pin(async move { shared.propose(proposal, deadline).await })
        }))
    }

    /// Like [`Node::claim`], but all writes go through `writer`.
    pub fn claim_through(
        &self,
        writer: ClaimWriter,
        claim: Claim,
        deadline: Option<Instant>,
        needs_leader: bool,
    ) -> Result<PendingClaim, NodeError> {
        self.shared.check_serving()?;
        let shared = &self.shared;
        // The semaphore is never closed.
        let permit = shared.claims.clone().try_acquire_owned();
        let permit = permit.map_err(|_full| NodeError::Overloaded)?;
        let (joined, has_joined) = oneshot::channel();
        let (granted, result) = oneshot::channel();
        let waiter = Waiter {
            shared: shared.clone(),
            writer,
            claim,
            deadline,
            needs_leader,
        };
        shared.tasks.spawn("claim", async move {
            waiter.run(joined, granted).await;
            drop(permit);
        });
        Ok(PendingClaim {
            joined: Some(has_joined),
            result,
        })
    }

    /// Updates the value of a leader key if its create revision is still `token`. The key is
    /// attached to `lease`; 0 keeps its current lease.
    pub fn proclaim(
        &self,
        principal: &Principal,
        key: Bytes,
        token: Revision,
        value: Bytes,
        lease: i64,
        deadline: Instant,
    ) -> impl Future<Output = Result<Header, ClaimError>> {
        let writer = self.claim_writer();
        async move {
            writer
                .proclaim(principal, key, token, value, lease, deadline)
                .await
        }
    }

    /// Deletes a leader's or candidate's key if its create revision is still `token`. Otherwise
    /// succeeds without effect.
    pub async fn resign(
        &self,
        principal: &Principal,
        key: &Bytes,
        token: Revision,
        deadline: Instant,
    ) -> Result<Header, ClaimError> {
        self.claim_writer()
            .resign(principal, key, token, deadline)
            .await
    }

    /// Returns the leader key of an election, or `None` if there is no leader.
    pub fn elected(
        &self,
        principal: &Principal,
        name: &Bytes,
        deadline: Instant,
    ) -> impl Future<Output = Result<(Header, Option<Record>), ClaimError>> {
        self.shared.elected(principal, name, deadline)
    }

    /// Subscribes to the leader of an election.
    pub fn observe(&self, principal: Principal, name: Bytes) -> Result<Observation, NodeError> {
        self.shared.check_serving()?;
        Ok(Observation::new(self.shared.clone(), principal, name))
    }
}
