//! Background activities, and the request latency measured while they run.
//!
//! Invariant: a failed activity is an error and produces no result.

use std::io::Write;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hdrhistogram::Histogram;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{
    CompactionRequest, RangeRequest, SnapshotRequest, WatchCreateRequest, WatchRequest,
};
use tokio::time::interval;
use tonic::transport::Channel;

use super::Phase;
use crate::generator::{Load, Servers, histogram};

/// Maximum number of revisions that the watcher catches up on.
const WATCH_LAG_MAX: i64 = 500_000;

/// Larger than any expected response.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub(super) struct ActivityResult {
    pub(super) phase: Phase,
    pub(super) duration: Duration,
    /// Request latencies during the activity, in microseconds.
    pub(super) latency: Histogram<u64>,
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

pub(crate) async fn kv_client(address: &str) -> Result<KvClient<Channel>> {
    Ok(KvClient::connect(format!("http://{address}")).await?)
}

/// Returns the current revision.
pub(crate) async fn revision(address: &str) -> Result<i64> {
    let request = RangeRequest {
        key: Bytes::from_static(b"0"),
        ..RangeRequest::default()
    };
    let response = kv_client(address).await?.range(request).await?.into_inner();
    Ok(response.header.context("missing response header")?.revision)
}

/// Watches from an old revision and returns the time it takes to catch up.
pub(super) async fn catch_up_watch(address: &str) -> Result<Duration> {
    let newest = revision(address).await?;
    let start = Instant::now();
    let create = WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision: (newest - WATCH_LAG_MAX).max(1),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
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

/// Streams a backup to `sink`.
pub(crate) async fn backup(address: &str, mut sink: impl Write) -> Result<Duration> {
    let start = Instant::now();
    let client = MaintenanceClient::connect(format!("http://{address}")).await?;
    let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
    let mut chunks = client.snapshot(SnapshotRequest {}).await?.into_inner();
    let mut bytes = 0;
    while let Some(chunk) = chunks.message().await? {
        bytes += chunk.blob.len();
        sink.write_all(&chunk.blob)?;
    }
    if bytes == 0 {
        bail!("the backup is empty");
    }
    Ok(start.elapsed())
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
