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
    keys: 12,
    kinds: &[Kind::Isolate, Kind::Kill, Kind::Crash, Kind::Transfer],
    interval_ms: 4_000,
};

pub(super) fn scenario() -> Scenario {
    Scenario {
        name: TEMPLATE.name,
        about: "the WAL, manifests, segments and engines of running nodes are damaged and repaired",
        plan,
    }
}

/// Uses low thresholds so that there are manifests, segments and blocks in the engine to damage.
fn plan(seed: u64) -> Plan {
    let mut plan = TEMPLATE.plan(seed);
    plan.nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    plan.knobs.snapshot_log_bytes = 12_000;
    plan.knobs.block_bytes = 512;
    plan.knobs.write_buffer_bytes = 4 * 1024;
    if seed.is_multiple_of(3) {
        // Reads then find some of the damage before a scrub does.
        plan.knobs.cache_bytes = 4 * 1024;
    }
    plan.mix.value_bytes_max = 200;
    plan.mix.compacts_permille = 2;
    plan.mix.pause = Duration::from_millis(80);
    plan
}
