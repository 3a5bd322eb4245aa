//! Allocates node IDs.

use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::Command;
use hstore_core::id::Incarnation;
use hstore_core::outcome::{Refusal, Reply};
use tokio::time::{Instant, sleep};

use super::Shared;
use crate::error::NodeError;
use crate::status::Allocation;

const RETRY_DELAY: Duration = Duration::from_millis(50);

impl Shared {
    pub(crate) async fn allocate(
        &self,
        principal: &Principal,
        incarnation: Incarnation,
        peer_address: &str,
        deadline: Instant,
    ) -> Result<Allocation, NodeError> {
        let node = loop {
            let command = Command::AllocateNode {
                incarnation,
                peer_address: peer_address.to_owned(),
            };
            match self.propose_as(principal, command, deadline).await {
                Ok((_header, outcome)) => match outcome.result {
                    Ok(Reply::Node(node)) => break node,
                    Err(Refusal::Auth(refusal)) => return Err(NodeError::Denied(refusal)),
                    _ => return Err(NodeError::Invalid("the node ID allocation was rejected")),
                },
                // Allocation is idempotent, so it is safe to retry.
                Err(NodeError::OutcomeUnknown) if Instant::now() < deadline => {
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        };
        Ok(Allocation {
            cluster: self.identity.cluster,
            cluster_name: self.identity.cluster_name.clone(),
            node,
            membership: self.consensus.replica.membership(),
        })
    }
}
