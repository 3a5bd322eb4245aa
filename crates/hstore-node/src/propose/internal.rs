//! Proposes the commands of a node's own tasks.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal};
use hstore_core::error::ErrorCode;
use hstore_core::outcome::Outcome;
use hstore_core::version::ClusterVersion;
use hstore_storage::store::Store;
use tokio::time::Instant;

use super::queue::Queue;
use crate::error::NodeError;

/// The timeout for proposals of background tasks, which retry on their own schedule.
const INTERNAL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct InternalProposer {
    pub(crate) queue: Queue,
    pub(crate) store: Arc<Store>,
}

impl InternalProposer {
    /// Proposes a command of a background task. It is accepted even if the queue is full.
    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome, NodeError> {
        require_cluster_version(&self.store, command.since())?;
        let bytes = Proposal::new(Principal::Node, command).encode();
        let deadline = Instant::now() + INTERNAL_TIMEOUT;
        self.queue.propose_internal(bytes, deadline).await
    }
}

/// Fails unless the cluster has reached `version`.
pub(crate) fn require_cluster_version(
    store: &Store,
    version: ClusterVersion,
) -> Result<(), NodeError> {
    let current = store.cluster_version();
    if current >= version {
        return Ok(());
    }
    let remedy = if version > ClusterVersion::PREVIOUS {
        "upgrade every member, and end the rollback window with hstore-server upgrade finish"
    } else if version > ClusterVersion::MINIMUM {
        "start every member"
    } else {
        "start every member, or upgrade the leader"
    };
    Err(NodeError::refused(
        ErrorCode::Unsupported,
        format!("this needs cluster version {version}, not {current}; {remedy}"),
    ))
}
