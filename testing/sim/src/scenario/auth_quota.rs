//! Scenarios with concurrent permission changes or a small quota.

use std::time::Duration;

use super::Scenario;
use super::template::Template;
use crate::nemesis::Kind;
use crate::plan::Plan;

const USERS: Template = Template {
    name: "users",
    nodes: 3,
    clients: 6,
    keys: 4,
    kinds: &[
        Kind::Jitter,
        Kind::Isolate,
        Kind::Kill,
        Kind::Crash,
        Kind::Pause,
        Kind::Transfer,
    ],
    interval_ms: 1_800,
};

const QUOTA: Template = Template {
    name: "quota",
    nodes: 3,
    clients: 6,
    keys: 6,
    kinds: &[Kind::Kill, Kind::Crash, Kind::Compact, Kind::Transfer],
    interval_ms: 1_800,
};

pub(super) fn all() -> Vec<Scenario> {
    scenarios! {
        USERS => with_users, "permissions change while users read, write and watch";
        QUOTA => with_quota, "a small quota raises and clears alarms without data loss";
    }
}

/// Authenticates clients and watchers and adds two admins that change permissions. A low threshold
/// makes nodes build and restore snapshots constantly.
pub(super) fn with_users(plan: Plan) -> Plan {
    let mut plan = plan.with_users(2);
    plan.knobs.snapshot_log_bytes = 4 * 1024;
    plan.knobs.watch_progress = Duration::from_millis(500);
    plan.mix.watching.watchers = 4;
    plan.mix.watching.lasts = Duration::from_secs(20);
    plan.mix.pause = Duration::from_millis(40);
    plan.mix.compacts_permille = 10;
    plan.denied_min = 5;
    plan
}

fn with_quota(plan: Plan) -> Plan {
    let mut plan = plan.with_quota(64 * 1024);
    plan.knobs.snapshot_log_bytes = 4 * 1024;
    plan.knobs.write_buffer_bytes = 16 * 1024;
    plan.mix.pause = Duration::from_millis(30);
    plan.mix.reads_percent = 25;
    plan.mix.deletes_percent = 15;
    plan.full_min = 5;
    plan
}
