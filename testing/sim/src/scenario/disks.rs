//! Damaged, full and slow disks during partitions, while nodes repair themselves.

use super::Scenario;
use super::template::Template;
use crate::nemesis::Kind::{Bridge, Crash, FlipBits, Full, Isolate, SlowDisk};
use crate::plan::Plan;

const TEMPLATE: Template = Template {
    name: "disks",
    nodes: 3,
    clients: 2,
    keys: 40,
    kinds: &[FlipBits, Full, SlowDisk, Isolate, Bridge, Crash],
    interval_ms: 2_000,
};

pub(super) fn scenario() -> Scenario {
    Scenario {
        name: TEMPLATE.name,
        about: "damaged, full and slow disks overlap with partitions, and nodes repair themselves",
        plan,
    }
}

/// Uses low thresholds so that there are manifests and segments to damage.
fn plan(seed: u64) -> Plan {
    let mut plan = TEMPLATE.plan(seed);
    plan.nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    plan.knobs.snapshot_log_bytes = 12_000;
    plan.knobs.block_bytes = 512;
    plan.knobs.write_buffer_bytes = 4 * 1024;
    plan.knobs.cache_bytes = 4 * 1024;
    plan
}
