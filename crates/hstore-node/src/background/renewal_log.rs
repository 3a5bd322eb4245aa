//! Takes over the leases on a new leader, and logs the renewals that the leader has acknowledged.
//! `lease_expiry` drives it.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal};
use hstore_core::renewals::LeaderId;
use hstore_core::version::ClusterVersion;
use tokio::time::{Instant, timeout};

use crate::error::NodeError;
use crate::lease::{Backlog, Renewer};
use crate::raft::{Consensus, STAMP_INTERVAL};

/// How long a renewal stays unlogged. A lease's window ends at least a second before the lease, so
/// a command this recent has closed every lease that is due.
const LOG_INTERVAL: Duration = Duration::from_millis(500);

/// The progress of this node's takeover and `LogRenewals` commands.
pub(super) struct RenewalLog {
    consensus: Consensus,
    renewer: Arc<Renewer>,
    taken_over: Option<LeaderId>,
    /// When the latest applied command was built.
    logged_at: Instant,
}

impl RenewalLog {
    pub(super) fn new(consensus: Consensus, renewer: Arc<Renewer>) -> RenewalLog {
        RenewalLog {
            consensus,
            renewer,
            taken_over: None,
            logged_at: Instant::now(),
        }
    }

    /// Returns the time until the leader needs [`RenewalLog::write`]. Even without renewals, regular
    /// commands close abandoned leases, so that a takeover does not extend them.
    pub(super) fn time_until_due(&self) -> Duration {
        if self.consensus.store().cluster_version() < ClusterVersion::MINIMUM {
            return Duration::MAX;
        }
        if self.taken_over.is_none() || self.taken_over != self.renewer.leadership() {
            return Duration::ZERO;
        }
        let interval = match self.renewer.backlog() {
            Backlog::Empty => STAMP_INTERVAL,
            Backlog::Partial => LOG_INTERVAL,
            Backlog::Full => Duration::ZERO,
        };
        interval.saturating_sub(self.logged_at.elapsed())
    }

    /// Takes over the leases, or logs the renewals unless that was just done. Returns whether it
    /// appended an entry.
    pub(super) async fn write(&mut self) -> Result<bool, NodeError> {
        if self.consensus.store().cluster_version() < ClusterVersion::MINIMUM {
            return Ok(false);
        }
        let consensus = &self.consensus;
        let renewer = &self.renewer;
        let _elapsed = timeout(LOG_INTERVAL, consensus.replica.own_term_applied()).await;
        let leader = renewer.leadership().ok_or(NodeError::NoQuorum)?;
        let started_at = Instant::now();
        if self.taken_over != Some(leader) {
            renewer.begin_term(leader);
            self.append(Command::TakeOverLeases(leader)).await?;
            self.taken_over = Some(leader);
        } else if renewer.backlog() == Backlog::Full || self.logged_at.elapsed() >= LOG_INTERVAL {
            self.append(Command::LogRenewals(renewer.command())).await?;
            renewer.on_logged();
        } else {
            return Ok(false);
        }
        self.logged_at = started_at;
        Ok(true)
    }

    /// Appends a command and waits until it is applied. It bypasses the proposal queue, which could
    /// forward it to a later leader, whose clock does not match the times in it.
    ///
    /// It waits for as long as this node leads: with a timeout, slow commits would stop all expiry.
    async fn append(&self, command: Command) -> Result<(), NodeError> {
        let bytes = Proposal::new(Principal::Node, command).encode();
        let node = self.consensus.node();
        let appending = self.consensus.replication.propose(vec![&bytes], None);
        match self.renewer.while_leader(node, appending).await {
            Some(Ok(_outcomes)) => Ok(()),
            Some(Err(_)) | None => Err(NodeError::OutcomeUnknown),
        }
    }
}
