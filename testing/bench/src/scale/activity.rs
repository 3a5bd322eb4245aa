//! Background activities, and the request latency measured while they run.
//!
//! Invariant: a failed activity is an error and produces no result.

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use futures::{StreamExt as _, stream};
use hdrhistogram::Histogram;
use hstore_proto::etcdserverpb::CompactionRequest;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use tokio::time::interval;

use super::Phase;
use crate::etcd::{self, RESPONSE_BYTES_MAX, kv_client, revision};
use crate::generator::{Load, Servers};
use crate::statistics::{histogram, millis};

/// Maximum number of revisions that the watcher catches up on.
const WATCH_LAG_MAX: i64 = 500_000;

/// The labels of the cells of [`quantiles`].
pub(super) const QUANTILES: &str = "p50 | p99 | p99.9 | max";

pub(super) struct ActivityResult {
    pub(super) phase: Phase,
    pub(super) duration: Duration,
    /// Request latencies during the activity, in microseconds.
    pub(super) latency: Histogram<u64>,
}

/// Formats the duration and the quantiles as table cells.
impl fmt::Display for ActivityResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.duration.as_secs_f64();
        write!(f, "{seconds:.1} | {}", quantiles(&self.latency))
    }
}

/// Formats latencies as table cells in milliseconds.
pub(super) fn quantiles(latency: &Histogram<u64>) -> String {
    let cells = [0.5, 0.99, 0.999, 1.0].map(|it| format!("{:.2}", millis(latency, it)));
    cells.join(" | ")
}

/// Repeats `load` until `activity` completes. Each repetition starts on schedule, even if requests
/// of the previous one are outstanding, so that a stall delays as many requests as it should.
pub(super) async fn measure_during(
    servers: &Servers,
    load: Load,
    phase: Phase,
    activity: impl Future<Output = Result<Duration>>,
) -> Result<ActivityResult> {
    let is_done = AtomicBool::new(false);
    let background = async {
        let duration = activity.await;
        is_done.store(true, Ordering::Relaxed);
        duration
    };
    let foreground = async {
        let mut latency = histogram();
        let schedule = stream::unfold(interval(load.duration), |mut starts| async {
            starts.tick().await;
            (!is_done.load(Ordering::Relaxed)).then_some(((), starts))
        });
        let loads = schedule.map(|()| servers.drive(load));
        let mut results = pin!(loads.buffer_unordered(usize::MAX));
        while let Some(result) = results.next().await {
            latency.add(result?.latency)?;
        }
        Ok::<_, anyhow::Error>(latency)
    };
    let (duration, latency) = tokio::join!(background, foreground);
    let duration = duration.with_context(|| phase.to_string())?;
    let latency = latency.with_context(|| phase.to_string())?;
    println!("  {phase}: {:.1} s", duration.as_secs_f64());
    Ok(ActivityResult {
        phase,
        duration,
        latency,
    })
}

/// Watches from an old revision and returns the time it takes to catch up.
pub(super) async fn catch_up_watch(address: &str) -> Result<Duration> {
    let newest = revision(address).await?;
    let start = Instant::now();
    let all_keys = ("\0".into(), "\0".into());
    let request = etcd::create_watch(etcd::watch(all_keys, (newest - WATCH_LAG_MAX).max(1)));
    // The request stream must stay open while responses are read.
    let requests = stream::iter([request]).chain(stream::pending());
    let client = WatchClient::connect(format!("http://{address}")).await?;
    let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
    let mut responses = client.watch(requests).await?.into_inner();
    while let Some(response) = responses.message().await? {
        if response.canceled {
            bail!("the watch was canceled: {}", response.cancel_reason);
        }
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        if last.is_some_and(|pair| pair.mod_revision >= newest) {
            return Ok(start.elapsed());
        }
    }
    bail!("the watch ended")
}

/// Compacts all history and waits until the space is reclaimed.
pub(super) async fn compact(address: &str) -> Result<Duration> {
    let revision = revision(address).await?;
    let start = Instant::now();
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    let mut request = tonic::Request::new(request);
    request.set_timeout(Duration::from_mins(15));
    kv_client(address).await?.compact(request).await?;
    Ok(start.elapsed())
}
