//! Starts elections and ends leadership.
//!
//! This module only decides when to campaign. Raft's voting rules decide the winner, so a wrong
//! timer can cost availability but not safety.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::time::{Instant, sleep_until};

use super::consensus::Consensus;
use super::types::{TypeConfig, Vote};
use super::wire;
use crate::peer::{RpcClient, kind};
use crate::runtime::Tasks;

/// A leadership transfer to this ID, which no node has, announces a resignation. It ends the
/// followers' leases without starting an election by itself.
pub(super) const NO_SUCCESSOR: u64 = 0;

/// The campaigns that a node which avoids leadership leaves to the others. It then campaigns too,
/// because it may be the only one that can win.
const SKIPPED_CAMPAIGNS_MAX: u32 = 8;

impl Consensus {
    /// Campaigns whenever there is no leader. Runs until the node stops.
    pub(crate) async fn run_elections(self, rpc: RpcClient, tasks: Tasks) {
        let election = self.timing.election;
        let jitter =
            || self.timing.election_jitter / 1024 * (tasks.random("election jitter") % 1024) as u32;
        let mut changes = self.changes();
        let mut vote = self.vote();
        let mut leader_vote: Option<Vote> = None;
        // Grows while elections fail, so that one eventually completes on slow links.
        let mut timeout = election;
        // When the election in which this node has voted would have ended with fast disks.
        let mut election_end = None;
        let mut skipped = 0;
        let mut has_postponed = false;
        let mut due = Instant::now();
        if !self.is_sole_voter() {
            due += election + jitter();
        }
        loop {
            let now = Instant::now();
            let current = self.vote();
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
                } else if !has_postponed && !self.disk.is_blocked() {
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
        self.log.writer().is_saving_vote()
            || since.is_some_and(|it| it.elapsed() < self.timing.with_sync(Duration::ZERO))
    }

    /// Returns whether this leader was elected so recently that a healthy member may not have
    /// responded to it yet.
    pub(crate) fn is_newly_elected(&self) -> bool {
        let current = self.vote();
        let elected = self.contact.lock().elected;
        let limit = self.timing.with_sync(self.timing.election);
        elected.is_none_or(|(vote, at)| vote != current || at.elapsed() < limit)
    }

    /// Starts an election. openraft ignores it on a node that is known to be a learner.
    async fn campaign(&self) {
        // A sole voter wins as soon as its vote is on disk; a new term would only restart the wait.
        let state = self.raft.server_metrics().borrow_watched().state;
        let is_winning = state == ServerState::Candidate && self.is_sole_voter();
        if !is_winning && !self.is_fenced() {
            // After a restart, a pre-vote would wait for the lease of the last known leader.
            let _stopped = self.raft.trigger().elect(!self.is_sole_voter()).await;
        }
    }

    fn is_sole_voter(&self) -> bool {
        self.is_sole_voter_in(&self.raft.server_metrics().borrow_watched())
    }

    /// Makes the leader a follower.
    ///
    /// openraft has no call for this, so the leader grants its vote to a candidate that does not
    /// exist. That vote outranks all others of this term and none of the next.
    pub(crate) async fn step_down(&self) {
        let vote = Vote::new(self.term().0, u64::MAX);
        let request = VoteRequest::new(vote, self.last_log());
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
        let current = self.raft.with_raft_state(|state| *state.vote_ref());
        request.leadership_transfer_from = Some(current.await?);
        self.raft.vote(request).await
    }

    /// Frees the followers that this former leader still reaches to vote for another node.
    fn announce_resignation(&self, vote: Vote, rpc: &RpcClient, tasks: &Tasks) {
        let request = wire::encode_transfer(&TransferLeaderRequest::new(vote, NO_SUCCESSOR, None));
        let deadline = Instant::now() + self.timing.lease;
        let members = self.membership().members.into_keys();
        for peer in members.filter(|peer| *peer != self.node) {
            let rpc = rpc.clone();
            let request = request.clone();
            tasks.spawn("announce resignation", async move {
                // A follower that misses it waits for its lease to expire.
                let _missed = rpc.call(peer, kind::TRANSFER, request, deadline).await;
            });
        }
    }

    /// Records that the leader with this vote has resigned.
    pub(super) fn record_resignation(&self, vote: Vote) {
        if vote == self.vote() {
            let mut contact = self.contact.lock();
            (contact.last_seen, contact.resigned) = (None, Some(vote));
            self.resignations.notify_one();
        }
    }

    /// Records contact with a leader that has not been superseded. It is called before openraft
    /// handles the message, so that an observer of the new leader also sees the contact.
    pub(super) fn record_contact(&self, vote: &Vote) {
        let is_current = *vote >= self.vote();
        let mut contact = self.contact.lock();
        if is_current && contact.resigned != Some(*vote) {
            contact.last_seen = Some(Instant::now());
            if contact.newest < Some(*vote) {
                contact.newest = Some(*vote);
            }
        }
    }

    pub(super) fn has_leader_contact(&self) -> bool {
        let last_seen = self.contact.lock().last_seen;
        last_seen.is_some_and(|last_seen| last_seen.elapsed() < self.timing.lease)
    }
}
