//! Describes a takeover for the log, the metrics, `status` and `doctor`. It does no I/O.

use hstore_api::{Takeover, TakeoverPhase};
use hstore_runtime::data_dir::ETCD_KEPT;

use super::agreement::Agreement;
use super::election;
use super::state::{Cluster, Listed, Peer, State};

/// Describes a member without a cluster. `runs_etcd` tells whether etcd responds at a peer URL.
pub(super) fn waiting(
    own: &State,
    peers: &[Peer],
    listed: &[Listed],
    runs_etcd: impl Fn(&str) -> bool,
    obstacle: Obstacle,
) -> Takeover {
    let is_replaced = |it: &Listed| peers.iter().any(|peer| peer.address == it.address);
    let on_etcd: Vec<_> = listed.iter().filter(|it| !is_replaced(it)).collect();
    let responding = on_etcd.iter().filter(|it| runs_etcd(&it.address)).count();
    let replaced = own
        .listed_voters
        .saturating_sub(on_etcd.iter().filter(|it| !it.is_learner).count());
    let (missing, spare) = (
        own.majority().saturating_sub(replaced),
        responding.checked_sub(own.majority()),
    );
    // A difference no longer stops a takeover that has a founder.
    let has_founder = own.vote.is_some()
        || peers
            .iter()
            .any(|it| it.state.is_elected() || it.state.cluster.is_some());
    let problem = Agreement::new(own, peers)
        .problem()
        .filter(|_| !has_founder)
        .or_else(|| election::takeover_conflict(own, peers))
        .or(obstacle.connection);
    let (phase, next_step) = match spare {
        _ if !own.is_ready => (
            TakeoverPhase::Verifying,
            "wait for this member to verify its data".into(),
        ),
        _ if own.etcd.last.is_some() && (missing == 0 || own.vote.is_some()) => (
            TakeoverPhase::Converting,
            obstacle
                .reason
                .unwrap_or("wait for the new cluster to start".into()),
        ),
        Some(_) if problem.is_some() => (
            TakeoverPhase::Forwarding,
            "resolve the problem before you replace another member".into(),
        ),
        Some(_) if missing == 1 => (
            TakeoverPhase::Forwarding,
            "replace one more voter; writes then pause until hstore has taken over".into(),
        ),
        Some(0) => (
            TakeoverPhase::Forwarding,
            format!(
                "replace {missing} more voters together, because etcd loses its quorum with the first of them"
            ),
        ),
        Some(_) => (TakeoverPhase::Forwarding, "replace the next member".into()),
        None if problem.is_some() => (
            TakeoverPhase::Paused,
            format!("resolve the problem, or {}", way_back(own)),
        ),
        None if missing == 0 || has_founder => (
            TakeoverPhase::Paused,
            obstacle
                .reason
                .unwrap_or("wait for the other members".into()),
        ),
        None => (
            TakeoverPhase::Paused,
            format!(
                "neither etcd nor hstore has a quorum: replace {missing} more of the voters now, or {}",
                way_back(own)
            ),
        ),
    };
    Takeover {
        phase,
        voters: own.listed_voters,
        on_etcd: names(on_etcd),
        tolerated_failures: spare.unwrap_or(0),
        next_step,
        problem,
    }
}

/// Why a member without a cluster makes no progress.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Obstacle {
    /// The election's reason for waiting.
    pub(super) reason: Option<String>,
    /// A connection between members that does not work.
    pub(super) connection: Option<String>,
}

fn way_back(own: &State) -> &'static str {
    match own.etcd.last {
        None => "start etcd on this member again",
        Some(_) => "stop this member and return it to etcd with hstore-server migrate --abort",
    }
}

/// Describes a running member, unless the takeover has ended without a problem.
pub(super) fn running(
    own: &State,
    cluster: &Cluster,
    peers: &[Peer],
    unstarted: &[&Listed],
) -> Option<Takeover> {
    let states = || peers.iter().map(|peer| &peer.state).chain([own]);
    let differing: Vec<_> = states()
        .filter(|it| it.keeps_differing_data)
        .map(|it| it.own.name.as_str())
        .collect();
    let problem = (!differing.is_empty()).then(|| {
        format!(
            "etcd's data on {} differed from the cluster's, and is kept in {ETCD_KEPT}/",
            differing.join(", ")
        )
    });
    let on_etcd = unstarted
        .iter()
        .copied()
        .filter(|it| peers.iter().all(|peer| peer.address != it.address));
    let (phase, next_step) = if cluster.awaited_voters > 0 {
        (
            TakeoverPhase::Converting,
            format!(
                "wait until {} voters have the converted data",
                cluster.awaited_voters
            ),
        )
    } else if !unstarted.is_empty() {
        (
            TakeoverPhase::Joining,
            "replace the remaining members, or remove those that are lost from the member list"
                .into(),
        )
    } else {
        problem.as_ref()?;
        (
            TakeoverPhase::Complete,
            format!(
                "to inspect that data, run hstore-server restore on {ETCD_KEPT}/; then move that directory away"
            ),
        )
    };
    let responding = states()
        .filter(|it| it.cluster.as_ref().is_some_and(|it| it.id == cluster.id))
        .count();
    Some(Takeover {
        phase,
        voters: cluster.voters + unstarted.iter().filter(|it| !it.is_learner).count(),
        on_etcd: names(on_etcd),
        tolerated_failures: responding
            .min(cluster.voters)
            .saturating_sub(cluster.voters / 2 + 1),
        next_step,
        problem,
    })
}

fn names<'a>(members: impl IntoIterator<Item = &'a Listed>) -> Vec<String> {
    let name = |it: &'a Listed| {
        if it.name.is_empty() {
            &it.address
        } else {
            &it.name
        }
    };
    let mut names: Vec<String> = members.into_iter().map(name).cloned().collect();
    names.sort();
    names
}
