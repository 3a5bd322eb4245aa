//! The handle to openraft, and the views of its state that every other part needs.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::error::ErrorCode;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_core::membership::{Member, Membership};
use hstore_core::peer_url::is_url;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::{Instant as _, ServerState};
use tokio::sync::watch;

use super::applied::AppliedState;
use super::apply::Apply;
use super::apply::state_machine::OpenRaft;
use super::fence::Fence;
use super::log::LocalLog;
use super::types::{RaftLogId, TypeConfig, Vote, core_log_id, core_membership};
use crate::damage::Cause;
use crate::peer::{Rejection, RpcClient};
use crate::timing::Timing;

/// The local Raft replica.
pub(crate) struct Replica {
    pub(super) raft: OpenRaft,
    pub(super) node: NodeId,
    pub(super) rpc: RpcClient,
    pub(super) timing: Arc<Timing>,
    pub(super) log: Arc<LocalLog>,
    pub(super) apply: Arc<Apply>,
    pub(crate) fence: Fence,
    /// openraft's server metrics also change with every append that a follower receives. One task
    /// filters them into this, so that an append does not wake all the others.
    pub(super) changes: watch::Sender<()>,
}

impl Replica {
    /// A fenced node never votes, campaigns or acknowledges anything again. It still tracks the
    /// leader, to request its replacement.
    pub(crate) fn is_fenced(&self) -> bool {
        self.fence.reason().is_some()
    }

    /// Waits until this node is fenced, and returns the cause. Cancel safe.
    pub(crate) async fn fenced(&self) -> &Cause {
        self.fence.raised().await
    }

    pub(super) fn vote(&self) -> Vote {
        self.raft.server_metrics().borrow_watched().vote
    }

    /// Returns the current term. Cheap to call.
    pub(crate) fn term(&self) -> Term {
        Term(self.vote().leader_id.term)
    }

    /// Returns the latest membership in the log, which may be uncommitted.
    pub(crate) fn membership(&self) -> Membership {
        core_membership(
            &self
                .raft
                .server_metrics()
                .borrow_watched()
                .membership_config,
        )
    }

    /// Avoids openraft's `voter_ids`, which builds several sets, because every round of reads asks.
    pub(super) fn is_sole_voter_in(&self, server: &RaftServerMetrics<TypeConfig>) -> bool {
        let configs = server.membership_config.membership().get_joint_config();
        crate::raft::quorum::is_quorum(configs, &[self.node])
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        self.is_sole_voter_in(&self.raft.server_metrics().borrow_watched())
    }

    /// Returns whether this leader is the only voter or a quorum responded within the lease.
    pub(super) fn has_quorum(&self, server: &RaftServerMetrics<TypeConfig>) -> bool {
        if self.is_sole_voter_in(server) {
            return true;
        }
        let data = self.raft.data_metrics();
        let acked = data.borrow_watched().last_quorum_acked;
        acked.is_some_and(|acked| acked.elapsed() < self.timing.lease)
    }

    /// Returns the leader's vote if this node is a follower and is not fenced.
    pub(super) fn leader_vote(&self) -> Option<Vote> {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let follows = server.state == ServerState::Follower && server.vote.committed;
        (follows && !self.is_fenced()).then_some(server.vote)
    }

    pub(super) fn last_log(&self) -> Option<RaftLogId> {
        self.raft.data_metrics().borrow_watched().last_log
    }

    /// Returns the round trip to the leader and the nearest majority, as far as it is known.
    pub(crate) fn round_trip(&self) -> Duration {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let to = |node: &u64| {
            if *node == self.node.0 {
                Some(Duration::ZERO)
            } else {
                self.rpc.round_trip(NodeId(*node))
            }
        };
        let configs = server.membership_config.membership().get_joint_config();
        let majorities = configs.iter().filter_map(|voters| {
            let mut times: Vec<_> = voters.iter().filter_map(to).collect();
            times.sort_unstable();
            times.get(voters.len() / 2).copied()
        });
        majorities
            .chain(server.current_leader.as_ref().and_then(to))
            .max()
            .unwrap_or_default()
    }

    /// Returns a member's name and addresses according to the log.
    pub(crate) fn recorded_member(&self, node: NodeId) -> Option<Member> {
        self.membership().members.remove(&node)
    }

    pub(crate) fn recorded_address(&self, node: NodeId) -> Option<String> {
        Some(self.recorded_member(node)?.peer_address)
    }

    /// Returns the peer URL that an operator has assigned to this node, if any.
    pub(crate) fn assigned_url(&self) -> Option<String> {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let address = &server
            .membership_config
            .get_node(&self.node.0)?
            .peer_address;
        is_url(address).then(|| address.clone())
    }

