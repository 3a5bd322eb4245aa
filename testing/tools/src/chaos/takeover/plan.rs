//! The seeded choices of one round.
//!
//! Invariants:
//! - A step puts etcd back only while no member can have fenced, and never on diverged data.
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
    pub(super) fault: Option<Fault>,
    pub(super) steps: Vec<Step>,
}

/// The fault that a round has in addition to its kills.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// One member has a different value.
    Diverged,
    /// No member can connect to one member's peer port.
    NoIncoming,
    /// One member cannot connect to any peer port.
    NoOutgoing,
    /// hstore also starts on a removed member. If it was down, its files do not record the removal.
    Removed { was_down: bool },
    /// Each kill is followed by `migrate --abort`, and by etcd if that succeeds.
    Abort,
}

/// An action and the kills that interrupt it.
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
    /// Replaces a member and gives it the plan's fault. It does not count toward the majority.
    ReplaceFaulty,
    /// Restores the faulty member's links.
    Heal,
    /// Restores the diverged member's value, and puts etcd back on all members.
    RepairAndRevert,
    StartRemoved,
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

/// The progress of the takeover in one data directory. Only the founder reaches `Converting`.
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
        let members = [2, 3, 3, 3, 4, 5][rng.random_range(0..6)];
        let mut order: Vec<usize> = (0..members).collect();
        order.shuffle(rng);
        // Any ten consecutive seeds have every fault.
        let fault = match seed % 10 {
            0 | 5 => Some(Fault::Diverged),
            1 | 6 => Some(Fault::Abort),
            2 => Some(Fault::NoIncoming),
            7 => Some(Fault::NoOutgoing),
            3 => Some(Fault::Removed {
                was_down: rng.random(),
            }),
            _ => None,
        };
        let mut steps = match fault {
            Some(fault @ (Fault::Diverged | Fault::NoIncoming | Fault::NoOutgoing)) => {
                steps_with_faulty_member(rng, members, fault)
            }
            _ => steps(rng, members, fault == Some(Fault::Abort)),
        };
        if matches!(fault, Some(Fault::Removed { .. })) {
            steps.insert(
                rng.random_range(0..=steps.len()),
                Action::StartRemoved.into(),
            );
        }
        Plan {
            order,
            uses_tls: rng.random_bool(0.25),
            takes_snapshots: rng.random(),
            fault,
            steps,
        }
    }
}

fn steps(rng: &mut StdRng, members: usize, kills_at_fence: bool) -> Vec<Step> {
    let majority = members / 2 + 1;
    let mut may_revert = true;
    let mut steps = Vec::new();
    let mut replaced = 0;
    while replaced < members {
        let may_lag = replaced + 2 == majority && members - replaced > majority;
        let action = if may_revert && (1..majority).contains(&replaced) && rng.random_bool(0.35) {
            may_revert = false;
            replaced -= 1;
            Action::Revert(stop(rng))
        } else if may_lag && rng.random_bool(0.35) {
            replaced += 2;
            Action::ReplaceLeaderAndLagging
        } else {
            replaced += 1;
            replace(rng)
        };
        let mut step = Step::new(rng, action, replaced.cmp(&majority));
        if kills_at_fence && replaced == majority {
            let stage = [Stage::Fenced, Stage::SetAside, Stage::Voted][rng.random_range(0..3)];
            let kill = Kill {
                stage,
                delay: Duration::ZERO,
                ..Kill::new(rng, Ordering::Equal)
            };
            step.kills.insert(0, kill);
        }
        steps.push(step);
    }
    steps
}

fn steps_with_faulty_member(rng: &mut StdRng, members: usize, fault: Fault) -> Vec<Step> {
    let majority = members / 2 + 1;
    let is_diverged = fault == Fault::Diverged;
    let faulty_at = rng.random_range(1..=if is_diverged { members } else { majority });
    let mut healed_at = rng.random_range(majority..=members.min(majority + 1));
    if (members, faulty_at) == (3, 2) {
        // The first member is outdated, so only the faulty one can confirm the third's data.
        healed_at = faulty_at;
    }
    let mut plan = Vec::new();
    let mut sound = 0;
    for replaced in 1..=members {
        let action = if replaced == faulty_at {
            Action::ReplaceFaulty
        } else {
            sound += 1;
            replace(rng)
        };
        plan.push(Step::new(rng, action, sound.cmp(&majority)));
        if !is_diverged && replaced == healed_at {
            sound += 1;
            plan.push(Step::new(rng, Action::Heal, sound.cmp(&majority)));
        }
    }
    if sound < majority {
        plan.push(Action::RepairAndRevert.into());
        plan.extend(steps(rng, members, false));
    }
    plan
}

fn replace(rng: &mut StdRng) -> Action {
    Action::Replace {
        prefers_leader: rng.random(),
        stop: stop(rng),
    }
}

fn stop(rng: &mut StdRng) -> Stop {
    match rng.random_range(0..3) {
        0 => Stop::Terminate,
        1 => Stop::Kill,
        _ => Stop::Lag(Duration::from_millis(rng.random_range(200..2_000))),
    }
}

impl Step {
    fn new(rng: &mut StdRng, action: Action, progress: Ordering) -> Step {
        let count = rng.random_range(0..=if progress.is_eq() { 3 } else { 1 });
        let mut kills: Vec<_> = (0..count).map(|_| Kill::new(rng, progress)).collect();
        kills.sort_by_key(|kill| kill.stage);
        Step { action, kills }
    }
}

impl From<Action> for Step {
    fn from(action: Action) -> Step {
        Step {
            action,
            kills: Vec::new(),
        }
    }
}

impl Kill {
    /// `progress` compares the number of replaced members without a fault with the majority.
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
