//! Batches the renewals of local clients. Renewals that arrive during a round join the next one,
//! which starts when [`Overlap`] allows it.
//!
//! Invariant: a renewal gets one attempt. Dropping its sender makes the caller use the log, which
//! handles retries and produces every refusal.

use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hstore_core::auth::Principal;
use hstore_core::id::Revision;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::leader::Renewer;
use super::wire::{AuthVersion, RenewRequest};
use crate::peer::Overlap;
use crate::sync::expired;

/// The maximum number of renewals in a round. The rest join the next round.
const ROUND_RENEWALS_MAX: usize = 4096;

struct Renewal {
    principal: Principal,
    lease: i64,
    /// Receives the current revision and the lease's TTL.
    tx: oneshot::Sender<(Revision, i64)>,
}

/// Submits renewals to [`RenewalRounds`].
pub(crate) struct RenewalQueue {
    tx: mpsc::Sender<Renewal>,
}

/// The task that batches renewals.
pub(crate) struct RenewalRounds {
    renewer: Arc<Renewer>,
    rx: mpsc::Receiver<Renewal>,
}

/// Creates the queue and the task that serves it. Renewals beyond `queued_max` are declined.
pub(crate) fn pipeline(queued_max: usize, renewer: Arc<Renewer>) -> (RenewalQueue, RenewalRounds) {
    let (tx, rx) = mpsc::channel(queued_max);
    (RenewalQueue { tx }, RenewalRounds { renewer, rx })
}

impl RenewalQueue {
    /// Renews a lease without waiting for the log, and returns the current revision and the TTL.
    /// Returns `None` if the renewal was declined or timed out.
    pub(crate) async fn renew(
        &self,
        principal: Principal,
        lease: i64,
        deadline: Instant,
    ) -> Option<(Revision, i64)> {
        let (tx, rx) = oneshot::channel();
        let renewal = Renewal {
            principal,
            lease,
            tx,
        };
        self.tx.try_send(renewal).ok()?;
        timeout_at(deadline, rx).await.ok()?.ok()
    }
}

impl RenewalRounds {
    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let mut overlap = Overlap::new(1);
        let mut in_flight = FuturesUnordered::new();
        let mut batch = Vec::new();
        loop {
            let can_start = overlap.can_start(in_flight.len());
            let start_at = overlap.next_at(in_flight.len());
            tokio::select! {
                // Results first: they allow the next round.
                biased;
                Some(started_at) = in_flight.next(), if !in_flight.is_empty() => {
                    if let Some(started_at) = started_at {
                        overlap.on_success(started_at);
                    }
                }
                () = expired(start_at), if !can_start => {}
                count = self.rx.recv_many(&mut batch, ROUND_RENEWALS_MAX), if can_start => {
                    if count == 0 {
                        // The node holds the sender, so the channel closes only at shutdown.
                        std::future::pending::<()>().await;
                    }
                    if count > 1 {
                        // Tokio runs this task right after the connection that woke it. Let the
                        // other connections add their renewals.
                        tokio::task::yield_now().await;
                        let late = self.rx.recv_many(&mut batch, ROUND_RENEWALS_MAX - count);
                        let _count = late.now_or_never();
                    }
                    overlap.on_start(self.renewer.consensus.replica.round_trip());
                    in_flight.push(round(&self.renewer, std::mem::take(&mut batch)));
                }
            }
        }
    }
}

/// Runs one round. Returns its start time if the leader responded.
async fn round(renewer: &Renewer, mut batch: Vec<Renewal>) -> Option<Instant> {
    let consensus = &renewer.consensus;
    let started_at = Instant::now();
    let now = consensus.apply.lease_clock().now();
    // The local state predicts which leases the leader would decline, and saves them a round trip.
    // Below cluster version 2, that is all of them.
    let store = consensus.store();
    let auth = store.try_with_machine(|machine| {
        batch.retain(|renewal| machine.lease_in_window(renewal.lease, now).is_some());
        Arc::clone(machine.auth())
    })?;
    batch.retain(|renewal| {
        store
            .check_renewal(&auth, &renewal.principal, renewal.lease)
            .is_ok()
    });
    if batch.is_empty() {
        return None;
    }
    let leases = batch.iter().map(|renewal| renewal.lease).collect();
    let request = RenewRequest {
        term: 0,
        auth: AuthVersion::of(&auth),
        leases,
        witnesses: Vec::new(),
    };
    let response = renewer.renew(request).await?;
    for (renewal, ttl) in batch.into_iter().zip(response.ttls) {
        if ttl > 0 {
            let _gone = renewal.tx.send((Revision(response.revision), ttl));
        }
    }
    Some(started_at)
}
