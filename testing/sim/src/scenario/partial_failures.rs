//! Leaders that fail without exiting, one at a time, so that each replacement has a deadline.

use std::time::Duration;

use super::Scenario;
use super::template::Template;
use crate::nemesis::{Kind, Target};
use crate::plan::{PARTIAL_FAILURES_SCENARIO, Plan};

const INTERVAL_MS: u64 = 8_000;

const TEMPLATE: Template = Template {
    name: PARTIAL_FAILURES_SCENARIO,
    nodes: 3,
    clients: 3,
    keys: 3,
    kinds: &[Kind::StuckDisk, Kind::Pause, Kind::Isolate],
    interval_ms: INTERVAL_MS,
};

pub(super) fn scenario() -> Scenario {
    Scenario {
        name: TEMPLATE.name,
        about: "a leader that is frozen, isolated or has a hung disk must be replaced in time",
        plan,
    }
}

fn plan(seed: u64) -> Plan {
    let mut plan = TEMPLATE.plan(seed);
    plan.nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    plan.mix.tenants = 2;
    for (nth, event) in (0..).zip(&mut plan.strikes) {
        event.at_ms = 2_000 + nth * INTERVAL_MS + event.at_ms % 100;
        event.lasts_ms = INTERVAL_MS / 2;
        event.whom = Target::Leader;
    }
    plan.storm = Duration::from_millis(INTERVAL_MS * plan.strikes.len() as u64);
    plan
}
