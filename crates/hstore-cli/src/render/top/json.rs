//! The output of `top --json`.

use hstore_client::v1::{NodeStats, Timing};
use serde_json::{Value, json};

use crate::nodes;
use crate::render::nodes::member_json;
use crate::report::top::TopState;

pub(crate) fn json(state: &TopState) -> Value {
    let Some(cluster) = &state.cluster else {
        return Value::Null;
    };
    let sample = state.samples.back().copied().unwrap_or_default();
    let alarms = cluster.alarms.iter();
    let rows = cluster.members.iter().map(|row| {
        let mut value = member_json(cluster, row);
        value["vitals"] = row.stats.as_ref().map_or(Value::Null, stats_json);
        value
    });
    json!({
        "cluster_name": cluster.cluster_name,
        "health": nodes::summary(cluster),
        "told_by": cluster.node_id,
        "leader": cluster.leader,
        "term": cluster.term,
        "revision": cluster.revision,
        "alarms": alarms.map(|it| json!({"kind": it.kind, "node": it.node_id})).collect::<Vec<_>>(),
        "requests_per_second": sample.requests_per_second,
        "request_p99_us": sample.request_p99_us,
        "load": super::load::json(&state.load),
        "nodes": rows.collect::<Vec<_>>(),
    })
}

fn stats_json(stats: &NodeStats) -> Value {
    let timing = |timing: Option<Timing>| {
        timing.map(|it| json!({"count": it.count, "p50_us": it.p50_us, "p99_us": it.p99_us}))
    };
    let calls = stats.calls.iter().map(|it| {
        json!({
            "call": it.call,
            "per_second": it.per_second,
            "failed_per_second": it.failed_per_second,
            "timing": timing(it.timing),
        })
    });
    json!({
        "window_ms": stats.window_ms,
        "log_sync": timing(stats.log_sync),
        "store_commit": timing(stats.store_commit),
        "requests": timing(stats.requests),
        "requests_per_second": stats.requests_per_second,
        "calls": calls.collect::<Vec<_>>(),
        "resident_bytes": stats.resident_bytes,
        "cpu_thousandths": stats.cpu_thousandths,
        "open_files": stats.open_files,
        "open_files_max": stats.open_files_max,
        "watches": stats.watches,
        "watch_waiting_bytes": stats.watch_waiting_bytes,
        "leases": stats.leases,
        "keys": stats.keys,
        "engine_bytes": stats.engine_bytes,
        "quota_bytes": stats.quota_bytes,
        "log_bytes": stats.log_bytes,
        "leader_changes": stats.leader_changes,
        "problems": stats.problems,
    })
}
