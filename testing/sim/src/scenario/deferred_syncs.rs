//! Power losses on followers that defer their syncs under a steady stream of writes (ADR 0005).
//!
//! An early acknowledgment precedes its sync by only a millisecond. Each power loss therefore
//! follows a stall of the same disk, which keeps the entries unsynced.

use std::time::Duration;

use super::Scenario;
use super::template::Template;
use crate::nemesis::{FaultEvent, Kind, Target};
use crate::plan::{DEFERRED_SYNCS_SCENARIO, Plan};

const TEMPLATE: Template = Template {
    name: DEFERRED_SYNCS_SCENARIO,
    nodes: 3,
    clients: 3,
    keys: 3,
    kinds: &[Kind::StuckDisk],
    interval_ms: 2_000,
};

/// The time from a stall to the power loss. It spans several sync deadlines and no election.
const STALL_MS: u64 = 300;

/// Short enough for the leader to remember what the follower acknowledged.
const DOWNTIME_MS: u64 = 30;

pub(super) fn scenario() -> Scenario {
    Scenario {
        name: TEMPLATE.name,
        about: "followers that defer their syncs lose power and must keep what they acknowledged",
        plan,
    }
}

fn plan(seed: u64) -> Plan {
    let mut plan = TEMPLATE.plan(seed);
    plan.mix.pause = Duration::from_millis(25);
    plan.mix.reads_percent = 10;
    // Faults with the same salt and target pick the same node.
    let pairs = plan.strikes.iter().flat_map(|event| {
        let stall = FaultEvent {
            lasts_ms: 2 * STALL_MS,
            whom: Target::Follower,
            ..*event
        };
        let crash = FaultEvent {
            at_ms: stall.at_ms + STALL_MS,
            lasts_ms: DOWNTIME_MS,
            kind: Kind::Crash,
            ..stall
        };
        [stall, crash]
    });
    plan.strikes = pairs.collect();
    plan.strikes.sort_by_key(|event| event.at_ms);
    plan
}