    /// Returns the number of entries by which a member lags this leader, or `None` if it has never
    /// responded.
    pub(crate) fn replication_lag(&self, node: NodeId) -> Option<u64> {
        let data = self.raft.data_metrics();
        let data = data.borrow_watched();
        let matched = *data.replication.as_ref()?.get(&node.0)?.as_ref()?;
        Some(data.last_log?.index.saturating_sub(matched.index))
    }

    /// Returns whether a member responded to this leader within the lease.
    pub(crate) fn is_responsive(&self, node: NodeId) -> bool {
        let data = self.raft.data_metrics();
        let data = data.borrow_watched();
        let acked_at = data.heartbeat.as_ref().and_then(|acks| *acks.get(&node.0)?);
        node == self.node || acked_at.is_some_and(|at| at.elapsed() < self.timing.lease)
    }

    /// Returns the last index that each member is known to have, if this node leads.
    pub(crate) fn matched_indexes(&self) -> Vec<(NodeId, u64)> {
        let data = self.raft.data_metrics();
        let data = data.borrow_watched();
        let members = data.replication.iter().flatten();
        members
            .map(|(node, id)| (NodeId(*node), id.map_or(0, |id| id.index)))
            .collect()
    }

    pub(crate) fn positions(&self) -> LogPositions {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        LogPositions {
            // openraft's metrics lag: an entry may be applied before they show it as appended.
            last: metrics
                .last_log_index
                .map(LogIndex)
                .max(self.log.entries.last()),
            committed: metrics.local_committed.as_ref().map(core_log_id),
            snapshot: metrics.snapshot.as_ref().map(core_log_id),
            purged: metrics.purged.as_ref().map(core_log_id),
        }
    }

    /// Returns the last log index, or 0 if the log is empty.
    pub(crate) fn last_index(&self) -> LogIndex {
        self.positions().last.unwrap_or_default()
    }

    /// Returns whether this node, as leader, has applied an entry of its own term, and therefore
    /// all timestamps of earlier leaders. It must not propose before then.
    pub(crate) fn has_applied_own_term(&self) -> bool {
        self.is_own_term(self.apply.applied.borrow().last)
    }

    /// Waits for [`Replica::has_applied_own_term`], or forever if the node has stopped. Cancel
    /// safe.
    pub(crate) async fn own_term_applied(&self) {
        let mut applied = self.apply.applied.clone();
        let is_ready = |applied: &AppliedState| self.is_own_term(applied.last);
        let stopped = applied.wait_for(is_ready).await.is_err();
        if stopped {
            std::future::pending::<()>().await;
        }
    }

    fn is_own_term(&self, last: Option<LogId>) -> bool {
        last.is_some_and(|last| last.leader == self.node && last.term == self.term())
    }

    /// Subscribes to changes of the role, term, leader and membership.
    pub(crate) fn changes(&self) -> StateChanges {
        let mut changes = self.changes.subscribe();
        changes.mark_changed();
        StateChanges(changes)
    }

    /// Notifies the subscribers. Runs until the node stops.
    pub(crate) async fn publish_changes(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        let mut published = None;
        loop {
            let mut current = metrics.borrow_and_update().clone();
            current.last_leader_contact = None;
            if published.as_ref() != Some(&current) {
                published = Some(current);
                self.changes.send_replace(());
            }
            if metrics.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Starts building a snapshot in the background.
    pub(crate) async fn build_snapshot(&self) {
        // This fails only if openraft has stopped, which `Shutdown` reports.
        let _stopped = self.raft.trigger().snapshot().await;
    }

    /// Returns the error that stopped openraft, if any.
    pub(crate) fn fatal_error(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        Some(metrics.running_state.as_ref().err()?.to_string())
    }

    pub(crate) async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!("Raft did not shut down cleanly: {error}");
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogPositions {
    pub(crate) last: Option<LogIndex>,
    pub(crate) committed: Option<LogId>,
    pub(crate) snapshot: Option<LogId>,
    pub(crate) purged: Option<LogId>,
}

/// Watches the role, term, leader and membership. A change between calls is not missed.
pub(crate) struct StateChanges(watch::Receiver<()>);

impl StateChanges {
    /// Waits for the next change, or forever if openraft has stopped. The first call returns at
    /// once. Cancel safe.
    pub(crate) async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// The response of a fenced node to a peer.
pub(super) fn fenced() -> Rejection {
    Rejection::new(
        ErrorCode::DataCorrupt,
        "this member lost data and is being replaced",
    )
}

/// The response to a peer once openraft has stopped.
pub(super) fn stopped(error: impl std::fmt::Display) -> Rejection {
    Rejection::new(ErrorCode::ShuttingDown, error.to_string())
}
