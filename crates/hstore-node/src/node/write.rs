//! Writes. `propose::acknowledge` delivers their outcomes.

use hstore_core::proposal::Proposal;
use hstore_core::reply::Outcome;
use hstore_core::version::ClusterVersion;
use tokio::time::Instant;

use super::Node;
use crate::error::NodeError;
use crate::status::Header;

impl Node {
    /// Proposes a command and returns its outcome once it is committed and applied. The caller must
    /// have validated the command. Fails with `unsupported` unless the cluster has reached the
    /// version that introduced it.
    pub fn submit(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> impl Future<Output = Result<(Header, Outcome), NodeError>> {
        self.shared.propose(proposal, deadline)
    }

    /// Returns the cluster version that this node has applied.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.shared.store().cluster_version()
    }

    /// Like [`Node::require_cluster_version`], but waits briefly for a new cluster to reach it.
    pub async fn await_cluster_version(
        &self,
        version: ClusterVersion,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        if self.cluster_version() >= version {
            return Ok(());
        }
        self.shared
            .wait_for_cluster_version(version, deadline)
            .await
    }

    /// Fails unless the cluster has reached `version`.
    pub fn require_cluster_version(&self, version: ClusterVersion) -> Result<(), NodeError> {
        self.shared.require_cluster_version(version)
    }
}
