//! Decides when the members of an unused cluster leave it. It does no I/O.
//!
//! Members without data may found a cluster before a restored member starts, and kubeadm's first
//! member founds one whenever its directory is empty.
//!
//! Invariants:
//! - A member leaves only if the cluster is still unused after a barrier in its log has come to
//!   refuse writes, so no acknowledged write is lost.
//! - The intent is stored before the barrier is raised, so a used cluster never keeps it.

use super::election;
use super::state::{Cluster, Peer, Source, State};

/// How far this member has come. A restart turns `Raised` into `Stored`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Barrier {
    #[default]
    Absent,
    Stored,
    Raised,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Stay,
    Store,
    Raise,
    /// Removes the barrier, and then the stored intent.
    Cancel,
    Leave,
}

/// Returns whether another member has completed the dissolution of `cluster`.
pub(super) fn is_dissolved(cluster: &Cluster, peers: &[Peer]) -> bool {
    peers
        .iter()
        .any(|peer| peer.state.dissolved == Some(cluster.id))
}

/// Returns the members of other clusters that list this node.
pub(super) fn rivals<'a>(
    own: &State,
    cluster: &Cluster,
    peers: &'a [Peer],
) -> Vec<(&'a Peer, &'a Cluster)> {
    let mut others = election::running(own, peers);
    others.retain(|(peer, other)| peer.lists_this_node && other.id != cluster.id);
    others
}

/// Unless the cluster [`is_dissolved`], any step but `Stay` needs an `is_unused` from a linearizable
/// read that began after the previous step.
pub(super) fn next_step(own: &State, cluster: &Cluster, peers: &[Peer], barrier: Barrier) -> Step {
    let waits_with_data = |it: &Peer| {
        it.lists_this_node && it.state.cluster.is_none() && it.state.source != Source::Empty
    };
    let is_better = |(_, other): &(_, &Cluster)| !other.is_unused || other.voters > cluster.voters;
    let is_wanted =
        peers.iter().any(waits_with_data) || rivals(own, cluster, peers).iter().any(is_better);
    match (barrier, cluster.is_unused) {
        (_, true) if is_dissolved(cluster, peers) => Step::Leave,
        (Barrier::Absent, true) if is_wanted => Step::Store,
        (Barrier::Absent, _) => Step::Stay,
        (_, false) => Step::Cancel,
        (Barrier::Stored, true) => Step::Raise,
        (Barrier::Raised, true) => Step::Leave,
    }
}
