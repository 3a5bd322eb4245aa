//! The leader's periodic duties: sending heartbeats, stepping down without a quorum, and
//! transferring leadership away from a learner, or to a better connected voter during a partial
//! partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hstore_core::id::NodeId;
use hstore_core::membership::Membership;
use tokio::time::{Instant, sleep};

use crate::peer::MESH_VOTERS_MAX;
use crate::shared::Shared;

/// For how many leases a leader stays while a majority responds to probes but acknowledges nothing.
/// That points at slow disks, which an election would not cure.
const STALLED_LEASES_MAX: u32 = 10;

/// The peers that each voter is linked to.
type Links = BTreeMap<NodeId, BTreeSet<NodeId>>;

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
            let grace = if reaches_majority(&shared, &state.membership) {
                STALLED_LEASES_MAX * timing.lease
            } else {
                timing.election / 4
            };
            if quorum_lost.get_or_insert_with(Instant::now).elapsed() >= grace {
                tracing::warn!(term = %state.term, "stepping down: no response from a majority");
                shared.consensus.step_down().await;
            }
        }
        sleep(timing.election / 4).await;
    }
}

fn reaches_majority(shared: &Shared, membership: &Membership) -> bool {
    membership.voters.iter().all(|voters| {
        let reachable = voters
            .iter()
            .filter(|voter| !shared.monitor.is_unreachable(**voter));
        reachable.count() > voters.len() / 2
    })
}

/// Hands a learner's leadership to a voter that reaches a majority.
///
/// A demoted node may campaign until it knows that its demotion is committed, because the others
/// may need its log. A crash can erase that knowledge, and openraft lets the winner lead forever.
async fn transfer_to_voter(shared: &Shared, membership: &Membership) {
    let [voters] = &membership.voters[..] else {
        return;
    };
    if shared.consensus.applied().borrow().membership.log_id != membership.log_id {
        return;
    }
    for (to, peers) in shared.monitor.reported_links() {
        let is_connected =
            voters.len() > MESH_VOTERS_MAX || (&peers & voters).len() >= voters.len() / 2;
        if voters.contains(&to)
            && is_connected
            && shared.members.is_ready(to)
            && let Ok(leader) = shared.members.transfer_leader(Some(to)).await
        {
            tracing::info!(%leader, "transferred leadership from this learner to a voter");
            return;
        }
    }
}

async fn transfer_if_poorly_connected(shared: &Shared, membership: &Membership) {
    let [voters] = &membership.voters[..] else {
        return;
    };
    let node = shared.identity.node;
    let own = &shared.monitor.links() & voters;
    if own.len() + 1 >= voters.len() {
        return;
    }
    let mut links = shared.monitor.reported_links();
    links.insert(node, own);
    for peers in links.values_mut() {
        peers.retain(|peer| voters.contains(peer));
    }
    let candidates = links.iter().filter(|(voter, peers)| {
        voters.contains(voter)
            && peers.len() >= voters.len() / 2
            && shared.members.is_ready(**voter)
    });
    let best = candidates
        .map(|(voter, _)| (connectivity(&links, *voter), *voter))
        .max();
    if let Some((score, to)) = best
        && score > connectivity(&links, node)
    {
        tracing::warn!(%to, "partial partition: transferring leadership to a better connected voter");
        if shared.members.transfer_leader(Some(to)).await.is_err() {
            sleep(shared.consensus.timing().election).await;
        }
    }
}

/// Ranks a voter by its number of links, then by the links among its peers. With up to five voters,
/// the best one reaches every node that is part of a mutually connected majority.
fn connectivity(links: &Links, voter: NodeId) -> (usize, usize) {
    let peers = &links[&voter];
    let reports = |a, b| links.get(a).is_some_and(|peers| peers.contains(b));
    let pairs = peers
        .iter()
        .flat_map(|a| peers.range(..a).map(move |b| (a, b)));
    (
        peers.len(),
        pairs
            .filter(|(a, b)| reports(*a, *b) || reports(*b, *a))
            .count(),
    )
}
