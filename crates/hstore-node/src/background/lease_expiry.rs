//! Lease expiry: the leader proposes it, and the state machine decides which leases are due.
//!
//! Invariants:
//! - A proposal only expires leases that are due by the timestamp of its own log entry, so one that
//!   is late, repeated or from a former leader is harmless.
//! - While leases exist, the log is timestamped every few seconds, so that remaining TTLs roughly
//!   survive a restart of the whole cluster.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::command::Command;
use hstore_core::id::LeaseTime;
use hstore_core::outcome::{LeaseReply, Reply};
use tokio::time::{Instant, sleep};

use super::renewal_log::RenewalLog;
use crate::lease::Renewer;
use crate::propose::InternalProposer;
use crate::raft::{Consensus, LeaseClock, STAMP_INTERVAL};

/// How often a non-leader checks whether it has become leader.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct LeaseExpiry {
    pub(crate) consensus: Consensus,
    pub(crate) proposer: InternalProposer,
    pub(crate) renewer: Arc<Renewer>,
}

impl LeaseExpiry {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let clock = self.consensus.apply.lease_clock().clone();
        let mut next_expiry = clock.next_expiry();
        let mut changes = self.consensus.replica.changes();
        let mut renewal_log = RenewalLog::new(self.consensus.clone(), self.renewer.clone());
        loop {
            let expiry = *next_expiry.borrow_and_update();
            let wait = match expiry {
                Some(expiry) if self.consensus.election.leads_quorum() => {
                    time_until_due(&clock, expiry, self.consensus.store().lease_clock().0)
                        .min(renewal_log.time_until_due())
                }
                // Another node is responsible, but leadership can change at any time.
                Some(_) => self.consensus.timing().next_tick(POLL_INTERVAL) - Instant::now(),
                None => Duration::MAX,
            };
            tokio::select! {
                biased;
                changed = next_expiry.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    continue;
                }
                () = changes.next() => continue,
                () = self.renewer.backlog_grew() => continue,
                () = sleep(wait) => {}
            }
            if !self.consensus.election.leads_quorum() {
                continue;
            }
            // This comes first, because an open lease cannot expire.
            match renewal_log.write().await {
                Ok(true) if next_expiry.borrow().is_none_or(|due| due > clock.now()) => continue,
                Ok(_appended) => {}
                Err(error) => {
                    tracing::debug!("failed to log lease renewals: {error}");
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            match self.proposer.propose(Command::ExpireLeases).await {
                Ok(outcome) => {
                    if let Ok(Reply::Lease(LeaseReply::Expired { count, .. })) = outcome.result
                        && count > 0
                    {
                        tracing::debug!(count, "expired leases");
                    }
                }
                Err(error) => {
                    tracing::debug!("failed to expire leases: {error}");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Returns the time until the next lease expires or the log needs a new timestamp.
fn time_until_due(clock: &LeaseClock, expiry: LeaseTime, stamped: LeaseTime) -> Duration {
    let now = clock.now();
    let until_expiry = Duration::from_millis(expiry.0.saturating_sub(now.0));
    let since_stamp = Duration::from_millis(now.0.saturating_sub(stamped.0));
    until_expiry.min(STAMP_INTERVAL.saturating_sub(since_stamp))
}
