//! Starts stopped nodes on this host on behalf of an API client.
//!
//! A node is started with `--detach`. The intermediate process exits once the node is ready, so the
//! node is not a child of this process.
//!
//! Invariant: only nodes in the current user's registry are started, with their recorded settings.

use std::process::Stdio;
use std::time::Duration;

use hstore_client::local::{Registry, RunningNode};
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, NodeId};
use hstore_proto::hstore::v1::StartResponse;
use hstore_proto::status;
use tokio::process::Command;
use tokio::time::timeout;
use tonic::Status;

use super::background;
use crate::reach::registry::registered_nodes;

const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Limits how much of a failed node's stderr is returned, in characters.
const STDERR_CHARS_MAX: usize = 1024;

/// Returns whether the node is registered on this host and not running.
pub(crate) fn is_stopped(cluster: ClusterId, node: NodeId) -> bool {
    lookup(cluster, node).is_some_and(|entry| !entry.is_alive())
}

fn lookup(cluster: ClusterId, node: NodeId) -> Option<RunningNode> {
    let cluster = cluster.to_string();
    let mut known = registered_nodes(&Registry::for_current_user()).into_iter();
    known.find(|other| other.cluster_id == cluster && other.node_id == node.0)
}

/// Starts a stopped local node and waits until it is ready.
pub(crate) async fn start(cluster: ClusterId, node: NodeId) -> Result<StartResponse, Status> {
    let Some(entry) = lookup(cluster, node) else {
        let message = format!(
            "node {node} is neither in standby nor on this machine; start it on its own host"
        );
        return Err(status::failure(ErrorCode::NodeNotFound, message));
    };
    if entry.is_alive() {
        let message = format!("node {} is already running", entry.name);
        return Err(status::failure(ErrorCode::DataInUse, message));
    }
    let program = background::executable_path().map_err(|err| start_error(&err.to_string()))?;
    let run = Command::new(program)
        .args(background::restart_args(&entry.data))
        .arg("--detach")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = match timeout(START_TIMEOUT, run).await {
        Ok(Ok(output)) => output,
        Ok(Err(error)) => return Err(start_error(&format!("cannot spawn its process: {error}"))),
        Err(_elapsed) => {
            let message = format!("node {} is not ready yet", entry.name);
            return Err(status::failure(ErrorCode::Timeout, message));
        }
    };
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let stderr: String = stderr.chars().take(STDERR_CHARS_MAX).collect();
        return Err(start_error(stderr.trim()));
    }
    // The node's address may have changed.
    let current = lookup(cluster, node).unwrap_or(entry);
    tracing::info!(node = current.name, "started a stopped local node");
    Ok(StartResponse {
        name: current.name,
        client_address: current.client_address,
    })
}

fn start_error(reason: &str) -> Status {
    status::failure(
        ErrorCode::Internal,
        format!("the node failed to start: {reason}"),
    )
}
