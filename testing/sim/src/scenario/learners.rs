//! Clients of five nodes that are promoted and demoted during partitions.
//!
//! Some splits leave the leader with only learners. As in `split_reads`, many slow clients keep
//! requests arriving there while the voters elect its successor.

use std::time::Duration;

use super::Scenario;
use super::template::Template;
use crate::nemesis::Kind;
use crate::plan::{LEARNERS_SCENARIO, Plan};

const TEMPLATE: Template = Template {
    name: LEARNERS_SCENARIO,
    nodes: 5,
    clients: 60,
    keys: 32,
    // A kind that is listed twice occurs twice as often.
    kinds: &[Kind::Split, Kind::Split, Kind::OneWay, Kind::Crash],
    interval_ms: 3_000,
};

pub(super) fn scenario() -> Scenario {
    Scenario {
        name: TEMPLATE.name,
        about: "learners serve every kind of request during partitions, promotions and demotions",
        plan,
    }
}

fn plan(seed: u64) -> Plan {
    let mut plan = TEMPLATE.plan(seed);
    if seed.is_multiple_of(2) {
        // Locks are not in the history, so no other client may write or watch keys.
        plan.clients = 0;
        plan.mix.tenants = 0;
        plan.mix.watching.watchers = 0;
        plan.mix.lockers = 6;
        plan.writes_min = 3;
    } else {
        plan.mix.reads_percent = 70;
        plan.mix.pause = Duration::from_secs(1);
        plan.mix.tenants = 3;
        plan.mix.watching.watchers = 5;
    }
    plan
}
