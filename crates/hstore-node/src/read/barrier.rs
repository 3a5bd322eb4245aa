//! Holds a read back until the store is current enough for it, also after a crash.
//!
//! The store is not durable on apply and the commit index is not persisted, so a crashed node
//! starts behind the state that it has served. It is current again once it has applied a read index
//! obtained after the start, because that index covers everything committed before the crash.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hstore_core::error::ErrorCode;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::linearizable::ReadQueue;
use crate::error::NodeError;
use crate::raft::Consensus;
use crate::runtime::Shutdown;
use crate::status::{Consistency, LeaderState, Recovered};
use crate::trace;

/// How long a request waits for recovery while there is no leader.
const LEADERLESS_WAIT_MAX: Duration = Duration::from_secs(3);

pub(crate) struct ReadBarrier {
    pub(crate) consensus: Consensus,
    pub(crate) reads: ReadQueue,
    pub(crate) shutdown: Shutdown,
    pub(crate) leader_state: watch::Receiver<LeaderState>,
    pub(crate) recovered: watch::Sender<Recovered>,
    pub(crate) failed_read_indexes: AtomicU64,
}

impl ReadBarrier {
    pub(crate) async fn caught_up(&self, deadline: Instant) -> Result<(), NodeError> {
        self.wait(Consistency::Linearizable, deadline).await?;
        self.shutdown.check_alive()
    }

    /// Waits until the store can be read with the given consistency.
    pub(crate) async fn wait(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        self.shutdown.check_serving()?;
        let is_recovered = self.has_recovered(Recovered::Everything);
        if !is_recovered && self.consensus.replica.is_fenced() {
            return Err(self.not_recovered());
        }
        // A serializable read may be stale, but not older than what this node served before a crash.
        // It therefore waits for one read index too, which a linearizable read obtains anyway.
        match consistency {
            Consistency::Serializable => self.recovered(deadline).await,
            Consistency::Linearizable => match self.wait_read_index(deadline).await {
                Ok(()) if is_recovered => Ok(()),
                Err(NodeError::ShuttingDown) => Err(self.shutdown.stop_error()),
                Err(NodeError::Timeout) if self.consensus.election.leader().is_none() => {
                    Err(NodeError::NoQuorum)
                }
                result => result.inspect(|()| self.mark_recovered(Recovered::Everything)),
            }
            .inspect_err(|_error| {
                self.failed_read_indexes.fetch_add(1, Ordering::Relaxed);
            }),
        }
    }

    /// Waits until a new read index has been applied, and records the wait in the current trace.
    async fn wait_read_index(&self, deadline: Instant) -> Result<(), NodeError> {
        let trace = trace::current();
        let disk = self.consensus.log.disk();
        if let Some(trace) = &trace {
            trace.record(|times, now| times.asked = Some(now));
        }
        let ready = disk.unless_blocked(pin!(self.reads.ready(deadline))).await;
        if let Some(trace) = &trace {
            trace.record(|times, now| times.confirmed = Some(now));
        }
        let reason = "this node's disk is hung or full; use another node";
        ready.unwrap_or_else(|| Err(NodeError::refused(ErrorCode::NoQuorum, reason.to_owned())))
    }

    pub(crate) fn has_recovered(&self, level: Recovered) -> bool {
        *self.recovered.borrow() >= level
    }

    pub(crate) fn mark_recovered(&self, level: Recovered) {
        if !self.has_recovered(level) {
            self.recovered.send_modify(|recovered| {
                if !self.consensus.replica.is_fenced() {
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
        while !self.consensus.replica.is_fenced() {
            tokio::select! {
                // Success wins over an expired deadline.
                biased;
                _ = recovered.wait_for(|recovered| *recovered >= level) => return Ok(()),
                _ = self.shutdown.wait() => return Err(self.shutdown.stop_error()),
                () = sleep_until(deadline.min(Instant::now() + LEADERLESS_WAIT_MAX)) => {}
            }
            if Instant::now() >= deadline || !self.leader_state.borrow().quorum {
                break;
            }
        }
        Err(self.not_recovered())
    }

    pub(crate) fn not_recovered(&self) -> NodeError {
        let cause = if self.consensus.replica.is_fenced() {
            "lost data and is waiting to be replaced"
        } else {
            "has not caught up since it started"
        };
        NodeError::refused(ErrorCode::NoQuorum, format!("this node {cause}"))
    }
}
