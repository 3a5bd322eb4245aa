//! Short random runs in which followers commit, with unequal links and disks (ADR 0037).

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::Scenario;
use super::template::Template;
use crate::nemesis::{Kind, ScheduleSpec};
use crate::plan::{Plan, UNEQUAL_LINKS_SCENARIO};

/// The faults that change the leader or the members, or delay or lose a sync or a message.
const TEMPLATE: Template = Template {
    name: UNEQUAL_LINKS_SCENARIO,
    nodes: 3,
    clients: 4,
    keys: 2,
    kinds: &[
        Kind::Isolate,
        Kind::OneWay,
        Kind::Pair,
        Kind::Clog,
        Kind::Echo,
        Kind::Break,
        Kind::StuckDisk,
        Kind::SlowDisk,
        Kind::TornWrite,
        Kind::Crash,
        Kind::CrashAll,
        Kind::Pause,
        Kind::Transfer,
        Kind::Grow,
        Kind::Shrink,
        Kind::Replace,
    ],
    interval_ms: 800,
};

pub(super) fn scenario() -> Scenario {
    Scenario {
        name: TEMPLATE.name,
        about: "followers commit entries over unequal links while leaders and members change",
        plan,
    }
}

fn plan(seed: u64) -> Plan {
    let mut plan = TEMPLATE.plan(seed);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut kinds = TEMPLATE.kinds.to_vec();
    kinds.shuffle(&mut rng);
    kinds.truncate(2);
    let spec = ScheduleSpec {
        kinds,
        lasts_ms: 5_000,
        every_ms: TEMPLATE.interval_ms,
        strength_max: 60,
    };
    plan.strikes = spec.generate(&mut rng);
    plan.storm = Duration::from_secs(6);
    plan.mix.pause = Duration::from_millis(40);
    plan.mix.watching.watchers = 1;
    plan.mix.tenants = 1;
    plan.writes_min = 3;
    plan
}
