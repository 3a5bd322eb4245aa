//! Follows one call or watch: checks its limits, records its work and logs it if it is slow.
//!
//! Invariant: a call is recorded even if its client gives up, since the work may still be done.

use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_proto::hstore::v1::LoadSource;
use tokio::time::Instant;
use tonic::Code;

use super::limits::{LEASES_REFUSED, OverLimit};
use super::summary::Work;
use super::tracker::prefix_of;
use super::{Client, locked};

/// A request that takes this long is logged.
const SLOW: Duration = Duration::from_millis(300);

/// The number of sources of each kind in the log line.
const LOGGED_SOURCES: usize = 3;

/// Longer keys are cut.
const KEY_BYTES_MAX: usize = 128;

/// The longest delay of a watch whose user exceeds the request rate.
const WATCH_DELAY_MAX: Duration = Duration::from_secs(10);

/// Marks the further calls of one HTTP request. If they counted against the rate, a request that
/// needs many calls could never succeed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Continuation;

#[derive(Debug)]
pub(crate) struct Meter {
    client: Arc<Client>,
    pub(crate) principal: Principal,
    /// The method, unless the call has finished or may take any time.
    timed: Option<&'static str>,
    started_at: Instant,
    /// The key or the start of the range. Empty if there is none.
    pub(crate) key: Bytes,
    /// The work that the tracker does not have yet.
    work: Work,
    is_watching: bool,
}

impl Meter {
    pub(crate) fn new(
        client: &Arc<Client>,
        principal: Principal,
        timed: Option<&'static str>,
    ) -> Meter {
        Meter {
            client: Arc::clone(client),
            principal,
            timed,
            started_at: Instant::now(),
            key: Bytes::new(),
            work: Work {
                requests: 1,
                ..Work::default()
            },
            is_watching: false,
        }
    }

    /// Counts the call against the request rate.
    pub(crate) fn admit(&mut self) -> Result<(), OverLimit> {
        self.admit_within(Duration::ZERO).map(drop)
    }

    /// Counts a new watch against the request rate, and returns how long it must wait. etcd's
    /// clients resume all their watches at once after a failover, and never retry a refused one.
    pub(crate) fn pace(&mut self) -> Result<Duration, OverLimit> {
        self.admit_within(WATCH_DELAY_MAX)
    }

    fn admit_within(&mut self, delay_max: Duration) -> Result<Duration, OverLimit> {
        let limiter = &self.client.usage.limiter;
        let admitted = limiter.admit(&self.principal, self.started_at, delay_max);
        admitted.inspect_err(|_| self.work.refused += 1)
    }

    /// Counts as a watch until it is dropped.
    pub(crate) fn open_watch(&mut self) -> Result<(), OverLimit> {
        let opened = self.client.usage.limiter.open_watch(&self.principal);
        self.is_watching = opened.is_ok();
        opened.inspect_err(|_| self.work.refused += 1)
    }

    pub(crate) fn count_refused_lease(&mut self) {
        LEASES_REFUSED.add_one();
        self.work.refused += 1;
    }

    /// Sets the key without keeping the buffer of the request.
    pub(crate) fn copy_key(&mut self, key: &[u8]) {
        self.key = Bytes::copy_from_slice(cut(key));
    }

    pub(crate) fn add_bytes(&mut self, bytes: usize) {
        self.work.bytes += bytes as u64;
    }

    pub(crate) fn add_keys(&mut self, keys: u64) {
        // An imported history can skip any number of revisions, which must not overflow the cost.
        self.work.keys += keys.min(u32::MAX.into());
    }

    /// Records the work so far, including `bytes` that were sent.
    pub(crate) fn sent(&mut self, bytes: usize) {
        self.add_bytes(bytes);
        self.record(Instant::now());
    }

    /// Records the work so far, and logs the call if it was slow.
    pub(crate) fn finish(&mut self, code: Code) {
        let now = Instant::now();
        self.record(now);
        if let Some(method) = self.timed.take()
            && now - self.started_at >= SLOW
        {
            self.log(method, code, now);
        }
    }

    fn user(&self) -> Option<&str> {
        match &self.principal {
            Principal::User(user) => Some(&user.name),
            Principal::Node | Principal::Anonymous => None,
        }
    }

    fn record(&mut self, now: Instant) {
        let work = take(&mut self.work);
        let names = [
            self.user().map(str::as_bytes),
            Some(self.client.next_name().as_bytes()),
            (!self.key.is_empty()).then(|| prefix_of(&self.key)),
        ];
        locked(&self.client.usage.tracker).add(now, names, &work);
    }

    #[cold]
    fn log(&self, method: &str, code: Code, now: Instant) {
        let Some(suppressed) = locked(&self.client.usage.tracker).admit_log(now) else {
            return;
        };
        let report = self.client.report();
        let heaviest = |sources: &[LoadSource]| {
            let shares = sources.iter().take(LOGGED_SOURCES).map(|source| {
                let percent = 100.0 * source.cost / report.cost;
                format!("{} {percent:.0}%", quoted(&source.name))
            });
            format!("[{}]", shares.collect::<Vec<_>>().join(", "))
        };
        // Operators name this target in their log filters.
        tracing::warn!(
            target: "hstore_api::usage::meter",
            %method,
            took_ms = (now - self.started_at).as_millis() as u64,
            ?code,
            user = %quoted(self.user().unwrap_or_default().as_bytes()),
            client = %self.client.address,
            key = %quoted(&self.key),
            top_users = %heaviest(&report.users),
            top_clients = %heaviest(&report.clients),
            top_prefixes = %heaviest(&report.prefixes),
            suppressed,
            "slow request"
        );
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.timed.is_some() || self.work.requests > 0 {
            self.finish(Code::Cancelled);
        }
        if self.is_watching
            && let Some(user) = self.user()
        {
            self.client.usage.limiter.close_watch(user);
        }
    }
}

/// The meter of a call that tonic serves, in the extensions of its request and its response.
#[derive(Clone, Debug)]
pub(crate) struct SharedMeter(Arc<Mutex<Meter>>);

impl SharedMeter {
    pub(crate) fn new(meter: Meter) -> SharedMeter {
        SharedMeter(Arc::new(Mutex::new(meter)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Meter> {
        locked(&self.0)
    }
}

fn cut(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX)]
}

/// Escapes a name, so that it can end neither its field nor its line.
fn quoted(name: &[u8]) -> String {
    format!("'{}'", cut(name).escape_ascii())
}
