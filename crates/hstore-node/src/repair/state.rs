//! The configuration and the state of self-repair.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::damage::{Cause, Damage, REPLACEMENTS_PER_DAY};
use crate::env::{Executor, ExecutorClosed};
use crate::sync::Mutex;

/// The maximum number of hashes computed for peers at the same time. Further requests are rejected.
const PEER_HASHES_MAX: usize = 16;

/// The settings of self-repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RepairConfig {
    /// The pause between scrubs, or `None` to scrub only on request.
    pub scrub_interval: Option<Duration>,
    /// The limit on the read rate of scrubs, including the hashes computed for peers.
    pub scrub_bytes_per_second: u64,
    /// How long a voter must be dead before a learner replaces it, or `None` for never.
    pub replace_voter_after: Option<Duration>,
    /// How often the node may rejoin under a new ID within a day.
    pub replacements_per_day: u32,
}

impl Default for RepairConfig {
    fn default() -> RepairConfig {
        RepairConfig {
            scrub_interval: Some(Duration::from_hours(6)),
            scrub_bytes_per_second: 32 << 20,
            replace_voter_after: None,
            replacements_per_day: REPLACEMENTS_PER_DAY,
        }
    }
}

/// The progress of the running scrub and the result of the last one. It survives restarts.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ScrubStatus {
    /// Whether a scrub or a repair is requested or in progress.
    #[prost(bool, tag = "1")]
    pub is_running: bool,
    /// The bytes that the running or last scrub has read.
    #[prost(uint64, tag = "2")]
    pub verified_bytes: u64,
    /// The estimated number of bytes that it reads in total.
    #[prost(uint64, tag = "3")]
    pub total_bytes: u64,
    /// When the last scrub finished, in milliseconds since the Unix epoch, or 0 if none has.
    #[prost(uint64, tag = "4")]
    pub finished_ms: u64,
    /// The damage that the last scrub found.
    #[prost(message, repeated, tag = "5")]
    pub damage: Vec<Damage>,
    /// The checks that the last scrub could not complete, with the reasons.
    #[prost(string, repeated, tag = "6")]
    pub skipped: Vec<String>,
    /// The number of findings repaired in this data directory.
    #[prost(uint64, tag = "7")]
    pub repairs: u64,
}

/// The state behind the lock of [`RepairState`].
#[derive(Default)]
pub(crate) struct RepairProgress {
    /// `None` until the host program has set it.
    config: Option<RepairConfig>,
    /// The reason for which this node should give up its data.
    pub(crate) requested_replacement: Option<Cause>,
    pub(crate) status: ScrubStatus,
    /// Whether a scrub has been requested since the last one began.
    pub(crate) is_requested: bool,
    /// The callers that wait for the next erasure.
    pub(crate) erasures: Vec<oneshot::Sender<Vec<String>>>,
    /// When the rate limit allows the next read.
    next_read: Option<Instant>,
}

pub(crate) struct RepairState {
    pub(crate) progress: Mutex<RepairProgress>,
    /// Wakes the scrub task for a request.
    pub(crate) wake: Notify,
    /// Set when self-repair starts.
    pub(crate) executor: OnceLock<Executor>,
    pub(crate) peer_hashes: Semaphore,
}

impl Default for RepairState {
    fn default() -> RepairState {
        RepairState {
            progress: Mutex::default(),
            wake: Notify::new(),
            executor: OnceLock::new(),
            peer_hashes: Semaphore::new(PEER_HASHES_MAX),
        }
    }
}

impl RepairState {
    pub(crate) fn config(&self) -> RepairConfig {
        self.progress.lock().config.unwrap_or_default()
    }

    pub(crate) fn configure(&self, config: RepairConfig) {
        self.progress.lock().config = Some(config);
    }

    pub(crate) fn status(&self) -> ScrubStatus {
        self.progress.lock().status.clone()
    }

    pub(crate) fn request_scrub(&self) {
        let mut progress = self.progress.lock();
        progress.is_requested = true;
        progress.status.is_running = true;
        self.wake.notify_one();
    }

    /// Requests an erasure, whose result lists what it could not cover.
    pub(crate) fn request_erasure(&self) -> oneshot::Receiver<Vec<String>> {
        let (sender, result) = oneshot::channel();
        let mut progress = self.progress.lock();
        progress.erasures.retain(|caller| !caller.is_closed());
        progress.erasures.push(sender);
        self.wake.notify_one();
        result
    }

    /// Runs a blocking job. Fails if self-repair has not been started.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ExecutorClosed> {
        self.executor.get().ok_or(ExecutorClosed)?.run(job).await
    }

    /// Adds `bytes` to the progress of this node's own scrub.
    pub(crate) fn count_verified(&self, bytes: u64) {
        let status = &mut self.progress.lock().status;
        status.verified_bytes += bytes;
        status.total_bytes = status.total_bytes.max(status.verified_bytes);
    }

    /// Waits for as long as reading `bytes` takes at the configured rate, which all callers share.
    pub(crate) async fn throttle(&self, bytes: u64) {
        let until = {
            let mut progress = self.progress.lock();
            let rate = progress
                .config
                .unwrap_or_default()
                .scrub_bytes_per_second
                .max(1);
            let now = Instant::now();
            let start = progress.next_read.map_or(now, |next| next.max(now));
            let pause = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
            *progress.next_read.insert(start + pause)
        };
        sleep_until(until).await;
    }
}
