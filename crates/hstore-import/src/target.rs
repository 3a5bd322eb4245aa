//! The node that receives the import. It runs in this process, with no peers or listeners and with
//! its lease clock paused.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::coded_error;
use hstore_core::command::{Command, Proposal};
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::outcome::Outcome;
use hstore_node::{Node, NodeConfig, NodeError};
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::peer::PeerTransport;
use hstore_runtime::{ThreadExecutors, memory, node_env};
use tokio::time::{Instant, timeout};

const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
/// Work that is unfinished after this timeout is completed by the next start.
const STOP_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) struct ImportNode {
    pub(super) node: Node,
    threads: Arc<ThreadExecutors>,
}

impl ImportNode {
    /// Starts the node and waits until it is the leader.
    pub(super) async fn start(builder: &DataDirBuilder) -> Result<ImportNode, CodedError> {
        let data = &builder.data;
        let memory_bytes = memory::detect_limit(Path::new("/"));
        let config = config(data.clone(), builder.name.clone(), memory_bytes);
        let threads = ThreadExecutors::start()
            .map_err(|error| coded_error!(Internal, "cannot spawn threads: {error}"))?;
        let disk = builder.disk();
        let env = node_env(data, disk, PeerTransport::default(), Arc::clone(&threads))?;
        let node = Node::start(config, env, None).await.map_err(|error| {
            CodedError::new(error.code(), format!("{}: {error}", data.display()))
        })?;
        let mut leader_state = node.leader_state();
        let elected = leader_state.wait_for(|leader_state| leader_state.leader.is_some());
        if !matches!(timeout(LEADER_TIMEOUT, elected).await, Ok(Ok(_))) {
            let message = "timed out waiting for the new node to become leader";
            return Err(CodedError::new(ErrorCode::NoQuorum, message));
        }
        Ok(ImportNode { node, threads })
    }

    pub(super) fn revision(&self) -> Revision {
        self.node.status().store.revision
    }

    /// Returns the IDs of all leases.
    pub(super) async fn leases(&self) -> Result<Vec<i64>, CodedError> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let response = self.node.leases(&Principal::Node, deadline).await;
        let (_header, leases) =
            response.map_err(|error| CodedError::new(error.code(), error.to_string()))?;
        Ok(leases)
    }

    /// Proposes a command and waits for its outcome.
    pub(super) async fn execute(&self, command: Command) -> Result<Outcome, CodedError> {
        map_proposal_error(propose(self.node.clone(), command).await)
    }

    /// Stops the node gracefully.
    pub(super) async fn stop(self) -> Result<(), CodedError> {
        self.node.stop(Instant::now() + STOP_TIMEOUT).await;
        drop(self.node);
        let threads = self.threads;
        let joined = tokio::task::spawn_blocking(move || threads.wait(STOP_TIMEOUT)).await;
        if joined.unwrap_or(false) {
            return Ok(());
        }
        let message =
            "timed out stopping the new node; no data is lost, but its next start will be slower";
        Err(CodedError::new(ErrorCode::Timeout, message))
    }
}

fn config(data: PathBuf, name: String, memory_bytes: Option<u64>) -> NodeConfig {
    // The node has no listeners, so it must not advertise any address.
    let mut config = NodeConfig::new(data, name, String::new(), String::new());
    config.lease_clock_runs = false;
    config.with_memory(memory_bytes)
}

pub(super) async fn propose(node: Node, command: Command) -> Result<Outcome, NodeError> {
    let proposal = Proposal::new(Principal::Node, command);
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    Ok(node.submit(proposal, deadline).await?.1)
}

pub(super) fn map_proposal_error(
    result: Result<Outcome, NodeError>,
) -> Result<Outcome, CodedError> {
    result.map_err(|error| {
        CodedError::new(
            error.code(),
            format!("cannot write to the new node: {error}"),
        )
        .hint("run the same command again to resume")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_size_scales_with_memory_limit() {
        let cache_bytes = |memory_bytes| {
            let config = config(PathBuf::new(), "n1".to_owned(), memory_bytes);
            config.cache_bytes
        };
        assert_eq!(cache_bytes(Some(512 << 20)), 16 << 20);
        assert_eq!(cache_bytes(None), 64 << 20);
    }
}
