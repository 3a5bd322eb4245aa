//! Notifies the node's tasks when the role, term, leader or membership changes.
//!
//! openraft's server metrics also change with every append that a follower receives. One task
//! filters them, so that an append does not wake all the others.

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use super::consensus::Consensus;

/// Watches the role, term, leader and membership. A change between calls is not missed.
pub(crate) struct StateChanges(watch::Receiver<()>);

impl StateChanges {
    /// Waits for the next change, or forever if openraft has stopped. The first call returns at
    /// once. Cancel safe.
    pub(crate) async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Consensus {
    /// Subscribes to changes of the role, term, leader and membership.
    pub(crate) fn changes(&self) -> StateChanges {
        let mut changes = self.changes.subscribe();
        changes.mark_changed();
        StateChanges(changes)
    }

    /// Notifies the subscribers. Runs until the node stops.
    pub(crate) async fn publish_changes(self) {
        let mut metrics = self.raft.server_metrics();
        let mut published = None;
        loop {
            let mut current = metrics.borrow_and_update().clone();
            current.last_leader_contact = None;
            if published.as_ref() != Some(&current) {
                published = Some(current);
                self.changes.send_replace(());
            }
            if metrics.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
