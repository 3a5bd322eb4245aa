//! Writes the node's record in the local registry, through which commands find it and its cluster.
//!
//! Invariant: a member's record names its peers from the first write. The node may die at any time,
//! and `doctor` then has no other way to the cluster.

use std::path::Path;

use hstore_client::local::{Details, Registry, RunningNode, process_start};
use hstore_client::v1::ProbeResponse;
use hstore_core::membership::Member;
use hstore_core::peer_url::{host_port, uses_tls};
use hstore_node::{Identity, Node};
use hstore_tls::Security;

use crate::settings::Settings;

/// Registers a node before it serves, so that commands find every node that a client can use. A copy
/// of a running node's data directory must not replace that node's entry.
pub(crate) fn register(registry: &Registry, entry: &RunningNode, details: Details) {
    let is_same = |other: &RunningNode| {
        other.cluster_id == entry.cluster_id && other.node_id == entry.node_id
    };
    if !registry.running().iter().any(is_same) {
        let _repeated_when_ready = registry.publish(entry, details);
    }
    for former in own_records(registry, entry).filter(|it| !is_same(it)) {
        // With this PID, the record of another running process is left alone.
        let pid = entry.pid;
        let _only_a_hint = registry.withdraw(&RunningNode { pid, ..former });
    }
    let _only_a_hint = registry.waiting().withdraw(entry);
}

/// Returns the peers in the node's earlier records.
pub(crate) fn recorded_peers(registry: &Registry, entry: &RunningNode) -> Vec<String> {
    let records = own_records(registry, entry);
    records.flat_map(|it| registry.peers(&it)).collect()
}

/// Returns the records of the node's directory in its cluster. One has another node ID if the node
/// has just replaced itself.
fn own_records(registry: &Registry, entry: &RunningNode) -> impl Iterator<Item = RunningNode> {
    let known = registry.known().into_iter();
    known.filter(move |it| it.cluster_id == entry.cluster_id && it.data == entry.data)
}

/// Returns the details of the record `entry`. The `known` peers stay in it until the node has a
/// membership that includes itself, because an earlier one is empty or outdated.
pub(crate) fn details(
    node: &Node,
    entry: &RunningNode,
    settings: &Settings,
    mut known: Vec<String>,
) -> Details {
    let members = node.leader_state().borrow().membership.members.clone();
    if members.contains_key(&node.id()) {
        known.clear();
    }
    let mut peers: Vec<String> = members
        .into_iter()
        .filter(|(id, _)| *id != node.id())
        .map(|(_, it)| it.client_address)
        .chain(known)
        .collect();
    peers.sort();
    peers.dedup();
    let urls = &settings.urls.advertised.client;
    let main = urls
        .iter()
        .find(|url| host_port(url) == entry.client_address);
    let alike = urls
        .iter()
        .filter(|url| main.is_some_and(|main| uses_tls(main) == uses_tls(url)));
    Details {
        peers,
        addresses: alike.map(|url| host_port(url).to_owned()).collect(),
        is_joining: false,
    }
}

/// Registers a node that has no cluster yet, so that `list` and `stop` find it until it serves.
pub(crate) fn register_waiting(own: &ProbeResponse, data: &Path) {
    let pid = std::process::id();
    let entry = RunningNode {
        name: own.name.clone(),
        pid,
        process_start: process_start(pid).unwrap_or(0),
        client_address: own.client_address.clone(),
        cluster_name: own.cluster_name.clone(),
        data: data.to_owned(),
        ..RunningNode::default()
    };
    let _only_a_hint = Registry::for_current_user()
        .waiting()
        .publish(&entry, Details::default());
}

pub(crate) fn registry_entry(
    member: &Member,
    identity: &Identity,
    data: &Path,
    settings: &Settings,
    security: &Security,
) -> RunningNode {
    let pid = std::process::id();
    RunningNode {
        name: member.name.clone(),
        pid,
        process_start: process_start(pid).unwrap_or(0),
        client_address: member.client_address.clone(),
        peer_address: member.peer_address.clone(),
        cluster_id: identity.cluster.to_string(),
        cluster_name: identity.cluster_name.clone(),
        node_id: identity.node.0,
        data: data.to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        requires_tls: !settings.urls.is_client_plain()
            && security.uses_tls(hstore_tls::Port::Client),
    }
}
