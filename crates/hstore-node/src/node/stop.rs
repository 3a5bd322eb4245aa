//! Stops a node and reports why it stopped.

use std::sync::Arc;

use hstore_core::id::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::Node;
use crate::env::Executor;
use crate::error::{Halt, NodeError, StopReason};
use crate::membership::departure::{Denial, Departure, Leaving};
use crate::membership::successor::Reason;
use crate::raft::Consensus;
use crate::shared::Shared;
use crate::status::{Recovered, Role};

impl Node {
    /// Shuts down gracefully: rejects new requests, transfers leadership, drains proposals, flushes
    /// and closes the store. Work unfinished at the deadline is left to the next start.
    pub async fn stop(&self, deadline: Instant) {
        let shared = &self.shared;
        shared.shutdown.begin_draining();
        let _leaving = shared.members.announce_departure();
        // Watchers can reconnect to another node while this one transfers leadership and drains.
        shared.hub.close();
        if shared.shutdown.reason().is_none() {
            let half = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
            if shared.consensus.election.leader_state().role == Role::Leader {
                let timing = shared.consensus.timing();
                let limit =
                    half.min(Instant::now() + timing.with_election(timing.transfer_at_stop));
                let transfer = shared.members.transfers.hand_over(Reason::Departure);
                let transfer = shared.tasks.seeded("transfer", transfer);
                if !matches!(timeout_at(limit, transfer).await, Ok(Ok(Some(_)))) {
                    tracing::info!("stopping without a leadership transfer");
                }
            }
            // Remaining proposals fail with `OutcomeUnknown` if submitted, or else `ShuttingDown`.
            let _drained = timeout_at(half, shared.writes.queue.drained()).await;
            shared.shutdown.trigger(StopReason::Requested);
        }
        let mut closed = shared.closed.clone();
        let _closed = timeout_at(deadline, closed.wait_for(|closed| *closed)).await;
    }

    /// Announces a stop. Unless it is forced, fails if the cluster would lose its quorum.
    pub async fn prepare_stop(&self, is_forced: bool) -> Result<Leaving, NodeError> {
        let members = &self.shared.members;
        let own = [self.shared.identity.node];
        if is_forced {
            return Ok(members.announce_departure());
        }
        let permission = members.obtain(Departure::Stop(&own)).await;
        permission.map_err(|denial| match denial {
            Denial::NoQuorum => {
                NodeError::Unhealthy("without this node, the cluster would have no quorum")
            }
            Denial::Busy | Denial::NoSuccessor => NodeError::MembershipBusy(denial.to_string()),
        })
    }

    /// Returns whether these members could all stop now without ending the quorum.
    pub async fn may_stop(&self, nodes: &[NodeId], deadline: Instant) -> Result<bool, NodeError> {
        let asking = self.shared.members.would_permit(Departure::Stop(nodes));
        let result = timeout_at(deadline, asking).await;
        result.map_err(|_elapsed| NodeError::Timeout)
    }

    /// Stops the node as if its process had crashed, without transferring leadership, draining,
    /// flushing or closing. For tests and the simulator.
    pub fn abort(&self) {
        self.shared
            .shutdown
            .trigger(StopReason::Internal("aborted".to_owned()));
        self.shared.tasks.stop();
    }

    /// Resolves when the node has stopped, with the reason.
    pub async fn failed(&self) -> StopReason {
        self.shared.shutdown.wait().await
    }

    /// Returns why the node stopped itself, if the caller must act on it.
    pub fn halted(&self) -> Option<Halt> {
        self.shared.shutdown.halted()
    }

    /// Returns a function that reports the stop reason, if any, without keeping the node alive.
    pub fn end_reason(&self) -> impl Fn() -> Option<StopReason> + Send + use<> {
        let shutdown = self.shared.shutdown.clone();
        move || shutdown.reason()
    }
}

/// Waits for shutdown, then stops the tasks, consensus, the log and the store, in that order. After
/// a failure the store and log are not closed, because the in-memory state cannot be trusted.
pub(super) async fn close(shared: Arc<Shared>, flusher: Executor, closed: watch::Sender<bool>) {
    let reason = shared.shutdown.wait().await;
    shared.hub.close();
    shared.tasks.stop();
    shared.tasks.join().await;
    let consensus: &Consensus = &shared.consensus;
    let store = consensus.store().clone();
    let is_clean = matches!(reason, StopReason::Requested | StopReason::Removed);
    consensus.replica.stop().await;
    if is_clean {
        // A cleanly closed store proves to the next start that the log had all of its entries.
        let log = consensus.log.close_log().await;
        let log =
            log.inspect_err(|error| tracing::warn!("the log was not closed cleanly: {error}"));
        let is_current = log.is_ok() && shared.reads.barrier.has_recovered(Recovered::Everything);
        let close = move || {
            if is_current {
                store.close()
            } else {
                store.close_unrecovered()
            }
        };
        match flusher.run(close).await {
            Ok(Ok(())) => {}
            Ok(Err(fault)) => tracing::warn!("the store was not closed cleanly: {fault}"),
            Err(error) => tracing::warn!("the store was not closed: {error}"),
        }
    } else if matches!(reason, StopReason::DataCorrupt(_)) {
        let failed_entry = consensus.apply.hold.failed_entry.get().map(|index| index.0);
        let saving = shared.files.update_history(|history| {
            history.record_stop(shared.env.clock.since_epoch());
            history.failed_entry = failed_entry.or(history.failed_entry);
        });
        saving.await;
    }
    let _no_receiver = closed.send(true);
}
