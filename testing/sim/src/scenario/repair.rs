//! Self-repair of damaged nodes, under load and other faults. [`crate::repair`] causes the damage.

use std::time::Duration;

use super::Scenario;
use super::template::Template;
use crate::nemesis::Kind;
use crate::plan::{Plan, REPAIR_SCENARIO};

/// Faults that interrupt a repair or withhold the consent that it needs.
const TEMPLATE: Template = Template {
    name: REPAIR_SCENARIO,
    nodes: 3,
    clients: 2,
    keys: 4,
    kinds: &[Kind::Isolate, Kind::Kill, Kind::Crash, Kind::Transfer],
    interval_ms: 4_000,
};

pub(super) fn scenario() -> Scenario {
    Scenario {
        name: TEMPLATE.name,
        about: "the WAL, snapshots and stores of running nodes are damaged and must be repaired",
        plan,
    }
}

/// Uses low thresholds so that there are snapshots and flushed blocks to damage.
fn plan(seed: u64) -> Plan {
    let mut plan = TEMPLATE.plan(seed);
    plan.nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    plan.knobs.snapshot_log_bytes = 8 * 1024;
    plan.mix.pause = Duration::from_millis(80);
    plan
}
