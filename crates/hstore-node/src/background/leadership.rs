//! The leader's periodic duties: sending heartbeats, stepping down without a quorum, and
//! transferring leadership away from a learner, or to a better connected voter during a partial
//! partition.

use std::sync::Arc;

use hstore_core::membership::Membership;
use tokio::time::{Instant, sleep};

use crate::membership::successor::Reason;
use crate::raft::Quorum as _;
use crate::shared::Shared;

/// Sends heartbeats at the configured interval while this node leads. Runs until the node stops.
pub(crate) async fn send_heartbeats(shared: Arc<Shared>) {
    let mut changes = shared.consensus.changes();
    let mut settings = shared.consensus.settings();
    loop {
        let is_leader = shared.consensus.is_leader();
        if is_leader {
            shared.consensus.send_heartbeats().await;
        }
        tokio::select! {
            // Every branch has the same effect; a fixed order keeps simulations repeatable.
            biased;
            () = changes.next() => {}
            Ok(()) = settings.changed() => {}
            () = sleep(shared.effective().heartbeat), if is_leader => {}
        }
    }
}

/// Gives up leadership when another node would serve the cluster better. Runs until the node stops.
pub(crate) async fn check_connectivity(shared: Arc<Shared>) {
    let timing = shared.consensus.timing();
    let mut changes = shared.consensus.changes();
    let mut quorum_lost: Option<Instant> = None;
    loop {
        if !shared.consensus.is_leader() {
            quorum_lost = None;
            changes.next().await;
            continue;
        }
        let state = shared.consensus.leader_state();
        if state.quorum {
            quorum_lost = None;
            if state.membership.is_voter(shared.identity.node) {
                transfer_if_poorly_connected(&shared, &state.membership).await;
            } else {
                transfer_to_voter(&shared, &state.membership).await;
            }
        } else {
            // Never at once: after a pause of this process, the next heartbeat restores the quorum.
            let is_reachable = |voter| !shared.monitor.is_unreachable(voter);
            let grace = if state.membership.is_quorum(is_reachable) {
                timing.slow_quorum_grace
            } else {
                timing.leader_check
            };
            if quorum_lost.get_or_insert_with(Instant::now).elapsed() >= grace {
                tracing::warn!(term = %state.term, "stepping down: no response from a majority");
                shared.consensus.step_down().await;
            }
        }
        sleep(timing.leader_check).await;
    }
}

/// Hands a learner's leadership to a voter that reaches a majority.
///
/// A demoted node may campaign until it knows that its demotion is committed, because the others
/// may need its log. A crash can erase that knowledge, and openraft lets the winner lead forever.
async fn transfer_to_voter(shared: &Shared, membership: &Membership) {
    let is_applied = shared.consensus.applied().borrow().membership.log_id == membership.log_id;
    if is_applied && !membership.is_joint() {
        let _retried = shared.members.transfers.hand_over(Reason::Learner).await;
    }
}

async fn transfer_if_poorly_connected(shared: &Shared, membership: &Membership) {
    if let [voters] = &membership.voters[..]
        && voters.iter().any(|voter| shared.monitor.is_cut_off(*voter))
    {
        let _retried = shared.members.transfers.hand_over(Reason::Partition).await;
    }
}
