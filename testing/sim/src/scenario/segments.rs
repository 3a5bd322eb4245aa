//! Restarts and disk faults while segments are sealed, rewritten and removed (ADR 0029).
//!
//! With few keys, a compaction leaves nothing alive in old segments. Here the live data spans
//! several, so they are rewritten out of order, and a deleted key often has an older record.

use super::Scenario;
use super::template::Template;
use crate::nemesis::Kind::{Crash, FlipBits, FolderFails, Kill, SyncFails, TornWrite};
use crate::plan::{Plan, SEGMENTS_SCENARIO};

const TEMPLATE: Template = Template {
    name: SEGMENTS_SCENARIO,
    nodes: 3,
    clients: 3,
    keys: 100,
    kinds: &[Crash, Kill, TornWrite, SyncFails, FolderFails, FlipBits],
    interval_ms: 1_500,
};

/// Short, so that most of the run has a quorum and produces garbage.
const DOWNTIME_MAX_MS: u64 = 500;

pub(super) fn scenario() -> Scenario {
    Scenario {
        name: TEMPLATE.name,
        about: "restarts and disk faults while many small segments are rewritten and removed",
        plan,
    }
}

fn plan(seed: u64) -> Plan {
    let mut plan = TEMPLATE.plan(seed);
    plan.knobs.block_bytes = 256;
    plan.knobs.write_buffer_bytes = 32 * 1024;
    plan.knobs.cache_bytes = 4 * 1024;
    plan.mix.rough = true;
    plan.mix.value_bytes_max = 1_500;
    plan.mix.reads_percent = 10;
    plan.mix.compacts_permille = 50;
    // Plain deletions include all keys at times. Transactions and leases delete single ones.
    plan.mix.deletes_percent = 0;
    for event in &mut plan.strikes {
        event.lasts_ms = event.lasts_ms.min(DOWNTIME_MAX_MS);
    }
    plan
}
