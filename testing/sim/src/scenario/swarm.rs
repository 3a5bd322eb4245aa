//! Swarm testing: each seed picks a cluster size, node limits, a workload and a few overlapping
//! fault kinds. No seed enables all kinds, so different seeds exercise different combinations.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::{DEFAULT, Scenario};
use crate::nemesis::{Family, Kind, MEMBERS_MAX, ScheduleSpec};
use crate::plan::{Knobs, Plan};
use crate::workload::{Mix, WatchMix};

pub(super) fn all() -> [Scenario; 2] {
    [
        Scenario {
            name: DEFAULT,
            about: "random cluster, workload and faults for each seed",
            plan,
        },
        Scenario {
            name: BUSY,
            about: "swarm with twice the request rate",
            plan: busy,
        },
    ]
}

const BUSY: &str = "busy";

/// Scales the clients' pauses. With doubled pauses, as many seeds find a given bug and each costs
/// two thirds as much.
const PAUSE_FACTOR: u32 = 2;

const FAULT_PHASE: Duration = Duration::from_secs(65);

/// Returns whether a fault kind is meaningless in a single-node cluster.
fn needs_peers(kind: Kind) -> bool {
    kind.family() == Family::Network || kind == Kind::Transfer || needs_three_members(kind)
}

fn needs_three_members(kind: Kind) -> bool {
    use Kind::{Bridge, FlipBits, Replace, Shrink};
    matches!(kind, Bridge | FlipBits | Replace | Shrink)
}

fn busy(seed: u64) -> Plan {
    let mut plan = plan(seed);
    BUSY.clone_into(&mut plan.scenario);
    plan.mix.pause /= PAUSE_FACTOR;
    plan
}

pub(super) fn plan(seed: u64) -> Plan {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x706c_616e);
    let rng = &mut rng;
    let nodes = match rng.random_range(0..20) {
        0 => 1,
        1 => 2,
        2 => 4,
        3 => 7,
        4..9 => 5,
        _ => 3,
    };
    let mut kinds: Vec<Kind> = Kind::ALL
        .iter()
        .copied()
        .filter(|kind| nodes > 1 || !needs_peers(*kind))
        .filter(|kind| nodes > 2 || !needs_three_members(*kind))
        .filter(|kind| nodes < MEMBERS_MAX || *kind != Kind::Grow)
        .collect();
    kinds.shuffle(rng);
    kinds.truncate(rng.random_range(3..10));
    let spec = ScheduleSpec {
        kinds,
        lasts_ms: FAULT_PHASE.as_millis() as u64 - 3_000,
        every_ms: rng.random_range(800..5_000),
        strength_max: rng.random_range(10..=100),
    };
    let mix = Mix {
        keys: rng.random_range(1..9),
        value_bytes_max: [16, 64, 600, 3_000][rng.random_range(0..4)],
        pause: Duration::from_millis(rng.random_range(20..120)) * PAUSE_FACTOR,
        reads_percent: rng.random_range(20..60),
        serializable_percent: rng.random_range(0..40),
        compacts_permille: rng.random_range(0..20),
        tenants: (seed % 3) as u32,
        watching: watch_mix(seed),
        ..Mix::default()
    };
    let plan = Plan {
        scenario: DEFAULT.to_owned(),
        nodes,
        clients: rng.random_range(2..8),
        mix,
        knobs: knobs(rng, seed),
        storm: FAULT_PHASE,
        strikes: spec.generate(rng),
        writes_min: 50,
        denied_min: 0,
        full_min: 0,
        settings_min: 0,
        must_fail: false,
    };
    with_settings(with_users_or_quota(plan, seed), seed)
}

/// Adds users to one plan in six and, independently, a quota to one in eight. A separate RNG leaves
/// the rest of the plan unchanged.
fn with_users_or_quota(mut plan: Plan, seed: u64) -> Plan {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x7573_6572_7321);
    if rng.random_range(0..6) == 0 {
        plan = plan.with_users(rng.random_range(1..3));
    }
    if rng.random_range(0..8) == 0 {
        plan = plan.with_quota([64, 128, 256][rng.random_range(0..3)] * 1024);
    }
    plan
}

/// Adds settings changes to one plan in six. A separate RNG leaves the rest of the plan unchanged,
/// which keeps recorded seeds valid.
fn with_settings(plan: Plan, seed: u64) -> Plan {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x7365_7474_696e_6714);
    if rng.random_range(0..6) == 0 {
        let clients = rng.random_range(1..3);
        return plan.with_settings(clients);
    }
    plan
}

/// Picks the watch workload. A separate RNG leaves the rest of the plan unchanged.
fn watch_mix(seed: u64) -> WatchMix {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x7761_7463_6865_7273);
    WatchMix {
        watchers: rng.random_range(1..4),
        salt: rng.random(),
        past_percent: rng.random_range(10..60),
        edge_percent: rng.random_range(0..15),
        future_percent: rng.random_range(5..25),
        slow_percent: rng.random_range(0..60),
        asks_every: Duration::from_millis(rng.random_range(200..3_000)),
        lasts: Duration::from_secs(rng.random_range(4..40)),
    }
}

fn knobs(rng: &mut StdRng, seed: u64) -> Knobs {
    Knobs {
        snapshot_log_bytes: [4, 16, 64, 1024][rng.random_range(0..4)] * 1024,
        keep_entries: [0, 8, 64, 1000][rng.random_range(0..4)],
        keep_bytes: [1, 8, 64][rng.random_range(0..3)] * 1024,
        tail_bytes: [1, 32, 1024][rng.random_range(0..3)] * 1024,
        write_buffer_bytes: [32, 256, 4096][rng.random_range(0..3)] * 1024,
        block_bytes: [256, 256, 1024, 4096, 65_536][rng.random_range(0..5)],
        cache_bytes: [4, 64, 1024][rng.random_range(0..3)] * 1024,
        proposals: [16, 64, 1024][rng.random_range(0..3)],
        watch_bytes: [2, 16, 256][(seed % 3) as usize] * 1024,
        watch_progress: Duration::from_millis([100, 1_000, 5_000][(seed / 3 % 3) as usize]),
        heartbeat: Duration::from_millis([50, 100][rng.random_range(0..2)]),
        quota_bytes: None,
    }
}
