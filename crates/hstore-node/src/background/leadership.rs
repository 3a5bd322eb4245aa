//! The leader's periodic duties: sending heartbeats, stepping down without a quorum, and
//! transferring leadership away from a learner, from a node with faulty links or too little
//! memory, or to a better connected voter during a partial partition.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use hstore_core::membership::Membership;
use tokio::time::{Instant, sleep};

use crate::local_member::LocalMember;
use crate::membership::successor::Reason;
use crate::membership::transfer::Transfers;
use crate::peer::Monitor;
use crate::raft::{Consensus, Quorum as _};

pub(crate) struct LeaderCheck {
    pub(crate) consensus: Consensus,
    pub(crate) monitor: Monitor,
    pub(crate) transfers: Transfers,
}

impl LeaderCheck {
    /// Gives up leadership when another node would serve the cluster better. Runs until the node stops.
    pub(crate) async fn run(self) {
        // Examining a successor can take seconds, which must not delay stepping down.
        futures::future::join(self.check_quorum(), self.check_fitness()).await;
    }

    async fn check_quorum(&self) {
        let timing = self.consensus.timing();
        let mut changes = self.consensus.replica.changes();
        let mut quorum_lost: Option<Instant> = None;
        loop {
            if !self.consensus.election.is_leader() {
                quorum_lost = None;
                changes.next().await;
                continue;
            }
            let state = self.consensus.election.leader_state();
            if state.quorum {
                quorum_lost = None;
                if state.membership.is_voter(self.consensus.node()) {
                    self.transfer_if_poorly_connected(&state.membership).await;
                } else {
                    self.transfer_to_voter(&state.membership).await;
                }
            } else {
                // Never at once: after a pause of this process, the next heartbeat restores the quorum.
                let is_reachable = |voter| !self.monitor.is_unreachable(voter);
                let grace = if state.membership.is_quorum(is_reachable) {
                    timing.with_sync(timing.slow_quorum_grace)
                } else {
                    timing.leader_check
                };
                if quorum_lost.get_or_insert_with(Instant::now).elapsed() >= grace {
                    tracing::warn!(term = %state.term, "stepping down: no response from a majority");
                    self.consensus.election.step_down().await;
                }
            }
            timing.tick(timing.leader_check).await;
        }
    }

    /// Hands a learner's leadership to a voter that reaches a majority.
    ///
    /// A demoted node may campaign until it knows that its demotion is committed, because the others
    /// may need its log. A crash can erase that knowledge, and openraft lets the winner lead forever.
    async fn transfer_to_voter(&self, membership: &Membership) {
        let is_applied =
            self.consensus.apply.applied().borrow().membership.log_id == membership.log_id;
        if is_applied && !membership.is_joint() {
            let _retried = self.transfers.hand_over(Reason::Learner).await;
        }
    }

    async fn check_fitness(&self) {
        let fitness = &self.consensus.election.fitness;
        let timing = self.consensus.timing();
        let mut changes = self.consensus.replica.changes();
        loop {
            if !self.consensus.election.is_leader() {
                changes.next().await;
                continue;
            }
            let right_clocks = fitness.has_failing_backup.load(Ordering::Relaxed);
            let right_clocks = right_clocks.then(|| self.consensus.cluster_clock().better_clocks());
            let reason = if fitness.is_poorly_linked.load(Ordering::Relaxed) {
                Reason::FaultyLinks
            } else if fitness.is_short_of_memory.load(Ordering::Relaxed) {
                Reason::Memory
            } else if let Some(peers) = right_clocks.as_ref().filter(|it| !it.is_empty()) {
                Reason::Clock(peers)
            } else {
                timing.tick(timing.leader_check).await;
                continue;
            };
            let _retried = self.transfers.hand_over(reason).await;
            // Each examination costs the successor a sync.
            sleep(timing.lease).await;
        }
    }

    async fn transfer_if_poorly_connected(&self, membership: &Membership) {
        if let [voters] = &membership.voters[..]
            && voters.iter().any(|voter| self.monitor.is_cut_off(*voter))
        {
            let _retried = self.transfers.hand_over(Reason::Partition).await;
        }
    }
}

/// Sends heartbeats at the configured interval while this node leads. Runs until the node stops.
pub(crate) async fn send_heartbeats(consensus: Consensus, local: Arc<LocalMember>) {
    let mut changes = consensus.replica.changes();
    let mut settings = consensus.apply.settings();
    loop {
        let is_leader = consensus.election.is_leader();
        if is_leader {
            consensus.replication.send_heartbeats().await;
        }
        tokio::select! {
            // Every branch has the same effect; a fixed order keeps simulations repeatable.
            biased;
            () = changes.next() => {}
            Ok(()) = settings.changed() => {}
            () = consensus.timing().tick(local.effective().heartbeat), if is_leader => {}
        }
    }
}
