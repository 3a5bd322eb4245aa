//! Starts an election as soon as the leader's process exits, without waiting for a timeout.
//!
//! When a process exits, its connections close and its host refuses new ones. A follower that
//! observes both polls the other voters. If a majority is refused, the leader cannot have a quorum,
//! so an election is not disruptive. Power loss, a hung leader and network partitions cause no
//! refusals, so `silence` detects them and then uses the same poll.
//!
//! A restarted leader also polls the voters. If a majority has followed no other leader since, as
//! after a full cluster restart, it campaigns immediately.
//!
//! Invariants:
//! - An election starts only after a majority of voters, including this one, was refused at its
//!   leader's address, found the leader silent, or was polled by that leader itself.
//! - Among the voters that agree, the one with the most up-to-date log campaigns first. One that
//!   avoids leadership does not campaign.
//! - This module only starts elections earlier. Raft's voting rules alone decide the winner.
//! - A node polls [`POLL_FANOUT`] voters at a time, to avoid a burst of all-to-all connections in a
//!   large cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use hstore_core::id::NodeId;
use hstore_core::membership::Membership;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Election;
use crate::peer::{RpcClient, kind};
use crate::raft::types::Vote;
use crate::raft::wire;

const POLL_FANOUT: usize = 4;

/// The campaign delay for each voter that has priority over this one.
const STAGGER: Duration = Duration::from_millis(50);

/// The interval between a restarted leader's polls. The other voters may still be starting.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Detects the exit of the leader's process. Clones share the state.
#[derive(Clone)]
pub(crate) struct FastFailover {
    pub(in crate::raft) election: Arc<Election>,
    pub(in crate::raft) rpc: RpcClient,
    disconnected: Arc<Notify>,
}

impl FastFailover {
    pub(crate) fn new(election: Arc<Election>, rpc: RpcClient) -> FastFailover {
        FastFailover {
            election,
            rpc,
            disconnected: Arc::default(),
        }
    }

    /// Triggers a check if the closed connection came from the leader.
    pub(crate) fn on_disconnect(&self, from: NodeId) {
        let vote = self.election.replica.leader_vote();
        if vote.is_some_and(|vote| leader_of(&vote) == from) {
            self.disconnected.notify_one();
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        self.resume_leadership().await;
        loop {
            self.disconnected.notified().await;
            self.check_leader().await;
        }
    }

    /// Campaigns if this node was the leader before it restarted and a majority has followed no
    /// other leader since. Gives up after one lease period, leaving it to a normal election.
    async fn resume_leadership(&self) {
        let membership = self.election.replica.membership();
        let own = self.election.replica.node;
        let last_vote = self.election.replica.leader_vote();
        let Some(vote) =
            last_vote.filter(|vote| leader_of(vote) == own && membership.is_voter(own))
        else {
            return;
        };
        let deadline = Instant::now() + self.election.timing.lease;
        while Instant::now() < deadline && self.election.replica.leader_vote() == Some(vote) {
            if self
                .poll_voters(kind::LEADER_DOWN, &vote, &membership)
                .await
            {
                tracing::info!("restarted as the last known leader; starting an election");
                self.election.force_campaign().await;
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts an election if a majority confirms that the leader is down.
    async fn check_leader(&self) {
        let Some(vote) = self.election.replica.leader_vote() else {
            return;
        };
        let membership = self.election.replica.membership();
        if !membership.is_voter(self.election.replica.node)
            || !self.rpc.directory().is_down(leader_of(&vote)).await
        {
            return;
        }
        if self
            .poll_voters(kind::LEADER_DOWN, &vote, &membership)
            .await
        {
            tracing::info!(leader = %leader_of(&vote), "the leader's process is down; starting an election");
            self.election
                .assume_transfer(vote, self.election.replica.node)
                .await;
        }
    }

    /// Polls the other voters in chunks and returns whether a majority agrees. After each chunk,
    /// waits for agreeing voters with a more up-to-date log to campaign first. Returns false if an
    /// election starts in the meantime.
    pub(super) async fn poll_voters(
        &self,
        kind: u32,
        vote: &Vote,
        membership: &Membership,
    ) -> bool {
        if self.election.avoids_leadership() {
            return false;
        }
        let own = (self.election.replica.last_log(), self.election.replica.node);
        let mut request = VoteRequest::new(*vote, own.0);
        // The flag marks a poll from the restarted leader, which is running but no longer leads.
        let is_leader = leader_of(vote) == own.1;
        request.leadership_transfer_from = is_leader.then_some(*vote);
        let request = wire::encode_vote_request(&request);
        let voters: BTreeSet<NodeId> = membership.voters.iter().flatten().copied().collect();
        let others = voters
            .into_iter()
            // If logs are equal, the higher node ID has priority.
            .rev()
            .filter(|node| *node != own.1 && *node != leader_of(vote));
        let others: Vec<NodeId> = others.collect();
        let mut agreed = vec![own];
        for chunk in others.chunks(POLL_FANOUT) {
            let deadline = Instant::now() + self.election.timing.voter_poll;
            let polls = chunk.iter().map(|node| {
                let body = request.clone();
                let call = self.rpc.call(*node, kind, body, deadline);
                async move {
                    let response = call.await.ok()?;
                    let response = wire::decode_vote_response(&response)?;
                    response
                        .vote_granted
                        .then_some((response.last_log_id, *node))
                }
            });
            let mut agreeing: Vec<_> = join_all(polls).await.into_iter().flatten().collect();
            if is_leader {
                // A voter with a newer log would reject this node, and no other node is
                // campaigning.
                agreeing.retain(|(last, _node)| *last <= own.0);
            }
            let ahead = agreeing.iter().filter(|other| !is_leader && **other > own);
            let ahead = u32::try_from(ahead.count()).unwrap_or(u32::MAX);
            agreed.extend(agreeing);
            sleep(self.election.timing.with_sync(STAGGER) * ahead).await;
            if self.election.replica.leader_vote() != Some(*vote) {
                return false;
            }
            let is_majority = membership.voters.iter().all(|config| {
                let agreeing = agreed.iter().filter(|(_last, node)| config.contains(node));
                agreeing.count() > config.len() / 2
            });
            if is_majority {
                return true;
            }
        }
        false
    }

    /// Responds to a poll. Agrees if this node follows the same leader, and that leader is down,
    /// is silent or sent the poll itself after a restart.
    pub(crate) async fn handle_poll(&self, kind: u32, body: &Bytes) -> Option<Bytes> {
        let (request, is_from_leader) = wire::decode_vote_request(body)?;
        let own = self.election.replica.leader_vote();
        let leader = leader_of(&request.vote);
        let agrees = own == Some(request.vote)
            && match kind {
                kind::LEADER_SILENT => self.election.suspects(&request.vote),
                _ => is_from_leader || self.rpc.directory().is_down(leader).await,
            };
        if agrees && is_from_leader {
            // End the old leader lease so that this node can grant its vote.
            self.election.assume_transfer(request.vote, leader).await;
        }
        // No voter needs to wait for one that will not campaign.
        let competes = is_from_leader || !self.election.avoids_leadership();
        let last = self.election.replica.last_log().filter(|_| competes);
        let response = VoteResponse::new(request.vote, last, agrees);
        Some(wire::encode_vote_response(&response))
    }
}

pub(super) fn leader_of(vote: &Vote) -> NodeId {
    NodeId(vote.leader_id.node_id)
}
