//! Writes. `propose::acknowledge` delivers their outcomes.

use hstore_core::command::Proposal;
use hstore_core::outcome::Outcome;
use tokio::time::Instant;

use super::Node;
use crate::error::NodeError;
use crate::status::Header;

impl Node {
    /// Proposes a command and returns its outcome once it is committed and applied. The caller must
    /// have validated the command. Fails with `unsupported` unless the cluster has reached the
    /// version that introduced it. In a new or long-stopped cluster, it first waits for the leader to
    /// commit the minimum version.
    pub fn submit(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> impl Future<Output = Result<(Header, Outcome), NodeError>> {
        self.shared.propose(proposal, deadline)
    }
}
