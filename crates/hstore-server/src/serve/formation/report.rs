//! Describes a takeover for the log, the metrics, `status` and `doctor`. It does no I/O.

use std::collections::BTreeSet;

use hstore_api::{Takeover, TakeoverPhase};
use hstore_runtime::data_dir::ETCD_KEPT;

use super::agreement::Agreement;
use super::election;
use super::state::{Cluster, Listed, Peer, State};

const RESOLVE_FIRST: &str = "resolve the problem before you replace another member";

/// Describes a member without a cluster. `replaced` has the peer URLs at which hstore was seen last,
/// and `runs_etcd` tells whether etcd responds at one.
pub(super) fn waiting(
    own: &State,
    peers: &[Peer],
    listed: &[Listed],
    replaced: &BTreeSet<String>,
    runs_etcd: impl Fn(&str) -> bool,
    obstacle: Obstacle,
) -> Takeover {
    let on_etcd = || listed.iter().filter(|it| !replaced.contains(&it.address));
    let responding = on_etcd().filter(|it| runs_etcd(&it.address)).count();
    let agreement = Agreement::new(own, peers);
    let spare = responding.checked_sub(own.majority());
    let states = || {
        peers
            .iter()
            .map(|peer| &peer.state)
            .chain([own])
            .filter(|it| it.source == own.source)
    };
    let counts = |id: &u64| own.etcd.voters.contains(id) && !agreement.has_diverged(*id);
    let present: BTreeSet<u64> = states().map(|it| it.etcd.member).filter(counts).collect();
    let missing = own.majority().saturating_sub(present.len());
    // A difference no longer stops a takeover that has a founder.
    let has_founder =
        own.vote.is_some() || states().any(|it| it.is_elected() || it.cluster.is_some());
    let difference = agreement.problem().filter(|_| !has_founder);
    let conflict = election::takeover_conflict(own, peers).or(obstacle.connection);
    let is_blocked = conflict.is_some() || difference.is_some() && agreement.is_undecided();
    let problem = difference.or(conflict);
    let back = way_back(own);
    let phase = match spare {
        _ if !own.is_ready => TakeoverPhase::Verifying,
        _ if own.etcd.is_fenced() && (missing == 0 || has_founder) => TakeoverPhase::Converting,
        Some(_) => TakeoverPhase::Forwarding,
        None => TakeoverPhase::Paused,
    };
    let next_step = match spare {
        _ if !own.is_ready => "wait for this member to verify its data".into(),
        None if is_blocked && missing == 0 && !has_founder => {
            format!("resolve the problem, or {back}")
        }
        _ if missing == 0 || has_founder => obstacle
            .reason
            .unwrap_or("wait for the other members".into()),
        Some(_) if is_blocked => RESOLVE_FIRST.into(),
        Some(_) if missing == 1 => {
            "replace one more voter; writes then pause until hstore has taken over".into()
        }
        Some(0) => format!("replace {missing} more voters together; etcd stops with the first"),
        Some(_) => "replace the next member".into(),
        None => {
            format!("there is no quorum: start hstore on {missing} more of the voters, or {back}")
        }
    };
    Takeover {
        phase,
        voters: own.listed_voters,
        on_etcd: names(on_etcd()),
        tolerated_failures: spare.unwrap_or(0),
        next_step,
        problem,
    }
}

/// Adds the requests that hstore will refuse, while the operator can still go back.
pub(super) fn add_refusals(takeover: &mut Takeover, refusals: Option<String>) {
    if let Some(text) = refusals.filter(|_| takeover.phase == TakeoverPhase::Forwarding) {
        takeover.problem = Some(
            takeover
                .problem
                .take()
                .map_or(String::new(), |it| it + "; ")
                + &text,
        );
        takeover.next_step = RESOLVE_FIRST.into();
    }
}

/// Why a member without a cluster makes no progress.
#[derive(Clone, Default)]
pub(super) struct Obstacle {
    /// The election's reason for waiting.
    pub(super) reason: Option<String>,
    /// A connection between members that does not work.
    pub(super) connection: Option<String>,
}

impl Obstacle {
    /// Ignores the error of the connection, which varies from one attempt to the next.
    pub(super) fn is_like(&self, other: &Obstacle) -> bool {
        let [own_link, other_link] =
            [self, other].map(|it| it.connection.as_ref()?.split(": ").next());
        self.reason == other.reason && own_link == other_link
    }
}

fn way_back(own: &State) -> &'static str {
    if own.etcd.is_fenced() {
        "stop this member and return it to etcd with hstore-server migrate --abort"
    } else {
        "start etcd on this member again"
    }
}

/// Describes a member that has joined the founder, but does not have its data yet. It has no member
/// list, so it cannot tell a slow transfer from a lost founder.
pub(super) fn receiving(listed: &[Listed], previous: Option<Takeover>) -> Takeover {
    let next_step = "wait for this member to receive the data, and start any hstore member that is down. \
                     Only if the founder's disk is lost and hstore has never served, stop all members, start hstore with \
                     --force-new-cluster on the most current etcd member, and start the rest empty; this can lose writes";
    let (voters, on_etcd) = match previous {
        Some(it) => (it.voters, it.on_etcd),
        None => (
            1 + listed.iter().filter(|it| !it.is_learner).count(),
            Vec::new(),
        ),
    };
    Takeover {
        phase: TakeoverPhase::Converting,
        voters,
        on_etcd,
        tolerated_failures: 0,
        next_step: next_step.into(),
        problem: None,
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
    let mut differing: Vec<_> = states()
        .filter(|it| it.keeps_differing_data)
        .map(|it| it.own.name.as_str())
        .collect();
    // `doctor` merges the reports that have the same text.
    differing.sort_unstable();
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
                "either copy may be the right one: inspect {ETCD_KEPT}/ with hstore-server restore, \
                 and then move it away"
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
