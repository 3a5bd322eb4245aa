//! Starts, configures and observes self-repair.

use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::Command;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use tokio::time::{Instant, sleep, timeout_at};

use super::Node;
use super::tasks::start_repair;
use crate::damage::Replacement;
use crate::error::NodeError;
use crate::repair::{RepairConfig, ScrubStatus};

/// How long an erasure waits for a quorum.
const QUORUM_WAIT: Duration = Duration::from_secs(10);

/// How often an erasure logs an entry without effect.
const ENTRY_INTERVAL: Duration = Duration::from_secs(1);

const RESULTS_KEPT: &str = "the results that are kept for retries contain values; run \
                            hstore-server upgrade finish, and erase again";

impl Node {
    /// Starts the background scrub, the reclamation of disk space after compactions and, if
    /// configured, the replacement of dead voters. Later calls do nothing.
    ///
    /// A repair may stop the node with [`Halt::Rebuilding`] or [`Halt::Replaced`]. The caller must
    /// then start it again.
    ///
    /// [`Halt::Rebuilding`]: crate::Halt::Rebuilding
    /// [`Halt::Replaced`]: crate::Halt::Replaced
    pub async fn start_self_repair(&self) {
        start_repair(&self.shared).await;
    }

    /// Changes the settings of self-repair on this node.
    pub fn configure_self_repair(&self, config: RepairConfig) {
        self.shared.repair.state.configure(config);
    }

    /// Starts a scrub in the background. If one is running, another one follows it.
    pub fn start_scrub(&self) -> Result<(), NodeError> {
        self.check_self_repair()?;
        self.shared.repair.state.request_scrub();
        Ok(())
    }

    /// Removes the values that were compacted at `revision` from this node's files. Returns the
    /// places that may still hold one.
    pub async fn erase(
        &self,
        principal: &Principal,
        revision: Revision,
        deadline: Instant,
    ) -> Result<Vec<String>, NodeError> {
        self.check_self_repair()?;
        let shared = &self.shared;
        let quorum_deadline = deadline.min(Instant::now() + QUORUM_WAIT);
        self.caught_up(quorum_deadline).await?;
        if shared.store().stats().compacted < revision {
            return Err(NodeError::Invalid(
                "compact the history to that revision first",
            ));
        }
        let mut remaining = Vec::new();
        if self.cluster_version() >= Command::ForgetValues.since() {
            shared
                .execute(principal, Command::ForgetValues, quorum_deadline)
                .await?;
            // A follower learns the result before it applies the entry.
            self.caught_up(quorum_deadline).await?;
        } else {
            let check = shared.read_long(deadline, |store| Ok(store.machine().retains_values()));
            remaining.extend(check.await?.then(|| RESULTS_KEPT.to_owned()));
        }
        self.defragment_and_wait(deadline).await?;
        let erasure = timeout_at(deadline, shared.repair.state.request_erasure());
        let release_log = async {
            loop {
                sleep(ENTRY_INTERVAL).await;
                // The backup holds the entries of its newest segment, until it has a newer one.
                if self.archive_status().is_some() {
                    let _repeated = shared
                        .execute(principal, Command::ExpireLeases, deadline)
                        .await;
                }
            }
        };
        tokio::select! {
            biased;
            () = release_log => {}
            result = erasure => match result {
                Ok(Ok(places)) => remaining.extend(places),
                Ok(Err(_closed)) => return Err(NodeError::ShuttingDown),
                Err(_elapsed) => return Err(NodeError::Timeout),
            },
            reason = self.failed() => return Err(NodeError::Stopped(reason)),
        }
        Ok(remaining)
    }

    fn check_self_repair(&self) -> Result<(), NodeError> {
        self.shared.check_serving()?;
        if self.shared.repair.state.executor.get().is_none() {
            let reason = "self-repair has not been started on this node".to_owned();
            return Err(NodeError::refused(ErrorCode::Unsupported, reason));
        }
        Ok(())
    }

    /// Returns the progress of the running scrub and the result of the last one.
    pub fn scrub_status(&self) -> ScrubStatus {
        self.shared.repair.state.status()
    }

    /// Returns why this node is out of service until it has rejoined under a new ID, if it is.
    pub fn pending_replacement(&self) -> Option<&str> {
        self.shared.consensus.replica.fence.reason()
    }

    /// Returns how often this data directory has changed its ID, and the changes of the last day.
    pub fn replacements(&self) -> (u64, Vec<Replacement>) {
        let history = self.shared.files.history.lock();
        let recent = history.recent_replacements(self.shared.env.clock.since_epoch());
        (history.replacements_total, recent.cloned().collect())
    }
}
