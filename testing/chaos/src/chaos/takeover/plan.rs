//! The seeded choices of one round.
//!
//! Invariants:
//! - etcd is put back only while a minority runs hstore.
//! - After the last step, every member runs hstore.

use std::cmp::Ordering;
use std::path::Path;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

#[derive(Debug)]
pub(super) struct Plan {
    /// All members. Of those that suit a step, the first is chosen.
    pub(super) order: Vec<usize>,
    pub(super) uses_tls: bool,
    /// Whether etcd takes Raft snapshots during the round, which moves the start of its log.
    pub(super) takes_snapshots: bool,
    pub(super) steps: Vec<Step>,
}

/// An action and the kills that interrupt it. The cluster must serve clients after each step.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) kills: Vec<Kill>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Replace {
        prefers_leader: bool,
        stop: Stop,
    },
    /// Completes the majority with the leader and then a follower that has missed writes. In any
    /// other case, the member that completes the majority has every committed entry.
    ReplaceLeaderAndLagging,
    /// Puts etcd back on one member.
    Revert(Stop),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Stop {
    Terminate,
    Kill,
    /// SIGSTOP, and SIGKILL after this time.
    Lag(Duration),
}

/// SIGKILL and a restart of hstore, `delay` after the next member reaches `stage`.
#[derive(Debug)]
pub(super) struct Kill {
    pub(super) stage: Stage,
    pub(super) delay: Duration,
    pub(super) victims: Victims,
    pub(super) downtime: Duration,
    /// Whether to check before the restart that etcd refuses a fenced directory.
    pub(super) tries_etcd: bool,
}

/// The hstore members to kill, relative to the one that has reached the stage.
#[derive(Clone, Copy, Debug)]
pub(super) enum Victims {
    Same,
    Others,
    All,
}

/// The progress of the takeover in one data directory. Only the founder converts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Unchanged,
    Fenced,
    SetAside,
    Voted,
    Converting,
    Identified,
}

/// The file that appears at each stage.
const FILES: [(Stage, &str); 5] = [
    (Stage::Fenced, "proxy"),
    (Stage::SetAside, "before-hstore"),
    (Stage::Voted, "formation"),
    (Stage::Converting, "convert.tmp"),
    (Stage::Identified, "identity"),
];

impl Stage {
    pub(super) fn of(data: &Path) -> Stage {
        let last = FILES.iter().rfind(|(_, file)| data.join(file).exists());
        last.map_or(Stage::Unchanged, |(stage, _)| *stage)
    }
}

impl Plan {
    pub(super) fn new(seed: u64) -> Plan {
        let rng = &mut StdRng::seed_from_u64(seed);
        let members = if rng.random_bool(0.2) { 5 } else { 3 };
        let mut order: Vec<usize> = (0..members).collect();
        order.shuffle(rng);
        let (majority, mut may_revert) = (members / 2 + 1, true);
        let (mut steps, mut replaced) = (Vec::new(), 0);
        while replaced < members {
            let stop = match rng.random_range(0..3) {
                0 => Stop::Terminate,
                1 => Stop::Kill,
                _ => Stop::Lag(Duration::from_millis(rng.random_range(200..2_000))),
            };
            let action = if may_revert && (1..majority).contains(&replaced) && rng.random_bool(0.35)
            {
                (may_revert, replaced) = (false, replaced - 1);
                Action::Revert(stop)
            } else if replaced + 2 == majority && rng.random_bool(0.25) {
                replaced += 2;
                Action::ReplaceLeaderAndLagging
            } else {
                replaced += 1;
                let prefers_leader = rng.random();
                Action::Replace {
                    prefers_leader,
                    stop,
                }
            };
            let count = rng.random_range(0..=if replaced == majority { 3 } else { 1 });
            let mut kills: Vec<_> = (0..count)
                .map(|_| Kill::new(rng, replaced.cmp(&majority)))
                .collect();
            kills.sort_by_key(|kill| kill.stage);
            steps.push(Step { action, kills });
        }
        Plan {
            order,
            uses_tls: rng.random_bool(0.25),
            takes_snapshots: rng.random(),
            steps,
        }
    }
}

impl Kill {
    /// `progress` compares the number of replaced members with the majority.
    fn new(rng: &mut StdRng, progress: Ordering) -> Kill {
        let stage = match progress {
            Ordering::Less => Stage::Unchanged,
            // A round has only one conversion.
            Ordering::Equal if rng.random_bool(0.25) => Stage::Converting,
            _ => FILES
                .get(rng.random_range(0..=FILES.len()))
                .map_or(Stage::Unchanged, |(stage, _)| *stage),
        };
        // The stages in between last only milliseconds.
        let delay_ms = match stage {
            Stage::Unchanged | Stage::Identified => 1 << rng.random_range(3..10),
            Stage::Converting => 1 << rng.random_range(0..6),
            _ => 1,
        };
        Kill {
            stage,
            delay: Duration::from_millis(rng.random_range(0..delay_ms)),
            victims: match rng.random_range(0..5) {
                0 => Victims::Others,
                1 => Victims::All,
                _ => Victims::Same,
            },
            downtime: Duration::from_millis(1 << rng.random_range(0..11)),
            tries_etcd: rng.random_bool(0.3),
        }
    }
}
