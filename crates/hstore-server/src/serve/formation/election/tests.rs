//! Tables of single steps, and elections with random delays and restarts.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::serve::formation::state::EtcdLog;

const ETCD: Source = Source::Etcd { cluster: 7 };
const SNAPSHOT: Source = Source::Snapshot { revision: 9 };

fn member(number: usize, of: usize, source: Source) -> State {
    let id = number as u64;
    State {
        own: Candidate {
            name: format!("m{number}"),
            id,
        },
        source,
        etcd: EtcdLog {
            member: id,
            voters: (0..of as u64).collect(),
            ..EtcdLog::default()
        },
        listed_voters: of,
        is_ready: true,
        may_found: true,
        ..State::default()
    }
}

fn peer(state: State) -> Peer {
    Peer {
        address: state.own.name.clone(),
        state,
        is_listed: true,
        lists_this_node: true,
    }
}

/// Runs an election in which each member sees old states of the others. Returns the founders.
fn simulate(mut members: Vec<State>, logs: &[(u64, u64)], rng: &mut StdRng) -> Vec<usize> {
    let size = members.len();
    let mut seen: Vec<Vec<Option<Peer>>> = vec![vec![None; size]; size];
    for round in 0..1500 {
        let (this, other) = (rng.random_range(0..size), rng.random_range(0..size));
        let is_faulty = round < 300;
        if this != other {
            let is_listed = other < members[this].listed_voters;
            let response = Peer {
                is_listed,
                ..peer(members[other].clone())
            };
            seen[this][other] = Some(response).filter(|_| !is_faulty || rng.random_bool(0.6));
        }
        let own = &mut members[this];
        if is_faulty && own.vote.is_none() && rng.random_bool(0.05) {
            // A candidacy is not stored before the vote.
            own.own.id = rng.random();
        }
        let peers: Vec<Peer> = seen[this].iter().flatten().cloned().collect();
        own.reaches_majority = reaches_majority(own, &peers);
        match next_step(own, &peers) {
            Step::Fence => own.etcd.last = Some(logs[this]),
            Step::Vote(candidate) => own.vote = Some(candidate),
            Step::Withdraw => (own.vote, own.own.id) = (None, rng.random()),
            Step::Found | Step::Join(_) | Step::Wait(_) => {}
        }
        if !is_faulty && members.iter().any(State::is_elected) {
            break;
        }
    }
    (0..size)
        .filter(|number| members[*number].is_elected())
        .collect()
}

#[test]
fn takeover_elects_one_founder_with_every_committed_entry() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let size = rng.random_range(1..=5);
        let mut logs: Vec<_> = (0..size)
            .map(|_| (rng.random_range(2..4), rng.random_range(0..4)))
            .collect();
        let replaced = rng.random_range(size / 2 + 1..=size);
        let members = (0..replaced)
            .map(|number| member(number, size, ETCD))
            .collect();
        let founders = simulate(members, &logs, &mut rng);
        assert_eq!(founders.len(), 1, "seed {seed}");
        let chosen = logs[founders[0]];
        logs.sort_unstable();
        assert!(
            chosen >= logs[(size - 1) / 2],
            "seed {seed}: {chosen:?} of {logs:?}"
        );
    }
}

#[test]
fn restores_elect_one_founder_with_the_lists_of_kubeadm() {
    for seed in 0..50 {
        let members = (0..5)
            .rev()
            .map(|name| member(name, 5 - name, SNAPSHOT))
            .collect();
        assert_eq!(
            simulate(members, &[], &mut StdRng::seed_from_u64(seed)),
            [0],
            "seed {seed}"
        );
    }
}

#[test]
fn minority_elects_no_founder() {
    for source in [Source::Empty, SNAPSHOT, ETCD] {
        let members = (0..2).map(|number| member(number, 4, source)).collect();
        assert!(simulate(members, &[], &mut StdRng::seed_from_u64(1)).is_empty());
    }
}

#[test]
fn member_waits_beside_a_peer_that_does_not_match() {
    type Change = fn(&mut State);
    let runs: Change = |it| {
        it.cluster = Some(Cluster {
            etcd_index: 4,
            ..Cluster::default()
        });
    };
    let supports: Change = |it| it.vote = Some(member(0, 3, ETCD).own);
    let cases: [(Source, Source, Change, &str); 14] = [
        (ETCD, Source::Empty, supports, "1 of etcd's 3"),
        (ETCD, Source::Etcd { cluster: 8 }, |_| {}, "1 of etcd's 3"),
        (ETCD, ETCD, |it| it.is_ready = false, "1 of etcd's 3"),
        (ETCD, ETCD, |it| it.etcd.member = 0, "the same etcd member"),
        (ETCD, Source::Empty, runs, "a cluster with other data"),
        (ETCD, ETCD, |it| it.etcd.member = 9, "1 of etcd's 3"),
        (
            ETCD,
            ETCD,
            |it| it.etcd.voters.push(9),
            "disagree about etcd's voters",
        ),
        (ETCD, ETCD, runs, "lacks writes"),
        (
            SNAPSHOT,
            Source::Snapshot { revision: 2 },
            supports,
            "the same snapshot",
        ),
        (SNAPSHOT, Source::Empty, runs, "has other data"),
        (Source::Empty, ETCD, supports, "members with etcd's data"),
        (Source::Empty, SNAPSHOT, supports, "m1 does not reach"),
        (
            Source::Empty,
            Source::Empty,
            runs,
            "--initial-cluster-token",
        ),
        (
            Source::Empty,
            Source::Empty,
            |it| it.token = Some("b".into()),
            "another --initial",
        ),
    ];
    for (source, other_source, change, expected) in cases {
        let (mut own, mut other) = (member(0, 3, source), member(1, 3, other_source));
        (own.token, own.etcd.commit_index) = (Some("a".into()), 5);
        change(&mut other);
        let peers = [peer(other)];
        let step = next_step(&own, &peers);
        assert!(
            matches!(&step, Step::Wait(reason) if reason.contains(expected)),
            "{expected}: {step:?}"
        );
    }
}
