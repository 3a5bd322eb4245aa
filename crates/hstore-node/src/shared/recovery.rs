//! Holds requests back after a crash until the node has caught up.
//!
//! The store is not durable on apply and the commit index is not persisted, so a crashed node
//! starts behind the state that it has served. It is current again once it has applied a read index
//! obtained after the start, because that index covers everything committed before the crash.

use std::time::Duration;

use hstore_core::error::ErrorCode;
use tokio::time::{Instant, sleep_until};

use super::Shared;
use crate::error::NodeError;
use crate::status::Recovered;

/// How long a request waits for recovery while there is no leader.
const LEADERLESS_WAIT_MAX: Duration = Duration::from_secs(3);

impl Shared {
    pub(crate) fn has_recovered(&self, level: Recovered) -> bool {
        *self.recovered.borrow() >= level
    }

    pub(crate) fn mark_recovered(&self, level: Recovered) {
        if !self.has_recovered(level) {
            self.recovered.send_modify(|recovered| {
                if !self.consensus.is_fenced() {
                    *recovered = level.max(*recovered);
                }
            });
        }
    }

    pub(crate) async fn recovered(&self, deadline: Instant) -> Result<(), NodeError> {
        if self.has_recovered(Recovered::Everything) {
            return Ok(());
        }
        // Boxed to keep the future of every read small.
        Box::pin(self.wait_for(Recovered::Everything, deadline)).await
    }

    pub(crate) async fn wait_for(
        &self,
        level: Recovered,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let mut recovered = self.recovered.subscribe();
        while !self.consensus.is_fenced() {
            tokio::select! {
                // Success wins over an expired deadline.
                biased;
                _ = recovered.wait_for(|recovered| *recovered >= level) => return Ok(()),
                _ = self.shutdown.wait() => return Err(self.stop_error()),
                () = sleep_until(deadline.min(Instant::now() + LEADERLESS_WAIT_MAX)) => {}
            }
            if Instant::now() >= deadline || !self.leader_state.borrow().quorum {
                break;
            }
        }
        Err(self.not_recovered())
    }

    pub(crate) fn not_recovered(&self) -> NodeError {
        let cause = if self.consensus.is_fenced() {
            "lost data and is waiting to be replaced"
        } else {
            "has not caught up since it started"
        };
        NodeError::refused(ErrorCode::NoQuorum, format!("this node {cause}"))
    }
}
