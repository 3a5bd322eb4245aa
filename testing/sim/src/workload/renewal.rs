//! Clients that renew leases often enough for the leader to respond from memory (ADR 0008).
//!
//! A lost renewal shows only if it was the last one, and only shortly before the lease is due. Each
//! client therefore abandons its lease and looks it up at that time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hstore_core::id::LogIndex;
use hstore_workload::Worker;
use hstore_workload::lease::{Lease, LeaseClient as _};
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::Clients;
use super::lease::Proposer;

/// How long before its earliest expiry a lease is looked up. It covers a healthy round trip.
const LOOKUP_MARGIN: Duration = Duration::from_millis(30);

/// The minimum number of checked unlogged renewals for a valid run.
const CHECKED_MIN: u64 = 10;

/// The number of leases that were found alive a full TTL after an unlogged renewal.
#[derive(Default)]
pub(super) struct CheckedRenewals(AtomicU64);

impl Clients {
    /// Runs a client that renews and abandons leases until `stop` is set.
    pub(crate) async fn run_renewals(self, stop: watch::Receiver<bool>) {
        let mut worker = self.worker(stop);
        let leases = Proposer::running_host(self.clone());
        while !worker.is_stopped() {
            worker.pause(50..1500).await;
            self.renew_and_abandon(&mut worker, &leases).await;
        }
    }

    async fn renew_and_abandon(&self, worker: &mut Worker, leases: &Proposer) {
        let rng = &mut worker.rng;
        let id = rng.random_range(1..=i64::MAX);
        let ttl = Duration::from_secs(rng.random_range(3..7));
        let mut expiry = Instant::now() + ttl;
        let mut is_unlogged = false;
        if leases.grant(rng, Lease { id, ttl }).await.is_none() {
            return;
        }
        for _ in 0..rng.random_range(2..5) {
            sleep(rng.random_range(ttl / 10..ttl * 2 / 5)).await;
            let sent_at = Instant::now();
            let last = self.last_index();
            match leases.renew(rng, id).await {
                Some(true) => (expiry, is_unlogged) = (sent_at + ttl, self.last_index() == last),
                Some(false) => return self.on_missing(id, expiry),
                None => {}
            }
        }
        sleep_until(expiry - LOOKUP_MARGIN).await;
        match leases.exists(rng, id, false).await {
            Some(false) => self.on_missing(id, expiry),
            Some(true) if is_unlogged => _ = self.shared.renewals.0.fetch_add(1, Ordering::Relaxed),
            Some(true) | None => {}
        }
    }

    /// Returns the highest index in the log of any running node.
    fn last_index(&self) -> Option<LogIndex> {
        let nodes = self.shared.world.running();
        nodes.iter().filter_map(|node| node.status().last).max()
    }

    fn on_missing(&self, lease: i64, expiry: Instant) {
        let early = expiry.saturating_duration_since(Instant::now());
        if !early.is_zero() {
            let violation = format!("lease_ttl: lease {lease} is gone {early:?} before it is due");
            self.recorder().report(violation);
        }
    }

    /// Describes the shortfall if too few unlogged renewals were checked for a valid run.
    pub(crate) fn missing_renewals(&self) -> Option<String> {
        let count = self.shared.renewals.0.load(Ordering::Relaxed);
        (count < CHECKED_MIN)
            .then(|| format!("{count} unlogged renewals were checked, {CHECKED_MIN} are needed"))
    }
}
