//! `list`: prints the nodes of all local clusters, or of one host's cluster, including unreachable
//! and stopped nodes.

use std::io::IsTerminal as _;
use std::time::Duration;

use hstore_client::local::{Registry, RunningNode};
use hstore_core::error::ErrorCode;
use hstore_proto::hstore::v1::ClusterDescription;
use hstore_term::{CommandError, Exit, command_error, output};
use serde_json::json;
use tokio::time::sleep;

use crate::args::{List, Output};
use crate::reach::connect::connect;
use crate::reach::registry::{self, service_hosts};
use crate::reach::{context, discover};
use crate::render::members::{MemberRow, health_summary, table};

/// Delay before `--watch` retries after a failure. It polls at twice this interval.
const RETRY_DELAY: Duration = Duration::from_millis(500);

struct Listing {
    clusters: Vec<ClusterDescription>,
    rows: Vec<MemberRow>,
}

pub(super) async fn run(mut list: List, output: Output) -> Result<Exit, CommandError> {
    if let Some(hosts) = list.host.take().or_else(context::default_hosts) {
        list.host = Some(discover::replace_names(&hosts, list.cluster.as_deref()).await?);
    }
    let list = &list;
    let registry = Registry::for_current_user();
    if list.watch {
        return watch(list, output, &registry).await;
    }
    let listing = fetch_listing(list, &registry).await?;
    if listing.rows.is_empty() {
        return Err(no_nodes_error(list));
    }
    show(&listing, output);
    if list.host.is_none() && !output.is_json() {
        describe_waiting(list).iter().for_each(output::eprint_line);
    }
    Ok(Exit::Ok)
}

async fn fetch_listing(list: &List, registry: &Registry) -> Result<Listing, CommandError> {
    let (discovered, denied) = if let Some(host) = &list.host {
        (vec![discover::via_hosts(host).await?], Vec::new())
    } else {
        let mut seeds = discover::seeds_from_env();
        seeds.extend(service_hosts(None));
        let (mut discovered, denied) =
            discover::search(registry, &seeds, list.cluster.as_deref()).await?;
        if let Some(name) = &list.cluster {
            discovered.retain(|view| view.matches(name));
        }
        (discovered, denied)
    };
    let mut clusters = Vec::new();
    let denied = denied
        .iter()
        .map(|node| registered_row(node, "needs login"));
    let mut rows: Vec<_> = denied.collect();
    for view in discovered {
        let cluster = view.description;
        rows.extend(
            cluster
                .members
                .iter()
                .map(|row| MemberRow::new(&cluster, row)),
        );
        clusters.push(cluster);
    }
    if list.host.is_none() {
        add_stopped(
            &mut rows,
            &registry::registered_nodes(registry),
            list.cluster.as_deref(),
        );
    }
    Ok(Listing { clusters, rows })
}

/// Marks unreachable members that are stopped local nodes as `stopped`, and adds rows for local
/// clusters with no running node.
fn add_stopped(rows: &mut Vec<MemberRow>, known: &[RunningNode], cluster: Option<&str>) {
    for node in known.iter().filter(|node| !node.is_alive()) {
        let same =
            |row: &&mut MemberRow| row.cluster_id == node.cluster_id && row.id == node.node_id;
        if let Some(row) = rows.iter_mut().find(same) {
            if matches!(row.health, "standby" | "unreachable") {
                row.health = "stopped";
            }
            continue;
        }
        let wanted = registry::in_cluster(node, cluster);
        // If a running cluster does not list the node, the node was removed.
        let removed = rows
            .iter()
            .any(|row| row.cluster_id == node.cluster_id && row.term.is_some());
        if !wanted || removed {
            continue;
        }
        rows.push(registered_row(node, "stopped"));
    }
    rows.sort_by(|a, b| (&a.cluster, &a.cluster_id, a.id).cmp(&(&b.cluster, &b.cluster_id, b.id)));
}

/// Returns the row of a local node that has not described itself.
fn registered_row(node: &RunningNode, health: &'static str) -> MemberRow {
    MemberRow {
        cluster: node.cluster_name.clone(),
        cluster_id: node.cluster_id.clone(),
        name: node.name.clone(),
        id: node.node_id,
        address: node.client_address.clone(),
        peer_address: node.peer_address.clone(),
        health,
        ..MemberRow::default()
    }
}

fn describe_waiting(list: &List) -> Vec<String> {
    let nodes = registry::waiting(list.cluster.as_deref()).into_iter();
    let lines = nodes.map(|node| {
        let pid = node.pid;
        let address = node.client_address;
        let data = output::path(&node.data);
        format!("the node in {data} (process {pid}) is waiting for its cluster at {address}")
    });
    lines.collect()
}

fn no_nodes_error(list: &List) -> CommandError {
    let waiting = describe_waiting(list);
    if !waiting.is_empty() {
        return CommandError::new(ErrorCode::NodeNotFound, waiting.join("; "))
            .hint("start the other nodes, or end the wait with hstore-server stop DIR");
    }
    match &list.cluster {
        Some(cluster) => command_error!(
            NodeNotFound,
            "no node of cluster {cluster} is running on this machine"
        )
        .hint("hstore-server list --host HOST   queries a remote node"),
        None => command_error!(NodeNotFound, "no hstore node is running on this machine").hint(
            "hstore-server start              starts one\n\
             hstore-server list --host HOST   queries a remote node",
        ),
    }
}

