//! Holds back etcd's Status and MemberList while a node that has crashed or joined catches up. They
//! would show a lower revision, or fewer members, than the client has already seen.

use std::time::Duration;

use hstore_node::Node;
use tokio::time::Instant;
use tonic::Status;

use crate::errors::node_error;

/// How long after its start a node expects to find a leader.
const LEADER_WAIT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the node has caught up. A member that finds no leader responds without that, because
/// operators need these methods during an outage.
pub(crate) async fn wait(node: &Node, deadline: Instant) -> Result<(), Status> {
    while !node.is_recovered() {
        let status = node.status();
        let is_member = status
            .leader_state
            .membership
            .members
            .contains_key(&status.node);
        if is_member && status.leader_state.leader.is_none() && status.uptime >= LEADER_WAIT {
            break;
        }
        let next = deadline.min(Instant::now() + POLL_INTERVAL);
        match node.recovered(next).await {
            Ok(()) => break,
            Err(error) if next == deadline => return Err(node_error(error)),
            // A fenced or stopped node fails at once.
            Err(_not_yet) => tokio::time::sleep_until(next).await,
        }
    }
    Ok(())
}
