//! Publishes the node's role, leader and membership, and logs their changes.

use std::time::Duration;

use hstore_core::id::NodeId;
use hstore_core::membership::Membership;
use tokio::sync::watch;
use tokio::time::timeout_at;

use crate::peer::Monitor;
use crate::raft::Consensus;
use crate::status::LeaderState;

/// Gaining or losing a quorum raises no event in openraft, so it is polled.
const POLL: Duration = Duration::from_millis(100);

/// The interval while a new leader waits for its first acknowledgements.
const POLL_NEW_LEADER: Duration = Duration::from_millis(10);

/// Runs until the node stops.
pub(crate) async fn publish(
    consensus: Consensus,
    monitor: Monitor,
    published: watch::Sender<LeaderState>,
) {
    let mut changes = consensus.replica.changes();
    loop {
        let now = consensus.election.reported_state(&monitor);
        if *published.borrow() != now {
            log_change(&published.send_replace(now.clone()), &now);
        }
        let is_new_leader = !now.quorum && consensus.election.is_leader();
        let poll = if is_new_leader { POLL_NEW_LEADER } else { POLL };
        let _elapsed = timeout_at(consensus.timing().next_tick(poll), changes.next()).await;
    }
}

fn log_change(before: &LeaderState, now: &LeaderState) {
    let membership = &now.membership;
    let term = now.term;
    if before.membership != *membership && !membership.is_joint() {
        let list = |votes: bool| {
            let members = membership.members.iter();
            let members = members.filter(|(node, _)| membership.is_voter(**node) == votes);
            let described = members.map(|(node, member)| {
                format!("{} ({node}) at {}", member.name, member.peer_address)
            });
            described.collect::<Vec<_>>().join(", ")
        };
        let verb = if before.membership.members.is_empty() {
            "loaded"
        } else {
            "changed"
        };
        tracing::info!(
            voters = list(true),
            learners = list(false),
            "membership {verb}"
        );
    }
    let role = now.role.as_str();
    match (before.leader, now.leader) {
        (former, Some(leader)) if former != now.leader || before.term != term => {
            let name = name(membership, leader);
            tracing::info!(%leader, name, %term, role, "leader established");
        }
        (_, None) if before.term != term => {
            tracing::info!(%term, role, "term changed; no leader yet");
        }
        (Some(leader), None) => {
            let name = name(&before.membership, leader);
            tracing::warn!(%leader, name, %term, "lost the leader: no contact with a quorum");
        }
        _ => {}
    }
}

fn name(membership: &Membership, node: NodeId) -> Option<&str> {
    Some(&membership.members.get(&node)?.name)
}
