//! Continuous backup to the directory `archive` of a world.

use serde_json::Value;

use super::{Node, World, until, wait_for};

/// Archives the node's cluster to the directory `archive`.
pub fn enable_backup(world: &World, node: &Node) {
    let address = node.address();
    let archive = world.path("archive");
    let set = format!("-h {address} config set backup {}", archive.display());
    // The setting is refused until the cluster has raised its version.
    wait_for("backup is enabled", || world.server(&set[..]).code == 0);
    await_archived(world, 1);
}

/// Waits until the archive reaches `revision`, and returns the cluster's listing.
pub fn await_archived(world: &World, revision: i64) -> Value {
    until("the archive catches up", || {
        let list = world.server("backup list archive --json");
        let cluster = (list.code == 0).then(|| list.json()["clusters"][0].clone())?;
        (cluster["ranges"][0]["last"]["revision"].as_i64() >= Some(revision)).then_some(cluster)
    })
}
