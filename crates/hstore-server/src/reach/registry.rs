//! Reads the records that the nodes of this machine leave for the commands.

use hstore_client::MemberRef;
use hstore_client::local::{Registry, RunningNode};
use hstore_runtime::{StartRecord, data_dir};

/// Returns the current user's registry and, for root, that of the systemd service.
pub(crate) fn registries() -> impl Iterator<Item = Registry> {
    let is_default = std::env::var_os("HSTORE_RUNTIME_DIR").is_none();
    let service = Registry::for_system_service().filter(|_| is_default);
    [Registry::for_current_user()].into_iter().chain(service)
}

/// Returns the address of the systemd service's node, if it runs in `cluster`. Commands must treat it
/// as a remote node, because the service's user writes its record.
pub(crate) fn service_hosts(cluster: Option<&str>) -> impl Iterator<Item = String> {
    let nodes = registries().skip(1).flat_map(|registry| registry.running());
    nodes
        .filter(move |node| in_cluster(node, cluster))
        .map(|node| node.client_address)
}

/// Returns whether `node` is in the cluster with this name or ID. `None` matches any cluster.
pub(crate) fn in_cluster(node: &RunningNode, cluster: Option<&str>) -> bool {
    cluster.is_none_or(|wanted| node.cluster_name == wanted || node.cluster_id == wanted)
}

/// Returns the running local nodes of `cluster`, or of all clusters.
pub(crate) fn running(cluster: Option<&str>) -> Vec<RunningNode> {
    let mut running = Registry::for_current_user().running();
    running.retain(|node| in_cluster(node, cluster));
    running
}

/// Returns the local nodes that wait for their cluster to form, unregistering those that exited.
pub(crate) fn waiting(cluster: Option<&str>) -> Vec<RunningNode> {
    let registry = Registry::for_current_user().waiting();
    let mut nodes = registry.known();
    for exited in nodes.extract_if(.., |node| !node.is_alive()) {
        let _only_a_hint = registry.withdraw(&exited);
    }
    nodes.retain(|node| in_cluster(node, cluster));
    nodes
}

/// Returns the registered local nodes, unregistering stopped ones whose data directory is gone,
/// was emptied or now belongs to another node.
pub(crate) fn registered_nodes(registry: &Registry) -> Vec<RunningNode> {
    let mut known = registry.known();
    let all = known.clone();
    known.retain(|node| {
        let exists = node.is_alive() || (node.data.exists() && !is_replaced(node, &all));
        if !exists && let Err(error) = registry.withdraw(node) {
            tracing::debug!(%error, node = node.name, "failed to remove stale registry entry");
        }
        exists
    });
    known
}

fn is_replaced(node: &RunningNode, all: &[RunningNode]) -> bool {
    match data_dir::read_identity(&node.data) {
        Ok(Some(identity)) => {
            // After self-repair, the directory has a new ID before its node has registered that.
            let is_successor = |other: &RunningNode| {
                other != node
                    && (&other.cluster_id, other.node_id) == (&node.cluster_id, identity.node.0)
            };
            identity.cluster.to_string() != node.cluster_id || all.iter().any(is_successor)
        }
        Ok(None) => !StartRecord::MIRRORED.exists(&node.data),
        Err(_damaged) => false,
    }
}

/// Refers to a local node, also at the address on which it listens, since the one that it advertises
/// may lead elsewhere.
pub(crate) fn member_ref(node: &RunningNode) -> MemberRef {
    let record = StartRecord::read(&node.data).ok().flatten();
    MemberRef::local(node)
        .or_at(Registry::for_current_user().addresses(node))
        .or_at(record.map(|it| it.client_address))
}
