//! Watch load: counts the events delivered to many watchers while clients write.
//!
//! Invariant: the phase fails unless exactly the expected number of events is delivered.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::generator::{Load, LoadResult, Pace, REQUEST_TIMEOUT, Servers};
use super::grpc::{Connection, Event};
use super::operation::{Dataset, Operation, key};

pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// How the watches of a connection are spread over streams.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Streams {
    Shared,
    /// Each watch has its own, and covers all keys. Few writers give events few chances to share a response.
    PerWatch,
}

/// With at least this many watchers, each watches one key. With fewer, each watches all keys.
const PER_KEY_THRESHOLD: u64 = 1000;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A watch starts at its node's revision, so followers need time to apply the previous phase.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// Writes for `duration` with `watchers` watches open. Each delivered event counts as an operation.
pub(super) async fn drive(
    servers: &Servers,
    watchers: u64,
    streams: Streams,
    dataset: Dataset,
    duration: Duration,
) -> Result<LoadResult> {
    sleep(SETTLE_TIME).await;
    let per_key = streams == Streams::Shared && watchers >= PER_KEY_THRESHOLD;
    let endpoints: Vec<_> = servers.endpoints().collect();
    let request = |number| request(number, per_key, 0);
    let mut open = Watchers::open(servers, &endpoints, watchers, streams, request).await?;
    let start = Instant::now();
    let load = Load {
        operation: Operation::Put,
        pace: Pace::Closed(if streams == Streams::Shared { 16 } else { 4 }),
        dataset: Dataset {
            // In per-key mode, every written key has exactly one watcher.
            keys: if per_key { watchers } else { dataset.keys },
            ..dataset
        },
        duration,
    };
    let written = servers.drive(load).await?;
    let expected = written.operations * if per_key { 1 } else { watchers };
    open.wait_for(expected).await?;
    Ok(LoadResult {
        seconds: start.elapsed().as_secs_f64(),
        operations: expected,
        latency: written.latency,
    })
}

/// Open watches, whose events are counted until they are dropped.
pub(super) struct Watchers {
    tasks: JoinSet<Result<()>>,
    delivered: Arc<AtomicU64>,
}

impl Watchers {
    /// Spreads `request(0)` to `request(count - 1)` over one connection to each of `endpoints`.
    pub(super) async fn open(
        servers: &Servers,
        endpoints: &[&String],
        count: u64,
        streams: Streams,
        request: impl Fn(u64) -> WatchRequest,
    ) -> Result<Watchers> {
        let (mut tasks, delivered) = (JoinSet::new(), Arc::default());
        for (first, address) in (0..).zip(endpoints) {
            let numbers = (first..count).step_by(endpoints.len());
            let requests = numbers.map(&request).collect();
            let connection = servers.connect(address).await?;
            let watcher =
                WatchStream::open(connection, requests, streams, Arc::clone(&delivered)).await?;
            tasks.spawn(watcher.run());
        }
        Ok(Watchers { tasks, delivered })
    }

    /// Waits until exactly `expected` events have arrived.
    pub(super) async fn wait_for(&mut self, expected: u64) -> Result<()> {
        let Watchers { tasks, delivered } = self;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while delivered.load(Ordering::Relaxed) < expected {
            if let Some(result) = tasks.try_join_next() {
                result??;
                bail!("a watch stream ended");
            }
            let count = delivered.load(Ordering::Relaxed);
            ensure!(
                Instant::now() < deadline,
                "received only {count} of {expected} events"
            );
            sleep(POLL_INTERVAL).await;
        }
        let count = delivered.load(Ordering::Relaxed);
        ensure!(count == expected, "expected {expected} events, got {count}");
        Ok(())
    }
}

/// Watches all keys from the first revision until `events` have arrived, and returns their number.
pub(super) async fn replay(address: &str, events: u64) -> Result<u64> {
    let connection = Connection::open(address).await?;
    let mut watcher = WatchStream::open(
        connection,
        vec![request(0, false, 1)],
        Streams::Shared,
        Arc::default(),
    )
    .await?;
    while watcher.delivered.load(Ordering::Relaxed) < events {
        watcher.receive(None).await?;
    }
    Ok(events)
}

/// Returns a watch of the key `number` if `per_key`, and otherwise of all keys.
pub(super) fn request(number: u64, per_key: bool, start_revision: i64) -> WatchRequest {
    let create = WatchCreateRequest {
        key: if per_key { key(number) } else { key(0) },
        range_end: if per_key { Bytes::new() } else { key(u64::MAX) },
        start_revision,
        ..WatchCreateRequest::default()
    };
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

struct WatchStream {
    connection: Connection,
    delivered: Arc<AtomicU64>,
}

impl WatchStream {
    /// Opens the stream and waits until all its watches are created.
    async fn open(
        mut connection: Connection,
        requests: Vec<WatchRequest>,
        streams: Streams,
        delivered: Arc<AtomicU64>,
    ) -> Result<WatchStream> {
        let mut requests = requests.into_iter();
        let first = requests.next().context("the stream has no watches")?;
        let stream = connection.call(WATCH, &first.encode_to_vec(), false);
        let mut watcher = WatchStream {
            connection,
            delivered,
        };
        let mut pending = 1;
        for request in requests {
            let message = request.encode_to_vec();
            if streams == Streams::Shared {
                watcher.connection.send(stream, &message, false);
            } else {
                watcher.connection.call(WATCH, &message, false);
            }
            pending += 1;
        }
        while pending > 0 {
            pending -= watcher.receive(Some(REQUEST_TIMEOUT)).await?;
        }
        Ok(watcher)
    }

    /// Counts events until the future is dropped.
    async fn run(mut self) -> Result<()> {
        loop {
            self.receive(None).await?;
        }
    }

    /// Processes the next responses and returns the number of newly created watches.
    async fn receive(&mut self, deadline: Option<Duration>) -> Result<usize> {
        self.connection.flush().await?;
        let mut events = Vec::new();
        let receiving = self.connection.receive(&mut events);
        match deadline {
            Some(deadline) => timeout(deadline, receiving)
                .await
                .context("timed out creating a watch")??,
            None => receiving.await?,
        }
        let mut created = 0;
        for event in events {
            let Event::Message(_, message) = event else {
                bail!("the server closed a watch stream");
            };
            let response = WatchResponse::decode(message)?;
            ensure!(!response.canceled, "a watch was canceled");
            created += usize::from(response.created);
            let count = response.events.len() as u64;
            self.delivered.fetch_add(count, Ordering::Relaxed);
        }
        Ok(created)
    }
}
