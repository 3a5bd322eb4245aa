//! Computes the read index: the index that must be applied before a linearizable read.
//!
//! It is valid once a quorum has confirmed the leader (Ongaro, "Consensus: Bridging Theory and
//! Practice", 6.4); see `read::confirm`.
//!
//! Invariants:
//! - The index is that of an entry of the leader's term, so it covers all earlier committed entries.
//! - It covers every entry that a follower may have committed before the leader (ADR 0037).

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::future::join_all;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_core::injected_bugs::Bug;
use hstore_core::renewals::LeaderId;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::ReadPolicy;
use tokio::time::Instant;

use super::Replication;
use crate::peer::kind;
use crate::peer::wire::decode_report;
use crate::raft::quorum::is_quorum;
use crate::raft::types::{self, RaftLogId, StoredMembership};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReadIndex {
    pub(crate) index: LogIndex,
    /// The leader that appended the entry, if it has not committed it.
    pub(crate) uncommitted_of: Option<LeaderId>,
}

impl ReadIndex {
    /// Returns whether a store may be read whose last applied entry is `applied`.
    pub(crate) fn is_reached(self, applied: Option<LogId>) -> bool {
        let LogId {
            term,
            leader: node,
            index,
        } = applied.unwrap_or_default();
        // A later leader may discard the entry, but its own follow all that were ever committed.
        index >= self.index
            || self
                .uncommitted_of
                .is_some_and(|it| it < LeaderId { term, node })
    }
}

/// A node's vote and membership at one moment.
pub(crate) struct View {
    /// The leader or candidate that the node has accepted, possibly itself.
    pub(crate) leader: LeaderId,
    /// The unconfirmed read index, if the node leads and has committed an entry in its term.
    pub(crate) index: Option<ReadIndex>,
    membership: Arc<StoredMembership>,
}

impl View {
    pub(crate) fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.membership.membership().voter_ids().map(NodeId)
    }

    pub(crate) fn is_quorum(&self, nodes: &[NodeId]) -> bool {
        let configs = self.membership.membership().get_joint_config();
        let distinct = || BTreeSet::from_iter(nodes).len();
        if Bug::LearnerCountsTowardQuorum.is_enabled() {
            return configs.iter().all(|voters| 2 * distinct() > voters.len());
        }
        is_quorum(configs, nodes) || Bug::TwoAreAlwaysQuorum.is_enabled() && distinct() > 1
    }
}

impl Replication {
    /// Returns the view at a moment after this call began, unless this node must not count toward a
    /// quorum.
    pub(crate) async fn view(&self) -> Option<View> {
        let state = pin!(self.replica.raft.with_raft_state(|state| {
            let leader = *state.vote_ref().leader_id();
            let is_leader = state.server_state == ServerState::Leader;
            // A new leader has all committed entries, but learns which those are only by committing
            // one of its own (Raft thesis, section 6.4). Until then, it has no index.
            let committed = state
                .cluster_committed()
                .filter(|id| is_leader && id.leader_id == leader);
            (
                leader,
                committed.copied(),
                state.membership_state.effective().clone(),
            )
        }));
        let (leader, committed, membership) = self.log.disk.unless_blocked(state).await?.ok()?;
        let index = match committed {
            Some(id) => Some(self.cover_announced(id).await),
            None => None,
        };
        (!self.replica.is_fenced()).then(|| View {
            leader: core_leader_id(leader),
            index,
            membership,
        })
    }

    /// Like [`Self::view`], without an index and without waking openraft. The membership may be
    /// outdated, so it may only choose whom to ask.
    pub(crate) fn follower_view(&self) -> Option<View> {
        let vote = self
            .log
            .entries
            .saved_vote()
            .filter(|_| !self.replica.is_fenced())?;
        let server = self.replica.raft.server_metrics();
        let membership = server.borrow_watched().membership_config.clone();
        Some(View {
            leader: core_leader_id(vote.leader_id),
            index: None,
            membership,
        })
    }

    /// Returns a read index that a round of heartbeats has confirmed. It waits for the heartbeats in
    /// flight, but works from the start of a term.
    pub(crate) async fn read_index_by_heartbeats(&self) -> Option<ReadIndex> {
        let (read, _applied) = self
            .replica
            .raft
            .get_read_log_id(ReadPolicy::ReadIndex)
            .await
            .ok()?;
        let leader = *read.committed_leader_id();
        Some(
            self.cover_announced(RaftLogId::new(leader, read.index()))
                .await,
        )
    }

    /// Records whether a responding voter receives no entries, and returns whether that is a change.
    pub(crate) fn set_replication_stalled(&self, is_stalled: bool) -> bool {
        self.announcements.is_stalled.swap(is_stalled, Relaxed) != is_stalled
    }

    /// Returns a read index, given an entry of this leader's term that covers all that it had
    /// committed when the read began.
    async fn cover_announced(&self, committed: RaftLogId) -> ReadIndex {
        assert_eq!(
            committed.leader_id.node_id, self.replica.node.0,
            "a read index is in this leader's term"
        );
        let mut index = committed.index;
        // A follower may have committed an announced entry, and acknowledged it to a client.
        if let Some(announced) = self.announcements.highest()
            && announced > committed
            && !Bug::ReadMissesFollowerCommit.is_enabled()
        {
            index = announced.index;
            if self.announcements.is_stalled.load(Relaxed)
                && let Some(received) = Box::pin(self.last_received(committed)).await
            {
                index = index.min(received.0).max(committed.index);
            }
        }
        ReadIndex {
            index: LogIndex(index),
            uncommitted_of: (index > committed.index).then(|| core_leader_id(committed.leader_id)),
        }
    }

    /// Asks the followers with announcements beyond `committed` where their logs end, and returns
    /// the latest end if all of them respond.
    ///
    /// A follower commits only entries that it has synced, and never truncates those. Its response
    /// follows the start of the read, so it covers whatever it had committed by then.
    async fn last_received(&self, committed: RaftLogId) -> Option<LogIndex> {
        let deadline = Instant::now() + self.replica.timing.lease;
        let ask = |follower| async move {
            if !self.replica.is_responsive(follower) {
                return None;
            }
            let call = self
                .replica
                .rpc
                .call(follower, kind::STATUS, Bytes::new(), deadline);
            let report = decode_report(&call.await.ok()?)?;
            // A member that has lost entries reports no leader.
            let is_following = report.leader == Some(self.replica.node)
                && report.term.0 == committed.leader_id.term;
            is_following.then_some(report.last)
        };
        let followers = self.announcements.followers_beyond(committed);
        let ends = join_all(followers.into_iter().map(ask)).await;
        if Bug::SilentFollowerIgnored.is_enabled() {
            return ends.into_iter().flatten().max().or(Some(LogIndex(0)));
        }
        ends.into_iter()
            .try_fold(LogIndex(0), |latest, end| Some(latest.max(end?)))
    }
}

fn core_leader_id(id: types::LeaderId) -> LeaderId {
    LeaderId {
        term: Term(id.term),
        node: NodeId(id.node_id),
    }
}
