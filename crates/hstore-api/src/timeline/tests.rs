//! Tests of the recorder, with scripted observations.

use std::time::Duration;

use hstore_core::alarm::{Alarm, AlarmKind};
use hstore_core::id::{NodeId, Term};
use hstore_core::membership::Member;
use hstore_node::{MemberReport, MemberStatus, NodeStatus};

use super::recorder::{EVENTS_MAX, NOTE_BYTES_MAX, Recorder};

const DOWN: u64 = u64::MAX;

#[derive(Default)]
struct Observer {
    recorder: Recorder,
    status: NodeStatus,
    /// The note that peers report.
    note: Vec<u8>,
}

impl Observer {
    fn new(node: u64) -> Observer {
        let mut observer = Observer::default();
        observer.status.node = NodeId(node);
        let state = &mut observer.status.leader_state;
        state.leader = Some(NodeId(1));
        state.term = Term(1);
        state.quorum = true;
        observer
    }

    /// Surveys the members n1, n2 and so on, which have these uptimes in seconds.
    fn survey(&mut self, uptimes: &[u64]) {
        let rows = (1..).zip(uptimes).map(|(id, &uptime)| MemberStatus {
            node: NodeId(id),
            member: Member {
                name: format!("n{id}"),
                ..Member::default()
            },
            voter: false,
            answer: (uptime != DOWN).then(|| MemberReport {
                uptime: Duration::from_secs(uptime),
                note: self.note.clone().into(),
                ..MemberReport::default()
            }),
        });
        let rows: Vec<_> = rows.collect();
        let now_s = *uptimes.get(self.status.node.0 as usize - 1).unwrap_or(&0);
        self.status.uptime = Duration::from_secs(now_s);
        self.status.leader_state.membership.members = rows
            .iter()
            .map(|row| (row.node, row.member.clone()))
            .collect();
        self.recorder
            .observe_members(now_s.cast_signed() * 1000, &rows, &self.status);
    }

    fn lines(&self) -> Vec<String> {
        let events = self.recorder.events().into_iter();
        events
            .map(|it| {
                format!(
                    "{} {}",
                    it.at_ms / 1000,
                    it.to_json(0)["text"].as_str().unwrap()
                )
            })
            .collect()
    }
}

#[test]
fn each_change_is_recorded_once() {
    let mut n1 = Observer::new(1);
    n1.survey(&[1]);
    // The first restart is between two surveys, and the uptime still increases.
    for uptimes in [[5, 1], [10, 3], [15, DOWN], [20, DOWN], [25, 18]] {
        n1.survey(&uptimes);
    }
    n1.status.leader_state.quorum = false;
    n1.status.leader_state.membership.voters = vec![[NodeId(2)].into()];
    n1.status.alarms.push(Alarm {
        kind: AlarmKind::NoSpace,
        node: NodeId(2),
        automatic: true,
    });
    n1.survey(&[30, 23]);
    n1.status = Observer::new(1).status;
    n1.survey(&[35, 28]);
    n1.survey(&[40]);
    let expected = [
        "0 n1 started",
        "1 n1 elected leader in term 1",
        "4 n2 started",
        "5 n2 joined the cluster",
        "7 n2 restarted",
        "15 n2 is unreachable",
        "25 n2 is reachable again",
        "30 n2 promoted to voter",
        "30 n2 has the alarm NOSPACE",
        "30 n1 lost quorum",
        "35 n2 demoted to learner",
        "35 n2 no longer has the alarm NOSPACE",
        "35 n1 regained quorum",
        "40 n2 left the cluster",
    ];
    assert_eq!(n1.lines(), expected);
}

#[test]
fn restarted_node_inherits_earlier_events_without_duplicates() {
    let mut n1 = Observer::new(1);
    let mut n2 = Observer::new(2);
    n1.survey(&[10, 9, 8]);
    n1.survey(&[50, 49, DOWN]);
    let expected = [
        "-100 n1 started",
        "-99 n2 started",
        "-98 n3 started",
        "-90 n1 elected leader in term 1",
        "-50 n3 is unreachable",
        "0 n2 restarted",
    ];
    // n1 has seen the restart only in the second round.
    for uptimes in [[101, 1, DOWN], [106, 6, DOWN]] {
        n2.note = n1.recorder.note();
        n2.survey(&uptimes);
        n1.survey(&uptimes);
        assert_eq!(n2.lines(), expected);
    }
}

#[test]
fn joining_node_ignores_replayed_memberships_and_unreadable_notes() {
    let mut n3 = Observer::new(3);
    n3.note = vec![0xff; 9];
    for uptimes in [&[90][..], &[90, 80], &[91, 81, 1]] {
        n3.survey(uptimes);
    }
    assert_eq!(
        n3.lines(),
        [
            "-90 n1 started",
            "-80 n2 started",
            "0 n3 started",
            "1 n1 elected leader in term 1"
        ]
    );
}

#[test]
fn oldest_events_are_dropped_from_the_list_and_the_note() {
    let mut n1 = Observer::new(1);
    let mut n2 = Observer::new(2);
    for second in 1..=1000 {
        n1.status.leader_state.term = Term(1_000_000 + second);
        n1.survey(&[second, second]);
    }
    assert_eq!(n1.lines().len(), EVENTS_MAX);
    n2.note = n1.recorder.note();
    assert!(n2.note.len() <= NOTE_BYTES_MAX);
    assert!(crate::stats::decode(&n2.note.clone().into()).is_some());
    n2.survey(&[1010, 1]);
    assert!(
        n2.lines()
            .contains(&"-9 n1 elected leader in term 1001000".to_owned())
    );
}
