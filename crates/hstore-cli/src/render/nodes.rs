//! Renders `nodes` and `status`.

use std::io::{self, Write};

use hstore_client::health::MemberHealth;
use hstore_client::v1::{ClusterDescription, MemberStatus, NodeStatusResponse};
use hstore_doctor::TakeoverPhase;
use serde_json::{Value, json};

use super::View;
use crate::{nodes, text};

pub(super) fn table(
    out: &mut dyn Write,
    view: View,
    cluster: &ClusterDescription,
) -> io::Result<()> {
    let header = [
        "NAME", "ID", "ADDRESS", "HEALTH", "TYPE", "TERM", "LAG", "REV", "UPTIME", "VERSION",
    ];
    let rows = cluster.members.iter().map(|status| {
        let member = status.member.clone().unwrap_or_default();
        let if_reachable = |text| if status.reachable { text } else { "-".into() };
        vec![
            nodes::name(status),
            member.node_id.to_string(),
            member.client_address,
            MemberHealth::of(cluster, status).as_str().to_owned(),
            nodes::role(status).to_owned(),
            if_reachable(status.term.to_string()),
            nodes::lag(status).map_or_else(|| "-".into(), |lag| lag.to_string()),
            if_reachable(status.revision.to_string()),
            if_reachable(text::duration(status.uptime_ms)),
            if_reachable(status.version.clone()),
        ]
    });
    let unhealthy =
        |row: usize| MemberHealth::of(cluster, &cluster.members[row]) != MemberHealth::Ok;
    view.write_table(out, &header, rows, &[1, 5, 6, 7, 8], unhealthy)
}

pub(super) fn status(
    out: &mut dyn Write,
    view: View,
    node: &NodeStatusResponse,
    address: &str,
    cluster: Option<&ClusterDescription>,
    phase: Option<TakeoverPhase>,
) -> io::Result<()> {
    let member = node.member.clone().unwrap_or_default();
    let log = node.log.unwrap_or_default();
    let store = node.store.unwrap_or_default();
    let process = node.process.clone().unwrap_or_default();
    let mut row = |name, value| rows(out, view, [(name, value)]);

    let name = &node.cluster_name;
    let id = node.cluster_id;
    row("cluster", format!("{name} ({id:016x})"))?;
    let health = match phase {
        // The founder leads a cluster of its own, which serves only once a majority has joined.
        Some(TakeoverPhase::Converting) => Some("not serving yet".to_owned()),
        _ => cluster.map(nodes::headline),
    };
    row("health", health.unwrap_or_else(|| "unknown".to_owned()))?;
    let name = member.name;
    let id = member.node_id;
    let role = nodes::role_name(node.role());
    row("node", format!("{name} (id {id}, {role}) at {address}"))?;
    match node.leader {
        0 => row("term", format!("{}, no leader", node.term))?,
        id => {
            let leader = cluster.and_then(|cluster| nodes::find(cluster, id));
            let leader = leader.map_or_else(|| format!("node {id}"), nodes::name);
            row("term", format!("{}, leader is {leader}", node.term))?;
        }
    }

    let rev = store.revision;
    let keys = text::count(store.keys, "key");
    let records = text::count(store.records, "record");
    let history = match store.compacted_revision {
        0 => "nothing compacted".to_owned(),
        revision => format!("readable from rev {revision}"),
    };
    row("store", format!("rev {rev}, {keys}, {records}, {history}"))?;
    let hit_rate = match store.cache_hits + store.cache_misses {
        0 => "no reads yet".to_owned(),
        reads => {
            let percent = store.cache_hits as f64 * 100.0 / reads as f64;
            format!("hit rate {percent:.1} % over {reads} reads")
        }
    };
    let [used, capacity] = [store.cache_bytes, store.cache_capacity_bytes].map(text::size);
    row("cache", format!("{used} of {capacity}; {hit_rate}"))?;
    let [size, recent] = [store.engine_bytes, store.write_buffer_bytes].map(text::size);
    let blocks = format!("{size} in {}", text::count(store.blocks, "block"));
    row("blocks", format!("{blocks}, {recent} not yet flushed"))?;
    let indexes = format!(
        "applied {} of {} committed, last {}, snapshot {}, purged {}",
        log.applied_index, log.commit_index, log.last_index, log.snapshot_index, log.purged_index
    );
    row("log", format!("{indexes}, {}", text::size(log.disk_bytes)))?;

    let program = format!("hstore {}, pid {}", process.version, process.pid);
    let uptime = text::duration(process.uptime_ms);
    let rss = text::size(process.resident_bytes);
    row("process", format!("{program}, up {uptime}, {rss} resident"))?;
    row("data", process.data_dir)?;
    for problem in &node.problems {
        row("problem", problem.clone())?;
    }
    Ok(())
}