fn show(listing: &Listing, output: Output) {
    if output.is_json() {
        output::print_line(as_json(listing));
        return;
    }
    output::print_line(table(&listing.rows));
    for cluster in &listing.clusters {
        output::eprint_line(health_summary(cluster));
    }
}

fn as_json(listing: &Listing) -> serde_json::Value {
    json!({ "nodes": listing.rows })
}

/// Prints the list on every change until interrupted. Redraws in place on a terminal and appends
/// otherwise.
async fn watch(list: &List, output: Output, registry: &Registry) -> Result<Exit, CommandError> {
    tokio::select! {
        biased; // Ctrl-C takes priority.
        pressed = tokio::signal::ctrl_c() => {
            pressed.map_err(|error| CommandError::new(ErrorCode::Internal, error.to_string()))?;
            Ok(Exit::Interrupted)
        }
        err = watch_loop(list, output, registry) => Err(err),
    }
}

async fn watch_loop(list: &List, output: Output, registry: &Registry) -> CommandError {
    let in_place = !output.is_json() && std::io::stdout().is_terminal();
    let mut shown = None;
    let mut seen = false;
    loop {
        match fetch_listing(list, registry).await {
            Ok(listing) => {
                if listing.rows.is_empty() && !seen {
                    return no_nodes_error(list);
                }
                seen = true;
                let mut without_uptime = listing.rows.clone();
                for row in &mut without_uptime {
                    row.uptime_ms = None;
                }
                if in_place || shown.as_ref() != Some(&without_uptime) {
                    draw(&listing, output, in_place);
                    shown = Some(without_uptime);
                }
                next_change(&listing, list, registry).await;
            }
            Err(error) if !seen => return error,
            Err(error) => {
                error.print(output.is_json());
                sleep(RETRY_DELAY * 2).await;
            }
        }
    }
}

fn draw(listing: &Listing, output: Output, in_place: bool) {
    if in_place {
        // Move the cursor home and clear the screen, keeping the scrollback.
        output::print_raw(b"\x1b[H\x1b[2J");
        output::print_line(table(&listing.rows));
        for cluster in &listing.clusters {
            output::print_line(health_summary(cluster));
        }
        output::eprint_line("watching for changes; press Ctrl-C to exit");
    } else if output.is_json() {
        output::print_line(as_json(listing));
    } else {
        output::print_line(format_args!("{}\n", table(&listing.rows)));
    }
}

/// Waits for a change or the next poll. A single cluster is watched through one of its nodes;
/// multiple clusters are only polled.
async fn next_change(listing: &Listing, list: &List, registry: &Registry) {
    let host = match (&list.host, listing.clusters.as_slice()) {
        (Some(host), _) => Some(host.clone()),
        (None, [cluster]) => registry
            .running()
            .into_iter()
            .find(|node| {
                let id = hstore_core::id::ClusterId(cluster.cluster_id).to_string();
                node.cluster_id == id
            })
            .map(|node| node.client_address),
        _ => None,
    };
    let Some(host) = host else {
        sleep(RETRY_DELAY * 2).await;
        return;
    };
    let watched = async {
        let mut changes = connect(&host).await?.watch().await?;
        // The first message is the current state and the second is a change.
        for _ in 0..2 {
            if !matches!(changes.message().await, Ok(Some(_))) {
                break;
            }
        }
        Ok::<(), CommandError>(())
    };
    tokio::select! {
        result = watched => {
            if result.is_err() {
                sleep(RETRY_DELAY).await;
            }
        }
        // Poll to detect local nodes that start or stop.
        () = sleep(RETRY_DELAY * 2) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stopped_node(name: &str, id: u64, cluster: &str) -> RunningNode {
        RunningNode {
            name: name.to_owned(),
            node_id: id,
            cluster_name: cluster.to_owned(),
            cluster_id: format!("id-{cluster}"),
            pid: u32::MAX,
            ..RunningNode::default()
        }
    }

    fn row(name: &str, id: u64, cluster: &str, health: &'static str) -> MemberRow {
        MemberRow {
            cluster: cluster.to_owned(),
            cluster_id: format!("id-{cluster}"),
            name: name.to_owned(),
            id,
            health,
            term: (health == "ok").then_some(1),
            ..MemberRow::default()
        }
    }

    #[test]
    fn stopped_local_nodes_are_listed() {
        let mut rows = vec![row("n1", 1, "a", "ok"), row("n2", 5, "a", "unreachable")];
        let known = [
            stopped_node("n2", 5, "a"),
            stopped_node("removed", 9, "a"),
            stopped_node("x1", 1, "b"),
        ];
        add_stopped(&mut rows, &known, None);
        let seen: Vec<(&str, &str)> = rows
            .iter()
            .map(|row| (row.name.as_str(), row.health))
            .collect();
        assert_eq!(seen, [("n1", "ok"), ("n2", "stopped"), ("x1", "stopped")]);
        let mut only = vec![row("n1", 1, "a", "ok")];
        add_stopped(&mut only, &known, Some("a"));
        assert_eq!(only.len(), 1);
    }
}
