//! Starts, configures and observes self-repair.

use hstore_core::error::ErrorCode;

use super::Node;
use super::tasks::start_repair;
use crate::damage::Replacement;
use crate::error::NodeError;
use crate::repair::{RepairConfig, ScrubStatus};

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
        self.shared.check_serving()?;
        if self.shared.repair.state.executor.get().is_none() {
            let reason = "self-repair has not been started on this node".to_owned();
            return Err(NodeError::refused(ErrorCode::Unsupported, reason));
        }
        self.shared.repair.state.request_scrub();
        Ok(())
    }

    /// Returns the progress of the running scrub and the result of the last one.
    pub fn scrub_status(&self) -> ScrubStatus {
        self.shared.repair.state.status()
    }

    /// Returns why this node is out of service until it has rejoined under a new ID, if it is.
    #[doc(hidden)]
    pub fn pending_replacement(&self) -> Option<&str> {
        self.shared.consensus.fence.reason()
    }

    /// Returns how often this data directory has changed its ID, and the changes of the last day.
    #[doc(hidden)]
    pub fn replacements(&self) -> (u64, Vec<Replacement>) {
        let history = self.shared.files.history.lock();
        let recent = history.recent_replacements(self.shared.env.clock.since_epoch());
        (history.replacements_total, recent.cloned().collect())
    }
}
