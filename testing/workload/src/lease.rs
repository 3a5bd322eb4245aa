//! Lease workload: grants a lease, attaches a key, renews it a few times, and then revokes it or
//! lets it expire. Under any fault, a lease must last at least its TTL.
//!
//! The TTL is measured from before the request is sent, so network delay cannot explain an early
//! expiry. The deadline is also recorded in the history, where the checker detects keys deleted too
//! early, for example by the expiry of a key's previous lease.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use hstore_check::history::{Call, Moment};
use hstore_core::error::ErrorCode;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use crate::kv::{KvClient, put};
use crate::worker::Worker;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A lease's ID and TTL.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    /// The lease ID.
    pub id: i64,
    /// The TTL, in whole seconds.
    pub ttl: Duration,
}

impl Lease {
    pub(crate) fn random(rng: &mut StdRng, ttl_seconds: std::ops::Range<u64>) -> Lease {
        Lease {
            id: rng.random_range(1..=i64::MAX),
            ttl: Duration::from_secs(rng.random_range(ttl_seconds)),
        }
    }
}

/// Sends lease requests. Each method returns `None` if it got no conclusive response.
pub trait LeaseClient {
    /// How much earlier than its TTL a lease may expire because nodes round the time.
    const CLOCK_RESOLUTION: Duration;

    /// Grants a lease and returns it. Its ID and TTL may differ from the suggested ones.
    async fn grant(&self, rng: &mut StdRng, suggested: Lease) -> Option<Lease>;

    /// Renews a lease and returns whether it existed.
    async fn renew(&self, rng: &mut StdRng, lease: i64) -> Option<bool>;

    /// Revokes a lease and returns whether it existed.
    async fn revoke(&self, rng: &mut StdRng, lease: i64) -> Option<bool>;

    /// Looks up a lease, optionally with its keys, and returns whether it exists.
    async fn exists(&self, rng: &mut StdRng, lease: i64, with_keys: bool) -> Option<bool>;
}

/// Attaches `key` to one lease after another until the worker is stopped.
pub async fn run(mut worker: Worker, leases: impl LeaseClient, mut kv: impl KvClient, key: Bytes) {
    while !worker.is_stopped() {
        round(&mut worker, &leases, &mut kv, key.clone()).await;
        worker.pause(50..1500).await;
    }
}

async fn round<L: LeaseClient>(
    worker: &mut Worker,
    leases: &L,
    kv: &mut impl KvClient,
    key: Bytes,
) {
    let recorder = worker.recorder.clone();
    let suggested = Lease::random(&mut worker.rng, 2..9);
    let sent_at = recorder.now();
    let Some(Lease { id, ttl }) = leases.grant(&mut worker.rng, suggested).await else {
        return;
    };
    let guaranteed = guaranteed_ttl::<L>(ttl);
    let mut expiry = recorder.extend_lease(id, sent_at, guaranteed);
    let on_missing = |expiry: Moment, request: &str| {
        let early = Duration::from_nanos(expiry.0.saturating_sub(recorder.now().0));
        if !early.is_zero() {
            recorder.report(format!(
                "lease_ttl: lease {id} expired {early:?} early (seen by a {request})"
            ));
        }
    };
    let mut attach = put(key, recorder.unique_value());
    attach.lease = id;
    if kv.execute(worker, Call::Put(attach)).await == Err(ErrorCode::LeaseNotFound) {
        on_missing(expiry, "put");
    }
    for _ in 0..worker.rng.random_range(0..8) {
        sleep(worker.rng.random_range(Duration::ZERO..ttl * 2 / 3)).await;
        let sent_at = recorder.now();
        match leases.renew(&mut worker.rng, id).await {
            Some(true) => expiry = recorder.extend_lease(id, sent_at, guaranteed),
            Some(false) => return on_missing(expiry, "renewal"),
            None => {}
        }
        if worker.is_stopped() {
            return;
        }
    }
    let rng = &mut worker.rng;
    match rng.random_range(0..3) {
        0 => {
            recorder.revoke_lease(id);
            match leases.revoke(rng, id).await {
                Some(true) if leases.exists(rng, id, true).await == Some(true) => {
                    recorder.report(format!("lease_expiry: revoked lease {id} still exists"));
                }
                Some(false) => on_missing(expiry, "revocation"),
                _ => {}
            }
        }
        1 if leases.exists(rng, id, false).await == Some(false) => on_missing(expiry, "lookup"),
        _ => {}
    }
}

/// Returns the minimum time for which a lease with this TTL must last.
pub(crate) fn guaranteed_ttl<L: LeaseClient>(ttl: Duration) -> Duration {
    ttl.saturating_sub(L::CLOCK_RESOLUTION)
}

/// Polls `remaining`, which describes all leases and leased keys, until there are none. Renewals
/// must have stopped.
pub async fn wait_for_expiry<F>(timeout: Duration, remaining: impl Fn() -> F) -> Result<()>
where
    F: Future<Output = Result<Vec<String>>>,
{
    let deadline = Instant::now() + timeout;
    loop {
        match remaining().await {
            Ok(left) if left.is_empty() => return Ok(()),
            _ if Instant::now() <= deadline => sleep(POLL_INTERVAL).await,
            Ok(left) => bail!("lease_expiry: still present after {timeout:?}: {left:?}"),
            Err(error) => bail!("lease_expiry: cannot list leases within {timeout:?}: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Response, SharedRecorder};

    /// A cluster that loses each lease as soon as it has granted it.
    struct LosesLeases;

    impl LeaseClient for LosesLeases {
        const CLOCK_RESOLUTION: Duration = Duration::from_millis(1);

        async fn grant(&self, _: &mut StdRng, _: Lease) -> Option<Lease> {
            let ttl = Duration::from_millis(3);
            Some(Lease { id: 7, ttl })
        }

        async fn renew(&self, _: &mut StdRng, _: i64) -> Option<bool> {
            Some(false)
        }

        async fn revoke(&self, _: &mut StdRng, _: i64) -> Option<bool> {
            Some(false)
        }

        async fn exists(&self, _: &mut StdRng, _: i64, _: bool) -> Option<bool> {
            Some(false)
        }
    }

    impl KvClient for LosesLeases {
        async fn execute(&mut self, _: &mut Worker, _: Call) -> Response {
            Err(ErrorCode::LeaseNotFound)
        }
    }

    #[tokio::test]
    async fn every_request_detects_expiry_before_ttl_minus_clock_resolution() {
        let mut violations = String::new();
        for seed in 0..150 {
            let recorder = SharedRecorder::new(|| Duration::from_millis(100));
            let mut worker = Worker::new(&recorder, seed, tokio::sync::watch::channel(false).1);
            round(&mut worker, &LosesLeases, &mut LosesLeases, "k".into()).await;
            assert_eq!(recorder.history().leases[&7].until, Moment(102_000_000));
            violations.extend(recorder.violations());
        }
        for request in ["put", "renewal", "revocation", "lookup"] {
            assert!(violations.contains(&format!("2ms early (seen by a {request})")));
        }
    }
}
