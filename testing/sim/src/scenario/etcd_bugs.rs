//! Scenarios that would expose etcd's known correctness bugs in hstore, named by etcd issue number.

use std::time::Duration;

use super::template::Template;
use super::{Scenario, auth_quota};
use crate::nemesis::Kind::{
    self, Bulk, Burst, Compact, Crash, CrashAll, Isolate, Kill, KillAll, KillLoop, OneWay, Pair,
    Pause, PauseAll, SlowDisk, Split, Stop, StuckDisk, TornWrite, Transfer,
};
use crate::plan::Plan;
use crate::workload::WatchMix;

const fn template(
    name: &'static str,
    nodes: usize,
    kinds: &'static [Kind],
    interval_ms: u64,
) -> Template {
    Template {
        name,
        nodes,
        clients: 5,
        keys: 3,
        kinds,
        interval_ms,
    }
}

pub(super) fn all() -> Vec<Scenario> {
    scenarios! {
        template("etcd-13766", 3, &[Kill, Crash], 1_200) => busy,
            "the revision differs after a crash under load";
        template("etcd-14140", 3, &[Crash, CrashAll, TornWrite], 1_500) => busy,
            "stale reads after unsynced writes were lost";
        template("etcd-14370", 1, &[TornWrite, Crash], 1_500) => busy,
            "a single node acknowledges a write before it is durable";
        template("etcd-14685", 3, &[KillLoop, Compact, Bulk], 1_200) => small_limits,
            "a crash while the store is rewritten";
        template("etcd-17780", 3, &[Compact, Crash, KillAll], 1_000) => small_limits,
            "the revision decreases after a crash during compaction";
        template("etcd-18055", 3, &[Bulk, Crash, Isolate], 1_000) => small_limits,
            "two snapshots close together";
        template("etcd-18667", 3, &[Compact, Kill], 800) => compacting,
            "members diverge when a transaction reads a compacted revision";
        template("etcd-20271", 3, &[TornWrite, KillLoop, Bulk], 1_500) => small_limits,
            "a storage page has the wrong type after a crash";
        template("etcd-20418", 3, &[Pause, PauseAll, Transfer], 1_200) => read_heavy,
            "stale reads after a process pause";
        template("etcd-14571", 3, &[Kill, Crash, Stop], 1_000) => with_users,
            "auth: members diverge after authentication is enabled and one restarts";
        template("etcd-15220", 3, &[Burst, Pause], 1_500) => frequent_progress,
            "watch: a progress notification overtakes its events";
        template("etcd-15247", 3, &[SlowDisk, StuckDisk, Transfer], 2_000) => with_leases,
            "lease: a leader with a slow disk keeps revoking leases";
        template("etcd-15271", 3, &[Isolate, Pair, OneWay, Split], 1_500) => many_watchers,
            "watch: revisions go backwards after a partition";
        template("etcd-17247", 3, &[Kill, Burst], 1_200) => slow_watchers,
            "watch: an event is delivered twice";
        template("etcd-17529", 3, &[Burst, Bulk], 800) => slow_watchers,
            "watch: events are lost when a stream starves";
        template("etcd-18089", 3, &[Compact, Kill], 900) => watches_at_compaction,
            "watch: compacting at a deletion drops its event";
        template("etcd-19179", 3, &[Compact, Crash], 900) => watches_at_compaction,
            "watch: a deletion is missing at the compacted revision";
        template("etcd-20221-events", 3, &[Isolate, Kill, Burst], 1_500) => future_watches,
            "watch: a watch on a future revision receives older events";
        template("etcd-20221-notices", 3, &[Isolate, Pause, Transfer], 1_500) => future_watches,
            "watch: a watch on a future revision receives older progress notifications";
    }
}

fn busy(mut plan: Plan) -> Plan {
    plan.mix.pause = Duration::from_millis(25);
    plan
}

/// Sets limits so low that flushes, snapshots, purges and rewrites happen constantly.
fn small_limits(mut plan: Plan) -> Plan {
    plan.knobs.snapshot_log_bytes = 4 * 1024;
    plan.knobs.keep_entries = 4;
    plan.knobs.keep_bytes = 1024;
    plan.knobs.write_buffer_bytes = 32 * 1024;
    plan.knobs.block_bytes = 256;
    plan.knobs.cache_bytes = 4 * 1024;
    plan.mix.value_bytes_max = 600;
    compacting(plan)
}

fn compacting(mut plan: Plan) -> Plan {
    plan.mix.compacts_permille = 30;
    plan.mix.reads_percent = 30;
    busy(plan)
}

/// Enables authentication. Requires fewer denials, because restarts leave less time for requests.
fn with_users(plan: Plan) -> Plan {
    let mut plan = auth_quota::with_users(plan);
    plan.denied_min = 1;
    plan
}

fn with_leases(mut plan: Plan) -> Plan {
    plan.mix.tenants = 5;
    busy(plan)
}

/// Adds watchers that start at many different revisions.
fn many_watchers(mut plan: Plan) -> Plan {
    plan.mix.watching = WatchMix {
        watchers: 5,
        past_percent: 40,
        lasts: Duration::from_secs(15),
        ..plan.mix.watching
    };
    busy(plan)
}

/// Combines frequent progress notifications with slow readers and small buffers.
fn frequent_progress(mut plan: Plan) -> Plan {
    plan.knobs.watch_bytes = 2 * 1024;
    plan.knobs.watch_progress = Duration::from_millis(50);
    let mut plan = many_watchers(plan);
    plan.mix.watching.slow_percent = 60;
    plan.mix.watching.asks_every = Duration::from_millis(100);
    plan
}

/// Makes watchers fall behind and catch up constantly.
fn slow_watchers(mut plan: Plan) -> Plan {
    plan.knobs.watch_bytes = 2 * 1024;
    let mut plan = many_watchers(plan);
    plan.mix.watching.slow_percent = 80;
    plan
}

/// Starts watches at the compacted revision while keys are deleted frequently.
fn watches_at_compaction(plan: Plan) -> Plan {
    let mut plan = compacting(many_watchers(plan));
    plan.mix.deletes_percent = 35;
    plan.mix.watching.past_percent = 30;
    plan.mix.watching.edge_percent = 50;
    plan.mix.watching.lasts = Duration::from_secs(5);
    plan
}

/// Starts watches at future revisions and requests progress frequently.
fn future_watches(mut plan: Plan) -> Plan {
    plan.knobs.watch_progress = Duration::from_millis(50);
    let mut plan = many_watchers(plan);
    plan.mix.watching.past_percent = 10;
    plan.mix.watching.future_percent = 80;
    plan.mix.watching.asks_every = Duration::from_millis(100);
    plan.mix.watching.lasts = Duration::from_secs(6);
    plan
}

fn read_heavy(mut plan: Plan) -> Plan {
    plan.mix.reads_percent = 70;
    plan.mix.serializable_percent = 0;
    busy(plan)
}
