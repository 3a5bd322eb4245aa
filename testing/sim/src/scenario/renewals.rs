//! Leases that are renewed from the leader's memory while leaders change.

use std::time::Duration;

use super::Scenario;
use super::template::Template;
use crate::nemesis::Kind;
use crate::plan::{Plan, RENEWALS_SCENARIO};

/// Faults that replace the leader, with or without its knowledge, or that delay its commits.
const TEMPLATE: Template = Template {
    name: RENEWALS_SCENARIO,
    nodes: 3,
    clients: 1,
    keys: 1,
    kinds: &[
        Kind::Isolate,
        Kind::SlowDisk,
        Kind::Crash,
        Kind::Pause,
        Kind::Transfer,
    ],
    interval_ms: 2_500,
};

pub(super) fn scenario() -> Scenario {
    Scenario {
        name: TEMPLATE.name,
        about: "unlogged lease renewals must last their TTL while leaders change",
        plan,
    }
}

fn plan(seed: u64) -> Plan {
    let mut plan = TEMPLATE.plan(seed);
    plan.nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    plan.mix.pause = Duration::from_millis(200);
    plan.writes_min = 10;
    plan
}
