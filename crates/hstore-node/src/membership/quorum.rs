//! Checks that a membership change leaves the cluster with a quorum.
//!
//! Invariant: a member counts only if it responds after the check has begun. A change cannot be
//! undone without the new quorum, so relying on a member that has just stopped causes an outage.

use std::future::ready;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hstore_core::id::NodeId;
use hstore_core::membership::Membership;
use tokio::time::Instant;

use super::departure::{Denial, Departure, Leaving};
use super::leader::Members;
use super::op::OpError;
use crate::error::NodeError;
use crate::peer::kind;
use crate::raft::Quorum as _;

impl Members {
    /// Rejects an operation that needs a silent member, once that member has had time to respond.
    pub(super) fn retry_or_reject(&self, error: impl Into<OpError>) -> OpError {
        if self.consensus.election.is_newly_elected() {
            OpError::Retry
        } else {
            error.into()
        }
    }

    /// Obtains the permission to remove or demote a voter. It must be held during the change.
    pub(super) async fn permit_removal(
        &self,
        membership: &Membership,
        node: NodeId,
    ) -> Result<Leaving, OpError> {
        if membership.voters.iter().flatten().all(|it| *it == node) {
            return Err(NodeError::TooFewStarted(
                "the last voter of a cluster cannot be removed or demoted",
            )
            .into());
        }
        let error = NodeError::Unhealthy(
            "the voters in service would not form a majority without this member",
        );
        // A voter that responds to the poll may still be unable to acknowledge the change.
        let remaining = membership.without(node);
        if !remaining.is_quorum(|it| self.consensus.replica.is_responsive(it)) {
            return Err(self.retry_or_reject(error));
        }
        match self.obtain(Departure::Removal(node)).await {
            Ok(leaving) => Ok(leaving),
            Err(Denial::NoQuorum) if self.consensus.election.is_leader() => {
                Err(self.retry_or_reject(error))
            }
            Err(_) => Err(OpError::Retry),
        }
    }

    /// Checks that a learner is ready to vote, and still running.
    pub(super) async fn check_promotion(&self, node: NodeId) -> Result<(), OpError> {
        self.check_memory(node)?;
        let error = NodeError::NotReady(node);
        if !self.is_ready(node) {
            return Err(self.retry_or_reject(error));
        }
        self.require_responses(&[node], 1, error).await
    }

    /// Succeeds if `needed` of the nodes respond now. Fails with `error` if too many have been
    /// silent for a lease; until then, the operation is retried.
    pub(super) async fn require_responses(
        &self,
        nodes: &[NodeId],
        needed: usize,
        error: NodeError,
    ) -> Result<(), OpError> {
        let deadline = Instant::now() + self.consensus.timing().lease;
        let pings = FuturesUnordered::new();
        for &node in nodes {
            if self.consensus.replica.is_responsive(node) {
                pings.push(self.ping(node, deadline));
            }
        }
        if pings.len() < needed {
            return Err(self.retry_or_reject(error));
        }
        let responses = pings.filter_map(ready).take(needed).count().await;
        (responses == needed).then_some(()).ok_or(OpError::Retry)
    }

    async fn ping(&self, node: NodeId, deadline: Instant) -> Option<()> {
        if node != self.consensus.node() {
            // Every release responds to this request.
            let call = self.rpc.call(node, kind::STATUS, Bytes::new(), deadline);
            call.await.ok()?;
        }
        Some(())
    }
}
