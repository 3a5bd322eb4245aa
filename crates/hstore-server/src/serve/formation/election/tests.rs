//! Tables of single steps.

use super::*;
use crate::serve::formation::state::EtcdLog;

pub(super) const ETCD: Source = Source::Etcd { cluster: 7 };
pub(super) const SNAPSHOT: Source = Source::Snapshot { revision: 9 };

pub(super) fn member(number: usize, of: usize, source: Source) -> State {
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

pub(super) fn peer(state: State) -> Peer {
    Peer {
        address: state.own.name.clone(),
        state,
        is_listed: true,
        lists_this_node: true,
    }
}

#[test]
fn member_fences_only_with_confirmed_data_and_a_peer_that_reaches_it() {
    type Change = fn(&mut State, &mut State, &mut Vec<Peer>);
    let cases: [(Change, &str); 12] = [
        (|_, _, _| {}, "Fence"),
        (
            |_, other, _| other.etcd.commit_index = 2,
            "to confirm the data",
        ),
        (
            |_, other, _| other.etcd.revisions = (5, 5),
            "to confirm the data",
        ),
        (
            |_, other, _| {
                other.etcd.revisions = (5, 5);
                other.etcd.etcd_revisions = [(2, 4)].into();
            },
            "Fence",
        ),
        (
            |_, other, _| other.etcd.etcd_revisions.extend([(2, 1)]),
            "disagree",
        ),
        (
            |_, other, _| other.etcd.compared = Some([].into()),
            "1 of etcd's 3",
        ),
        (
            |_, other, _| other.reaches_majority = false,
            "m1 does not reach",
        ),
        (
            |_, other, _| other.etcd.verdicts.clear(),
            "to confirm the data",
        ),
        (
            |_, other, _| other.etcd.verdicts.extend([(2, false)]),
            "run etcd on all members",
        ),
        (
            |_, other, _| other.etcd.verdicts.extend([(0, false), (2, false)]),
            "does not count",
        ),
        (
            |_, _, more| {
                more.push(peer(State {
                    is_ready: false,
                    ..member(2, 3, ETCD)
                }));
            },
            "m2 to verify",
        ),
        (
            |own, other, _| {
                own.etcd.data.members.insert(0, String::new());
                other.etcd.data.members.insert(1, String::new());
            },
            "Refuse",
        ),
    ];
    for (change, expected) in cases {
        let mut own = member(0, 3, ETCD);
        let mut other = member(1, 3, ETCD);
        let mut peers = Vec::new();
        other.etcd.compared = Some([0].into());
        other.etcd.verdicts = [(0, true)].into();
        other.reaches_majority = true;
        other.etcd.commit_index = 1;
        own.etcd.later_entries = 1;
        change(&mut own, &mut other, &mut peers);
        peers.push(peer(other));
        observe(&mut own, &peers, |_| None);
        let step = format!("{:?}", next_step(&own, &peers));
        assert!(step.contains(expected), "{expected}: {step}");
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
        (ETCD, ETCD, |it| it.is_ready = false, "m1 to verify"),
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
        let mut own = member(0, 3, source);
        let mut other = member(1, 3, other_source);
        own.token = Some("a".into());
        own.etcd.commit_index = 5;
        change(&mut other);
        let peers = [peer(other)];
        let step = next_step(&own, &peers);
        assert!(
            matches!(&step, Step::Wait(reason) if reason.contains(expected)),
            "{expected}: {step:?}"
        );
    }
}
