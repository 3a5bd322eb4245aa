//! Adds, changes and removes members, and transfers leadership.

use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_core::id::{Incarnation, NodeId};
use hstore_core::membership::Member;
use hstore_core::peer_url::{uses_tls, with_scheme};
use hstore_core::settings::{ChangeSettings, NodeType, SettingChange, SettingValue};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::Node;
use crate::error::{NodeError, StopReason};
use crate::membership::op::{LeaderOp, OpReply};
use crate::status::{Allocation, JoinProgress};

/// The capacity of a join's progress channel. The join waits while it is full.
const JOIN_EVENTS_MAX: usize = 16;

/// The polling interval during joins and leadership transfers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Node {
    /// Allocates a node ID. The same incarnation always gets the same ID. If an ID is reserved for
    /// `peer_address`, that one is used.
    pub fn allocate(
        &self,
        principal: &Principal,
        incarnation: Incarnation,
        peer_address: &str,
        deadline: Instant,
    ) -> impl Future<Output = Result<Allocation, NodeError>> {
        self.shared
            .allocate(principal, incarnation, peer_address, deadline)
    }

    /// Returns a number that grows while this node receives and installs its first snapshot. Its
    /// lag behind the leader does not fall during that time, which can be minutes.
    pub fn snapshot_progress(&self) -> u64 {
        self.shared.peers.snapshot_inbox.progress()
    }

    /// Adds an allocated node as a learner and promotes it once it has caught up. The progress
    /// channel closes after `Voter`, `AwaitingPromotion` or an error. Call again to resume an interrupted join.
    pub fn add_member(
        &self,
        node: NodeId,
        member: Member,
        deadline: Instant,
    ) -> mpsc::Receiver<Result<JoinProgress, NodeError>> {
        let (events, receiver) = mpsc::channel(JOIN_EVENTS_MAX);
        let shared = self.shared.clone();
        self.shared.tasks.spawn("add member", async move {
            let op = LeaderOp::AdvanceJoin(node, member);
            let mut last_sent = None;
            loop {
                let result = shared.router.run_on_leader(&op, deadline).await;
                let result = result.map(|reply| match reply {
                    OpReply::Join(progress) => progress,
                    OpReply::NewLeader(_) | OpReply::Done => JoinProgress::Learner,
                });
                let is_final = !matches!(
                    result,
                    Ok(JoinProgress::Learner | JoinProgress::CatchingUp { .. })
                );
                // Stop driving the join if the caller has dropped the receiver.
                let changed = last_sent.as_ref() != Some(&result);
                if changed && events.send(result.clone()).await.is_err() || is_final {
                    return;
                }
                last_sent = Some(result);
                tokio::select! {
                    biased;
                    () = events.closed() => return,
                    () = sleep(POLL_INTERVAL) => {}
                }
                // Each step succeeds even if the node never catches up, so check the deadline here.
                if Instant::now() >= deadline {
                    let _closed = events.send(Err(NodeError::Timeout)).await;
                    return;
                }
            }
        });
        receiver
    }

    /// Updates the name and addresses of an existing member. Never adds a member.
    pub async fn move_member(
        &self,
        node: NodeId,
        member: Member,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        self.shared.check_alive()?;
        self.shared.peers.prober.check_moved(node, &member).await?;
        let op = LeaderOp::Update(node, member);
        let moving = self.shared.router.run_on_leader(&op, deadline);
        self.shared
            .tasks
            .seeded("move member", moving)
            .await
            .map(|_reply| ())
    }

    /// Suggests a peer address for a member that may have moved, so that a cluster can elect a
    /// leader after all its addresses have changed. The hint lapses when the membership records
    /// another address. If it fails, the node alternates between it and the recorded address.
    pub fn hint_peer_address(&self, node: NodeId, address: String) {
        self.shared
            .peers
            .rpc
            .directory()
            .hint_address(node, address);
    }

    /// Changes a member's peer address. A running member overrides it with the one that it
    /// advertises, unless it is or replaces a [URL](hstore_core::peer_url).
    pub async fn update_member(
        &self,
        principal: &Principal,
        node: NodeId,
        peer_address: String,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        self.check_address(Some(node), &peer_address, deadline)
            .await?;
        if self.roster().reserved.contains_key(&node) {
            match self
                .reserve(principal, Some(node), &peer_address, false, deadline)
                .await
            {
                // The member may have joined in the meantime.
                Err(error) if error.code() == ErrorCode::NodeNotFound => {
                    self.caught_up(deadline).await?;
                }
                result => return result.map(drop),
            }
        }
        let member = self.roster().membership.members.remove(&node);
        let mut member = member.ok_or(NodeError::MemberNotFound(node))?;
        member.peer_address = match uses_tls(&peer_address).or(uses_tls(&member.peer_address)) {
            Some(uses_tls) => with_scheme(&peer_address, uses_tls),
            None => peer_address,
        };
        self.shared
            .router
            .run_op(&LeaderOp::Update(node, member), deadline)
            .await
    }

    /// Promotes a learner to a voter. Fails instead of waiting if the learner is not ready.
    pub async fn promote_member(&self, node: NodeId, deadline: Instant) -> Result<(), NodeError> {
        self.caught_up(deadline).await?;
        if self.notices().expected.contains_key(&node) {
            return Err(NodeError::NotReady(node));
        }
        if self.settings().node_type(node) == Some(NodeType::Learner) {
            // Change the setting too, or the reconciler would demote the member again.
            let voter = SettingValue::Type(NodeType::Voter);
            let command = ChangeSettings {
                expected: None,
                changes: vec![SettingChange::set(Some(node), voter)],
            };
            // Membership changes are authorized by the API layer.
            let changed = Box::pin(self.change_settings(&Principal::Node, command, deadline));
            return changed.await.map(|_version| ());
        }
        self.shared
            .router
            .run_op(&LeaderOp::Promote(node), deadline)
            .await
    }

    /// Removes a member from the cluster.
    pub async fn remove_member(&self, node: NodeId, deadline: Instant) -> Result<(), NodeError> {
        self.shared.check_alive()?;
        let is_reserved = || self.notices().expected.contains_key(&node);
        let is_released = is_reserved() && self.release(node, deadline).await?;
        // The leader may have added a joining member just before or after that.
        let op = LeaderOp::Remove(node);
        match self.shared.router.run_op(&op, deadline).await {
            Ok(()) => Ok(()),
            Err(_not_found) if is_released => Ok(()),
            // The ID may just have been reserved through another node.
            Err(error) if error.code() == ErrorCode::NodeNotFound => {
                self.caught_up(deadline).await?;
                if is_reserved() && self.release(node, deadline).await? {
                    return Ok(());
                }
                Err(error)
            }
            // This node may have removed itself.
            Err(error) if node == self.shared.identity.node => {
                match self.shared.shutdown.reason() {
                    Some(StopReason::Removed) => Ok(()),
                    _ => Err(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Transfers leadership to `to`, or to the most suitable voter, once it has caught up. Writes
    /// continue until then. Returns the new leader.
    pub async fn transfer_leader(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, NodeError> {
        self.shared.check_alive()?;
        let before = self.shared.consensus.election.leader();
        let term = self.shared.consensus.replica.term();
        let op = LeaderOp::Transfer(to);
        // The caller must get the reason for a wait before it gives up itself.
        let margin = (deadline - Instant::now()).min(Duration::from_secs(1)) / 10;
        let transfer = self.shared.router.run_on_leader(&op, deadline - margin);
        let reply = match self.shared.tasks.seeded("transfer", transfer).await {
            // The election that the transfer has started is still running.
            Err(NodeError::NoQuorum)
                if before.is_some() && self.shared.consensus.replica.term() != term =>
            {
                return Err(NodeError::Timeout);
            }
            reply => reply?,
        };
        // The leader has given up its term. Another attempt would cost another pause.
        let failed = || {
            let reason = "the member did not take over the leadership; run hstore-cli doctor";
            NodeError::refused(ErrorCode::CannotLead, reason.to_owned())
        };
        if let (OpReply::NewLeader(leader), Some(to)) = (reply, to)
            && leader != to
        {
            return Err(failed());
        }
        let timing = self.shared.consensus.timing();
        let limit = Instant::now() + timing.with_election(timing.successor_pause);
        let arrived = timeout_at(limit.min(deadline), self.wait_for_leader(to, before)).await;
        match (arrived, reply) {
            (Ok(leader), _) | (Err(_), OpReply::NewLeader(leader)) => Ok(leader),
            (Err(_), _) if Instant::now() >= deadline => Err(NodeError::Timeout),
            (Err(_), _) => Err(failed()),
        }
    }

    /// Waits until `to` is the leader or, without a target, any node other than `before`.
    async fn wait_for_leader(&self, to: Option<NodeId>, before: Option<NodeId>) -> NodeId {
        let mut changes = self.shared.consensus.replica.changes();
        loop {
            if let Some(leader) = self.shared.consensus.election.leader()
                && to.map_or(Some(leader) != before, |to| leader == to)
            {
                return leader;
            }
            tokio::select! {
                biased;
                () = changes.next() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }
}
