//! A follower commits an entry once it and the leader have synced it, if the two are a quorum.
//!
//! This is Raft's commit rule, evaluated a round trip before the leader's result arrives (ADR 0037).
//! `announcer` is the leader's side, and `local_outcomes` lets the follower respond to its clients.

use std::sync::atomic::Ordering;
use std::time::Duration;

use hstore_core::id::NodeId;
use hstore_core::injected_bugs::Bug;
use hstore_core::version::ClusterVersion;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;

use super::Follower;
use crate::raft::quorum::is_quorum;
use crate::raft::replication::append_connection::SyncedEntries;
use crate::raft::types::{RaftLogId, StoredMembership, Vote};

/// The name of the cluster option that disables follower commit with the value `off`.
pub const FOLLOWER_COMMIT: &str = "follower-commit";

/// Below this round trip, the additional messages cost more time than they save.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(1);

impl Follower {
    /// Returns whether this node asks `leader` for announcements. Safety does not depend on it.
    pub(crate) fn commits_early(&self, leader: NodeId) -> bool {
        self.replica.rpc.round_trip(leader) >= Some(ROUND_TRIP_MIN)
            // Reads on every node may wait for this node's sync.
            && !self.log.disk.is_unhealthy()
            && !self.log.disk.admission.is_limited()
            // A release that cannot apply this version would read without waiting for the entry.
            // Its probe may not have been seen yet.
            && self.apply.store.cluster_version() >= ClusterVersion::MINIMUM
            && self.apply.settings.borrow().options().get(FOLLOWER_COMMIT) != Some("off")
            && can_commit(&self.replica.raft.server_metrics().borrow_watched().membership_config, [self.replica.node, leader])
    }

    /// Commits the entries that both ends of a connection have synced, until it closes.
    pub(super) async fn commit_synced(&self, mut synced: watch::Receiver<SyncedEntries>) {
        let mut checked = None;
        while synced.changed().await.is_ok() {
            let SyncedEntries {
                leader,
                mut follower,
            } = *synced.borrow_and_update();
            if Bug::FollowerCommitsUnsynced.is_enabled() {
                follower = leader.map(|(_vote, id)| id);
            }
            if let Some(((vote, announced), acknowledged)) = leader.zip(follower) {
                // Both IDs are from the log of this connection's leader, so each of the two nodes
                // has synced everything up to the lower one.
                let id = announced.min(acknowledged);
                if checked.replace(id) != Some(id) {
                    Box::pin(self.commit(vote, id)).await;
                }
            }
        }
    }

    async fn commit(&self, vote: Vote, id: RaftLogId) {
        // An entry of an earlier term can be replaced although a majority has it (Ongaro, 3.6.2).
        if id.leader_id != vote.leader_id && !Bug::FollowerCommitsEarlierTerm.is_enabled() {
            return;
        }
        let pair = [self.replica.node, NodeId(vote.leader_id.node_id)];
        // Under the same vote, this membership is from the leader's log, and no older than the entry's.
        let is_due = self.replica.raft.with_raft_state(move |state| {
            *state.vote_ref() == vote
                && can_commit(state.membership_state.effective(), pair)
                && state.cluster_committed() < Some(&id)
        });
        // openraft takes the request for a sign of life, which must not delay an election.
        if is_due.await.unwrap_or(false)
            && !self.replica.is_fenced()
            && self.election.has_leader_contact()
        {
            self.commits.fetch_add(1, Ordering::Relaxed);
            let request = AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: Some(id),
            };
            let _stopped = self.replica.raft.append_entries(request).await;
        }
    }
}

fn can_commit(membership: &StoredMembership, pair: [NodeId; 2]) -> bool {
    is_quorum(membership.membership().get_joint_config(), &pair)
        || Bug::FollowerCommitsWithoutQuorum.is_enabled()
}
