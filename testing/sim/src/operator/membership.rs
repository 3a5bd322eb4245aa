//! Retries joins and removals until they are complete.

use std::time::Duration;

use hstore_core::error::ErrorCode;
use hstore_node::{Node, NodeError};
use tokio::time::{Instant, sleep};

use super::{Intent, Operator};

/// Timeout for one step of a join or removal.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);

const RETRY_DELAY: Duration = Duration::from_millis(300);

impl Operator {
    /// Starts joining a host to the cluster.
    pub fn join(&self, index: usize) {
        if self.intent(index).is_none() {
            self.register(index, Intent::Joining);
        }
        self.set_intent(index, Intent::Joining);
        tokio::spawn(self.clone().drive_join(index));
    }

    /// Starts removing a member. Returns `false` if that is not allowed now.
    pub fn leave(&self, index: usize) -> bool {
        if !self.can_spare(index) {
            return false;
        }
        self.set_intent(index, Intent::Leaving);
        tokio::spawn(self.clone().drive_leave(index));
        true
    }

    /// Picks a running member to send a membership change to.
    fn pick_member(&self, excluded: usize, attempt: usize) -> Option<Node> {
        let members = self.members();
        let nodes: Vec<Node> = members
            .into_iter()
            .filter(|index| *index != excluded)
            .filter_map(|index| self.world.node(index))
            .collect();
        nodes.get(attempt % nodes.len().max(1)).cloned()
    }

    async fn drive_join(self, index: usize) {
        let mut attempt = 0;
        while self.intent(index) == Some(Intent::Joining) {
            sleep(RETRY_DELAY).await;
            attempt += 1;
            let down = {
                let state = self.state();
                let host = state.hosts.get(&index);
                host.is_some_and(|host| Instant::now() < host.down_until)
            };
            if down {
                continue;
            }
            if let Err(reason) = self.join_once(index, attempt).await {
                self.trace(&format!("join {index}: {reason}"));
            }
        }
    }

    async fn join_once(&self, index: usize, attempt: usize) -> Result<(), NodeError> {
        let deadline = || Instant::now() + STEP_TIMEOUT;
        let peer = self
            .pick_member(index, attempt)
            .ok_or(NodeError::NoQuorum)?;
        // A node that has its ID must start without contacting the cluster, which may need its vote
        // for a quorum.
        if !self.world.has_id(index) {
            self.world.allocate(index, &peer, deadline()).await?;
            self.record_id(index);
        }
        if self.world.node(index).is_none()
            && let Err(error) = self.world.try_start(index).await
        {
            self.handle_failed_start(index, &error);
            return Err(NodeError::ShuttingDown);
        }
        self.world.add_member(index, &peer, deadline()).await?;
        self.set_intent(index, Intent::Member);
        self.clear_damage(index);
        Ok(())
    }

    async fn drive_leave(self, index: usize) {
        let id = self.world.id(index);
        let mut attempt = 0;
        while self.intent(index) == Some(Intent::Leaving) {
            attempt += 1;
            if let Some(peer) = self.pick_member(index, attempt) {
                let deadline = Instant::now() + STEP_TIMEOUT;
                let removed = peer.remove_member(id, deadline).await;
                self.trace(&format!("remove {index}: {removed:?}"));
                if removed
                    .err()
                    .is_none_or(|error| error.code() == ErrorCode::NodeNotFound)
                {
                    self.set_intent(index, Intent::Removed);
                    break;
                }
            }
            sleep(RETRY_DELAY).await;
        }
        // Give the node time to learn of its removal, then kill it.
        sleep(Duration::from_secs(2)).await;
        if self.intent(index) == Some(Intent::Removed) {
            self.world.kill_now(index);
        }
    }
}
