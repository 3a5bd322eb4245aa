//! Starts elections, handles requests for votes, and ends leadership.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::NodeId;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::time::{Instant, sleep_until};

use super::Election;
use crate::peer::{Rejection, RpcClient, kind};
use crate::raft::replica::{fenced, stopped};
use crate::raft::types::{TypeConfig, Vote};
use crate::raft::wire;
use crate::runtime::Tasks;

/// A leadership transfer to this ID, which no node has, announces a resignation. It ends the
/// followers' leases without starting an election by itself.
const NO_SUCCESSOR: u64 = 0;

/// The campaigns that a node which avoids leadership leaves to the others. It then campaigns too,
/// because it may be the only one that can win.
const SKIPPED_CAMPAIGNS_MAX: u32 = 8;

impl Election {
    /// Campaigns whenever there is no leader. Runs until the node stops.
    pub(crate) async fn run_elections(self: Arc<Self>, rpc: RpcClient, tasks: Tasks) {
        let election = self.timing.election;
        let jitter =
            || self.timing.election_jitter / 1024 * (tasks.random("election jitter") % 1024) as u32;
        let mut changes = self.replica.changes();
        let mut vote = self.replica.vote();
        let mut leader_vote: Option<Vote> = None;
        // Grows while elections fail, so that one eventually completes on slow links.
        let mut timeout = election;
        // When the election in which this node has voted would have ended with fast disks.
        let mut election_end = None;
        let mut skipped = 0;
        let mut has_postponed = false;
        let mut due = Instant::now();
        if !self.replica.is_sole_voter() {
            due += election + jitter();
        }
        loop {
            let now = Instant::now();
            let current = self.replica.vote();
            if current != vote {
                vote = current;
                if vote.committed {
                    timeout = election;
                }
                due = now + timeout + jitter();
                election_end = (!vote.committed).then_some(due);
                self.contact.lock().transferred_at = None;
                if !vote.committed {
                    timeout = self.timing.back_off(timeout);
                }
            }
            if let Some(former) = leader_vote.take_if(|leader_vote| *leader_vote != vote) {
                self.announce_resignation(former, &rpc, &tasks);
            }
            let is_leader = self.is_leader();
            if is_leader && vote.committed && leader_vote.replace(vote).is_none() {
                self.contact.lock().elected = Some((vote, now));
            }
            if now >= due && self.awaits_syncs(election_end) {
                // The wait is judged again, because a voter with a faster disk may return.
                due = now + self.timing.disk_sample + jitter();
            } else if now >= due {
                // A late timer means that this process was paused, and the leader may have been too.
                let is_late = vote.committed && now - due > self.timing.election_jitter;
                has_postponed = is_late && !has_postponed;
                let last_seen = self.contact.lock().last_seen;
                let lease_end = last_seen.map(|last_seen| last_seen + self.timing.lease);
                let lease_end = lease_end.filter(|end| *end > now && vote.committed);
                due = lease_end.unwrap_or(now + election / 2) + jitter();
                if lease_end.is_some() || is_leader {
                    skipped = 0;
                } else if self.avoids_leadership() && skipped < SKIPPED_CAMPAIGNS_MAX {
                    skipped += 1;
                } else if !has_postponed && !self.log.disk.is_blocked() {
                    self.campaign().await;
                }
            }
            tokio::select! {
                // State changes first: they may make the campaign unnecessary.
                biased;
                () = changes.next() => {}
                () = self.resignations.notified() => {
                    due = Instant::now() + self.timing.after_resignation + jitter();
                }
                () = sleep_until(due) => {}
            }
        }
    }

    /// Returns whether an election may only be waiting for disks, so that another would undo it.
    fn awaits_syncs(&self, election_end: Option<Instant>) -> bool {
        let since = election_end.max(self.contact.lock().transferred_at);
        // openraft would start the campaign right after the sync, whatever has happened by then.
        self.log.entries.writer().is_saving_vote()
            || since.is_some_and(|it| it.elapsed() < self.timing.with_sync(Duration::ZERO))
    }

    /// Returns whether this leader was elected so recently that a healthy member may not have
    /// responded to it yet.
    pub(crate) fn is_newly_elected(&self) -> bool {
        let current = self.replica.vote();
        let elected = self.contact.lock().elected;
        let limit = self.timing.with_sync(self.timing.election);
        elected.is_none_or(|(vote, at)| vote != current || at.elapsed() < limit)
    }

    /// Starts an election after a timeout. openraft ignores it on a node that is known to be a learner.
    async fn campaign(&self) {
        // A sole voter wins as soon as its vote is on disk; a new term would only restart the wait.
        let state = self.replica.raft.server_metrics().borrow_watched().state;
        let is_winning = state == ServerState::Candidate && self.replica.is_sole_voter();
        if !is_winning && !self.replica.is_fenced() {
            // After a restart, a pre-vote would wait for the lease of the last known leader.
            let pre_vote = !self.replica.is_sole_voter();
            let _stopped = self.replica.raft.trigger().elect(pre_vote).await;
        }
    }

