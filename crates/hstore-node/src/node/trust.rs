//! Reads and replaces the replicated trust document.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::Command;
use hstore_core::outcome::Reply;
use hstore_core::trust::{ReplaceTrust, TRUST_BYTES_MAX, TrustDocument};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Node;
use crate::error::NodeError;

impl Node {
    /// Subscribes to the trust document that this node has applied. After a crash, it can be older
    /// than before until the node has recovered.
    pub fn subscribe_trust(&self) -> watch::Receiver<TrustDocument> {
        self.shared.consensus.apply.trust()
    }

    /// Reads the trust document linearizably.
    pub async fn read_trust(&self, deadline: Instant) -> Result<TrustDocument, NodeError> {
        self.caught_up(deadline).await?;
        Ok(self.subscribe_trust().borrow().clone())
    }

    /// Replaces the trust document and returns its new version. Fails with `conflict` unless the
    /// current version is `expected_version`. The principal needs the root role.
    pub async fn replace_trust(
        &self,
        principal: &Principal,
        expected_version: u64,
        bytes: Bytes,
        deadline: Instant,
    ) -> Result<u64, NodeError> {
        if bytes.len() > TRUST_BYTES_MAX {
            return Err(NodeError::Invalid(
                "the trust document would exceed 64 KiB; revoke unused join tokens",
            ));
        }
        let command = Command::ReplaceTrust(ReplaceTrust {
            expected_version,
            bytes,
        });
        match self.shared.execute(principal, command, deadline).await? {
            Reply::Trust { version } => Ok(version),
            _other => Err(NodeError::Invalid("unexpected reply to a trust change")),
        }
    }
}
