//! `status`: prints the details of one node or of all running local nodes.

use std::time::Duration;

use hstore_api::Takeover;
use hstore_client::MemberRef;
use hstore_core::id::{ClusterId, Incarnation};
use hstore_proto::hstore::v1::{GetStandbyResponse, NodeStatusResponse};
use hstore_term::output::{self, role_name};
use hstore_term::text::split_list;
use hstore_term::{CommandError, ErrorCode, Exit, command_error};
use serde_json::{Value, json};

use super::batch;
use crate::args::{Output, Status};
use crate::reach::connect::connect_member;
use crate::reach::registry::{self, service_hosts};
use crate::reach::target::{self, Scope, Target};
use crate::reach::{context, discover};

/// The status of one node in both formats.
struct Report {
    lines: Vec<(&'static str, String)>,
    json: Value,
}

pub(super) async fn run(status: &Status, output: Output) -> Result<Exit, CommandError> {
    let cluster = status.cluster.as_deref();
    let hosts = if let Some(node) = &status.node {
        vec![running_member(
            target::find(node, status.host.as_deref(), cluster, Scope::DefaultHost).await?,
        )?]
    } else if let Some(hosts) = &status.host {
        let mut addresses = Vec::new();
        for host in split_list(hosts) {
            addresses.push(running_member(
                target::find_host(host, cluster, Scope::DefaultHost).await?,
            )?);
        }
        addresses
    } else if let Some(hosts) = context::hosts() {
        match discover::via_hosts(hosts).await {
            // Members that take over from etcd have no member list yet.
            Err(error) if matches!(error.code, ErrorCode::NoQuorum | ErrorCode::Unsupported) => {
                split_list(hosts).map(MemberRef::at).collect()
            }
            view => view?.member_refs().await,
        }
    } else {
        let running = registry::running(cluster).into_iter();
        running
            .map(|node| registry::member_ref(&node))
            .chain(service_hosts(cluster).map(|host| MemberRef::at(&host)))
            .collect()
    };
    if hosts.is_empty() {
        return Err(
            command_error!(NodeNotFound, "no hstore node is running on this machine").hint(
                "hstore-server status HOST   queries a remote node, or one that forwards to etcd",
            ),
        );
    }
    let mut nodes = Vec::new();
    let mut errors = Vec::new();
    for host in &hosts {
        match query(host).await {
            Ok(node) => nodes.push(node),
            Err(error) => errors.push(error),
        }
    }
    let is_named = status.node.is_some() || status.host.is_some();
    show(&nodes, is_named && hosts.len() == 1, output);
    batch::finish(errors, !nodes.is_empty(), output)
}

async fn query(member: &MemberRef) -> Result<Report, CommandError> {
    let client = connect_member(member).await?;
    let (status, probe) = tokio::join!(client.status(), client.probe_takeover());
    let (identity, takeover) = probe.unwrap_or_default();
    let takeover = takeover.and_then(Takeover::from_json);
    let mut report = match status {
        Ok(node) => Report {
            lines: lines(&node),
            json: as_json(&node),
        },
        Err(error) if error.code == ErrorCode::ShuttingDown => {
            standby_report(client.standby().await?.ok_or(error)?)
        }
        Err(error) if error.code == ErrorCode::NoQuorum && takeover.is_some() => Report {
            json: json!({
                "name": identity.name,
                "client_address": identity.client_address,
                "peer_address": identity.peer_address,
            }),
            lines: vec![
                ("node", identity.name),
                ("client", identity.client_address),
                ("peers", identity.peer_address),
            ],
        },
        Err(error) => return Err(error.into()),
    };
    report
        .lines
        .extend(takeover.iter().flat_map(Takeover::lines));
    report.json["takeover"] = takeover.as_ref().map_or(Value::Null, Takeover::to_json);
    Ok(report)
}

fn standby_report(state: GetStandbyResponse) -> Report {
    let cluster = state.cluster.unwrap_or_default();
    let process = state.process.unwrap_or_default();
    let own = cluster
        .members
        .into_iter()
        .find(|row| discover::is_row_of(row, cluster.node_id))
        .unwrap_or_default();
    let since = output::duration(Duration::from_millis(process.uptime_ms));
    let node = NodeStatusResponse {
        cluster_id: cluster.cluster_id,
        cluster_name: cluster.cluster_name,
        member: own.member,
        voter: own.voter,
        role: own.role,
        problems: vec![own.problem],
        process: Some(process),
        ..NodeStatusResponse::default()
    };
    let mut lines = lines(&node);
    let mut json = as_json(&node);
    lines.retain(|(name, _)| ["node", "cluster", "client", "data"].contains(name));
    let member = node.member.unwrap_or_default();
    let id = node.cluster_id;
    let target = format!(
        "-h {} {} --cluster {id:016x}",
        member.client_address, member.name
    );
    lines.push((
        "standby",
        format!("for {since}; hstore-server restart {target} resumes it"),
    ));
    json["standby"] = true.into();
    for unknown in ["term", "leader", "log", "store", "cache"] {
        json[unknown] = Value::Null;
    }
    Report { lines, json }
}

fn running_member(target: Target) -> Result<MemberRef, CommandError> {
    match target {
        Target::Running(node) => Ok(registry::member_ref(&node)),
        Target::Remote(member) => Ok(member),
        Target::Stopped(node) => Err(command_error!(
            NodeNotFound,
            "node {} is stopped; its data is in {}",
            node.name,
            node.data.display()
        )
        .hint(format!("hstore-server restart {}", node.name))),
    }
}

fn show(nodes: &[Report], single: bool, output: Output) {
    if output.is_json() {
        let objects: Vec<&Value> = nodes.iter().map(|node| &node.json).collect();
        match objects.as_slice() {
            [object] if single => output::print_line(object),
            _ => output::print_line(json!({ "nodes": objects })),
        }
        return;
    }
    for (index, node) in nodes.iter().enumerate() {
        if index > 0 {
            output::print_line("");
        }
        for (name, value) in &node.lines {
            output::print_line(format_args!("{name:<13} {value}"));
        }
    }
}

/// Returns the cache hit rate in percent.
fn hit_rate(hits: u64, misses: u64) -> Option<f64> {
    let total = hits + misses;
    (total > 0).then(|| 100.0 * hits as f64 / total as f64)
}

fn lines(node: &NodeStatusResponse) -> Vec<(&'static str, String)> {
    let member = node.member.clone().unwrap_or_default();
    let log = node.log.unwrap_or_default();
    let store = node.store.unwrap_or_default();
    let process = node.process.clone().unwrap_or_default();
    let bytes = output::bytes;
    let rate = match hit_rate(store.cache_hits, store.cache_misses) {
        Some(rate) => format!(
            "{rate:.1} % of {} reads",
            store.cache_hits + store.cache_misses
        ),
        None => "no reads yet".to_owned(),
    };
    let leader = match node.leader {
        0 => "none known".to_owned(),
        leader => format!("node {leader}"),
    };
    let mut lines = vec![
        (
            "node",
            format!(
                "{} (id {}), {}",
                member.name,
                member.node_id,
                role_name(node.role())
            ),
        ),
        (
            "cluster",
            format!("{} ({})", node.cluster_name, ClusterId(node.cluster_id)),
        ),
        ("term", format!("{}, leader: {leader}", node.term)),
        ("client", member.client_address),
        ("peers", member.peer_address),
        ("data", process.data_dir),
        (
            "process",
            format!(
                "{}, hstore {}, up {}, {} resident",
                process.pid,
                process.version,
                output::duration(Duration::from_millis(process.uptime_ms)),
                bytes(process.resident_bytes),
            ),
        ),
        (
            "log",
            format!(
                "applied {} of {} committed, last {}, snapshot {}, purged {}, {} on disk",
                log.applied_index,
                log.commit_index,
                log.last_index,
                log.snapshot_index,
                log.purged_index,
                bytes(log.disk_bytes),
            ),
        ),
        (
            "store",
            format!(
                "revision {}, compacted {}, {} keys, {} records",
                store.revision, store.compacted_revision, store.keys, store.records,
            ),
        ),
        (
            "memory",
            format!(
                "cache {} of {}, hit rate {rate}; recent records {}",
                bytes(store.cache_bytes),
                bytes(store.cache_capacity_bytes),
                bytes(store.write_buffer_bytes),
            ),
        ),
        (
            "engine",
            format!(
                "{} blocks, {} on disk",
                store.blocks,
                bytes(store.engine_bytes),
            ),
        ),
        (
            "state hash",
            format!("{:016x} at {}", store.state_hash, log.applied_index),
        ),
    ];
    for problem in &node.problems {
        lines.push(("problem", problem.clone()));
    }
    lines
}

fn as_json(node: &NodeStatusResponse) -> Value {
    let member = node.member.clone().unwrap_or_default();
    let log = node.log.unwrap_or_default();
    let store = node.store.unwrap_or_default();
    let process = node.process.clone().unwrap_or_default();
    json!({
        "name": member.name,
        "id": member.node_id,
        "incarnation": Incarnation(member.incarnation).to_string(),
        "cluster": node.cluster_name,
        "cluster_id": ClusterId(node.cluster_id).to_string(),
        "role": role_name(node.role()),
        "standby": false,
        "voter": node.voter,
        "term": node.term,
        "leader": node.leader,
        "problems": node.problems,
        "client_address": member.client_address,
        "peer_address": member.peer_address,
        "data": process.data_dir,
        "process": {
            "pid": process.pid,
            "version": process.version,
            "uptime_ms": process.uptime_ms,
            "resident_bytes": process.resident_bytes,
        },
        "log": {
            "applied_index": log.applied_index,
            "commit_index": log.commit_index,
            "last_index": log.last_index,
            "snapshot_index": log.snapshot_index,
            "purged_index": log.purged_index,
            "disk_bytes": log.disk_bytes,
        },
        "store": {
            "revision": store.revision,
            "compacted_revision": store.compacted_revision,
            "keys": store.keys,
            "records": store.records,
            "recent_bytes": store.write_buffer_bytes,
            "engine_bytes": store.engine_bytes,
            "blocks": store.blocks,
            "state_hash": format!("{:016x}", store.state_hash),
        },
        "cache": {
            "bytes": store.cache_bytes,
            "capacity_bytes": store.cache_capacity_bytes,
            "hits": store.cache_hits,
            "misses": store.cache_misses,
            "hit_rate_percent": hit_rate(store.cache_hits, store.cache_misses),
        },
    })
}