    /// Makes the leader a follower.
    ///
    /// openraft has no call for this, so the leader grants its vote to a candidate that does not
    /// exist. That vote outranks all others of this term and none of the next.
    pub(crate) async fn step_down(&self) {
        let vote = Vote::new(self.replica.term().0, u64::MAX);
        let request = VoteRequest::new(vote, self.replica.last_log());
        let _stopped = self.vote_despite_lease(request).await;
    }

    /// Steps down, and leaves the next election to the others. Unlike a transfer, this needs no
    /// successor with the whole log. The entries that only this node has are discarded.
    pub(crate) async fn give_way(&self) {
        let pause = self.timing.with_election(self.timing.successor_pause);
        *self.fitness.paused_until.lock() = Some(Instant::now() + pause);
        self.step_down().await;
    }

    /// Handles a vote request as if this node's leader had transferred leadership to the candidate.
    pub(super) async fn vote_despite_lease(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let current = self.replica.raft.with_raft_state(|state| *state.vote_ref());
        request.leadership_transfer_from = Some(current.await?);
        self.replica.raft.vote(request).await
    }

    /// Frees the followers that this former leader still reaches to vote for another node.
    fn announce_resignation(&self, vote: Vote, rpc: &RpcClient, tasks: &Tasks) {
        let request = wire::encode_transfer(&TransferLeaderRequest::new(vote, NO_SUCCESSOR, None));
        let deadline = Instant::now() + self.timing.lease;
        let members = self.replica.membership().members.into_keys();
        for peer in members.filter(|peer| *peer != self.replica.node) {
            let rpc = rpc.clone();
            let request = request.clone();
            tasks.spawn("announce resignation", async move {
                // A follower that misses it waits for its lease to expire.
                let _missed = rpc.call(peer, kind::TRANSFER, request, deadline).await;
            });
        }
    }

    /// Handles a vote or pre-vote request, depending on `kind`.
    pub(crate) async fn handle_vote(&self, kind: u32, body: &Bytes) -> Result<Bytes, Rejection> {
        // A node that has lost its vote could grant a second one in that term, and one that has
        // lost entries could elect a candidate that lacks a committed one.
        if self.replica.is_fenced() {
            return Err(fenced());
        }
        let (request, is_transfer) =
            wire::decode_vote_request(body).ok_or_else(Rejection::malformed)?;
        let response = match kind {
            kind::PRE_VOTE => self.replica.raft.pre_vote(request).await,
            _ if is_transfer => self.vote_despite_lease(request).await,
            _ => self.replica.raft.vote(request).await,
        };
        Ok(wire::encode_vote_response(&response.map_err(stopped)?))
    }

    pub(crate) async fn handle_transfer(&self, body: &Bytes) -> Result<Bytes, Rejection> {
        if self.replica.is_fenced() {
            return Err(fenced());
        }
        let request = wire::decode_transfer(body).ok_or_else(Rejection::malformed)?;
        if *request.to_node_id() == NO_SUCCESSOR {
            self.record_resignation(*request.from_leader());
        }
        let handled = self.apply_transfer(request).await;
        handled.map(|()| Bytes::new()).map_err(stopped)
    }

    /// Campaigns if this node is the target of the transfer, and otherwise becomes free to vote.
    pub(super) async fn apply_transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<(), Fatal<TypeConfig>> {
        self.log.sync_deferred();
        let to = *request.to_node_id();
        if to == self.replica.node.0 {
            // openraft waits only for a lease until the log is synced. An error stops the node.
            let _stopped = self.log.entries.writer().durable().await;
        } else if to != NO_SUCCESSOR && *request.from_leader() == self.replica.vote() {
            self.contact.lock().transferred_at = Some(Instant::now());
        }
        self.replica
            .raft
            .handle_transfer_leader(request)
            .await
            .map(drop)
    }

    /// Acts as if the leader of `vote` had transferred leadership to `to`. The target campaigns,
    /// and any other node becomes free to vote. This replaces a dead or silent leader. The caller
    /// takes `vote` from `Replica::leader_vote`, which a fenced node does not have.
    pub(super) async fn assume_transfer(&self, vote: Vote, to: NodeId) {
        let request = TransferLeaderRequest::new(vote, to.0, self.replica.last_log());
        if let Err(fatal) = self.apply_transfer(request).await {
            tracing::debug!("cannot start an election: {fatal}");
        }
    }

    /// Starts the election of a restarted leader, whose poll of the voters has replaced the pre-vote.
    pub(super) async fn force_campaign(&self) {
        let pre_vote = false;
        if let Err(fatal) = self.replica.raft.trigger().elect(pre_vote).await {
            tracing::debug!("cannot start an election: {fatal}");
        }
    }
}
