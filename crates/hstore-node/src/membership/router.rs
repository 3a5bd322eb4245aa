//! Routes membership operations to the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::membership::Member;
use tokio::time::{Instant, sleep, timeout_at};

use super::leader::Members;
use super::op::{LeaderOp, OpError, OpReply};
use crate::config::NodeConfig;
use crate::error::NodeError;
use crate::peer::wire::{IndexWire, decode_progress};
use crate::peer::{CallError, RpcClient, decode, kind};
use crate::raft::Consensus;
use crate::runtime::{Shutdown, Tasks};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The delay after an attempt that has tested a member, and found it not ready.
const WAITING_DELAY: Duration = Duration::from_millis(200);

/// The timeout for one attempt at a [`LeaderOp`].
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) struct LeaderRouter {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) consensus: Consensus,
    pub(crate) members: Arc<Members>,
    pub(crate) rpc: RpcClient,
    pub(crate) shutdown: Shutdown,
    pub(crate) tasks: Tasks,
}

impl LeaderRouter {
    pub(crate) async fn run_op(&self, op: &LeaderOp, deadline: Instant) -> Result<(), NodeError> {
        self.shutdown.check_alive()?;
        // Boxed because the future is large.
        let future = Box::pin(self.run_on_leader(op, deadline));
        self.tasks
            .seeded("membership change", future)
            .await
            .map(|_reply| ())
    }

    /// Runs `op` on the leader, retrying until it succeeds or is rejected, the deadline passes, or
    /// this node stops.
    pub(crate) async fn run_on_leader(
        &self,
        op: &LeaderOp,
        deadline: Instant,
    ) -> Result<OpReply, NodeError> {
        let mut maybe_applied = false;
        let mut obstacle = None;
        loop {
            let mut delay = RETRY_DELAY;
            match self.try_on_leader(op, deadline).await {
                Ok(reply) => return Ok(reply),
                Err(OpError::Rejected(error)) if maybe_applied && op.is_already_applied(&error) => {
                    return Ok(OpReply::Done);
                }
                Err(OpError::Rejected(error)) => return Err(error),
                Err(OpError::Retry) => {}
                Err(OpError::Waiting(error)) => {
                    obstacle = Some(error);
                    delay = WAITING_DELAY;
                }
                Err(OpError::Unknown) => maybe_applied = op.is_mutation(),
            }
            let has_stopped = self.shutdown.reason().is_some();
            if has_stopped || Instant::now() + delay >= deadline {
                return Err(if maybe_applied {
                    NodeError::OutcomeUnknown
                } else if has_stopped {
                    self.shutdown.stop_error()
                } else if self.consensus.election.leader().is_none() {
                    NodeError::NoQuorum
                } else {
                    obstacle.unwrap_or(NodeError::Timeout)
                });
            }
            sleep(delay).await;
        }
    }

    async fn try_on_leader(&self, op: &LeaderOp, deadline: Instant) -> Result<OpReply, OpError> {
        let leader = self.consensus.election.leader().ok_or(OpError::Retry)?;
        let deadline = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
        if leader == self.consensus.node() {
            let local = timeout_at(deadline, self.members.execute(op.clone()));
            return local.await.unwrap_or(Err(OpError::Unknown));
        }
        let (kind, body) = self.encode_op(op);
        match self.rpc.call(leader, kind, body, deadline).await {
            Ok(body) if kind == kind::ADVANCE_JOIN => decode_progress(&body)
                .map(OpReply::Join)
                .ok_or(OpError::Retry),
            Ok(body) if kind == kind::MOVE_LEADER => {
                let leader = decode(&body).map(|IndexWire { index }| NodeId(index));
                Ok(leader.map_or(OpReply::Done, OpReply::NewLeader))
            }
            Ok(_body) => Ok(OpReply::Done),
            Err(CallError::Rejected(rejection)) => Err(OpError::from_rejection(rejection)),
            Err(CallError::Unreachable(_)) => Err(OpError::Retry),
            Err(CallError::Disconnected | CallError::Timeout) => Err(OpError::Unknown),
        }
    }

    fn encode_op(&self, op: &LeaderOp) -> (u32, Bytes) {
        let is_own_report = matches!(op, LeaderOp::Update(node, member)
            if *node == self.consensus.node() && member.peer_address == self.config.peer_address);
        op.encode(is_own_report)
    }

    /// Reports this node's current name and addresses to the leader. A node that is unreachable at
    /// its old address knows no leader, so it then sends the report to every member.
    pub(crate) async fn report_addresses(
        &self,
        mut member: Member,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let node = self.consensus.node();
        // An assigned URL in this node's log may be outdated. The leader keeps the current one.
        member.peer_address.clone_from(&self.config.peer_address);
        let op = LeaderOp::Update(node, member);
        if self.consensus.election.leader().is_some() {
            return self.run_on_leader(&op, deadline).await.map(|_reply| ());
        }
        let (kind, body) = self.encode_op(&op);
        let membership = self.consensus.replica.membership();
        let others = membership.members.keys().filter(|other| **other != node);
        let mut requests: FuturesUnordered<_> = others
            .map(|other| self.rpc.call(*other, kind, body.clone(), deadline))
            .collect();
        while let Some(response) = requests.next().await {
            match response {
                Ok(_accepted) => return Ok(()),
                Err(CallError::Rejected(rejection)) if rejection.code == ErrorCode::DataInUse => {
                    return Err(NodeError::refused(rejection.code, rejection.reason));
                }
                Err(error) => tracing::debug!(%error, "a member did not accept the new addresses"),
            }
        }
        Err(NodeError::NoQuorum)
    }
}