pub(super) fn json(cluster: &ClusterDescription) -> Value {
    json!({
        "cluster_id": format!("{:016x}", cluster.cluster_id),
        "cluster_name": cluster.cluster_name,
        "leader": cluster.leader,
        "term": cluster.term,
        "revision": cluster.revision,
        "health": nodes::summary(cluster),
        "nodes": cluster.members.iter().map(|row| member_json(cluster, row)).collect::<Value>(),
    })
}

pub(super) fn member_json(cluster: &ClusterDescription, status: &MemberStatus) -> Value {
    let member = status.member.clone().unwrap_or_default();
    json!({
        "id": member.node_id,
        "name": member.name,
        "client_address": member.client_address,
        "peer_address": member.peer_address,
        "voter": status.voter,
        "reachable": status.reachable,
        "health": MemberHealth::of(cluster, status).as_str(),
        "role": nodes::role(status),
        "term": status.term,
        "leader": status.leader,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "lag": status.lag,
        "revision": status.revision,
        "version": status.version,
        "uptime_ms": status.uptime_ms,
        "state_hash": format!("{:016x}", status.state_hash),
        "problem": status.problem,
    })
}

/// Writes labeled lines of `status`.
pub(super) fn rows(
    out: &mut dyn Write,
    view: View,
    rows: impl IntoIterator<Item = (&'static str, String)>,
) -> io::Result<()> {
    rows.into_iter().try_for_each(|(name, value)| {
        let label = text::paint(view.color, text::DIM, format!("{name:<8}"));
        writeln!(out, "{label} {value}")
    })
}

pub(super) fn status_json(node: &NodeStatusResponse, address: &str) -> Value {
    let member = node.member.clone().unwrap_or_default();
    let log = node.log.unwrap_or_default();
    let store = node.store.unwrap_or_default();
    let process = node.process.clone().unwrap_or_default();
    json!({
        "address": address,
        "id": member.node_id,
        "name": member.name,
        "client_address": member.client_address,
        "peer_address": member.peer_address,
        "voter": node.voter,
        "role": nodes::role_name(node.role()),
        "term": node.term,
        "leader": node.leader,
        "problems": node.problems,
        "log": {
            "commit_index": log.commit_index,
            "applied_index": log.applied_index,
            "last_index": log.last_index,
            "snapshot_index": log.snapshot_index,
            "purged_index": log.purged_index,
            "disk_bytes": log.disk_bytes,
            "proposals_waiting": log.proposals_waiting,
        },
        "store": {
            "revision": store.revision,
            "compacted_revision": store.compacted_revision,
            "keys": store.keys,
            "records": store.records,
            "recent_bytes": store.write_buffer_bytes,
            "cache_bytes": store.cache_bytes,
            "cache_capacity_bytes": store.cache_capacity_bytes,
            "cache_hits": store.cache_hits,
            "cache_misses": store.cache_misses,
            "blocks": store.blocks,
            "engine_bytes": store.engine_bytes,
            "state_hash": format!("{:016x}", store.state_hash),
        },
        "process": {
            "version": process.version,
            "pid": process.pid,
            "uptime_ms": process.uptime_ms,
            "resident_bytes": process.resident_bytes,
            "data_folder": process.data_dir,
        },
    })
}
