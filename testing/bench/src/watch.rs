//! Watchers that count their events, and the load in which clients write to the watched keys.
//!
//! Invariant: a measurement fails unless exactly the expected number of events is delivered.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use hstore_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use hstore_proto::mvccpb::event::EventType;
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::etcd::{self, WATCH, in_time};
use crate::generator::{Load, LoadResult, Pace, Servers};
use crate::grpc::{Connection, Event};
use crate::operation::{Dataset, Operation, all_keys, key};

/// How the watches of a connection are spread over streams.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Streams {
    Shared,
    /// Each watch has its own, and covers all keys. Few writers give events few chances to share a response.
    PerWatch,
    /// Like `Shared`, but creates only `CREATES_IN_FLIGHT` watches at a time. Watch N + 1 must
    /// follow key N, and each event is checked for that.
    Numbered,
}

const CREATES_IN_FLIGHT: usize = 16;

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
    let request = |number| request(number, per_key);
    let mut open = Watchers::open(servers, &endpoints, watchers, streams, request).await?;
    let start = Instant::now();
    let pace = Pace::Closed(if streams == Streams::Shared { 16 } else { 4 });
    // In per-key mode, every written key has exactly one watcher.
    let keys = if per_key { watchers } else { dataset.keys };
    let load = Load::new(Operation::Put, pace, Dataset { keys, ..dataset }, duration);
    let written = servers.drive(load).await?;
    let expected = written.operations * if per_key { 1 } else { watchers };
    open.wait_for_puts(expected).await?;
    Ok(LoadResult {
        seconds: start.elapsed().as_secs_f64(),
        operations: expected,
        latency: written.latency,
    })
}

/// The responses that a set of watchers has received.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) created: AtomicU64,
    pub(super) puts: AtomicU64,
    pub(super) deletes: AtomicU64,
}

/// Open watches, whose events are counted until they are dropped.
#[derive(Default)]
pub(super) struct Watchers {
    pub(super) tasks: JoinSet<Result<()>>,
    pub(super) counts: Arc<Counts>,
}

impl Watchers {
    /// Spreads `request(0)` to `request(count - 1)` over one connection to each of `endpoints`, and
    /// waits until all are created.
    pub(super) async fn open(
        servers: &Servers,
        endpoints: &[&String],
        count: u64,
        streams: Streams,
        request: impl Fn(u64) -> WatchCreateRequest,
    ) -> Result<Watchers> {
        let mut watchers = Watchers::default();
        let mut created = 0;
        let counts = Arc::clone(&watchers.counts);
        for (first, address) in (0..).zip(endpoints) {
            let numbers = (first..count).step_by(endpoints.len());
            let watches: Vec<_> = numbers.map(&request).collect();
            created += watches.len() as u64;
            let connection = servers.connect(address).await?;
            watchers.spawn(connection, watches.into_iter(), streams);
            // The timeout applies only while no watch is created.
            loop {
                let before = counts.created.load(Relaxed);
                let creating = watchers.wait_for(&counts.created, created, POLL_INTERVAL);
                match in_time(async { Ok(creating.await) }).await {
                    Err(_timeout) if counts.created.load(Relaxed) > before => {}
                    result => break result.flatten().context("cannot create a watch")?,
                }
            }
        }
        Ok(watchers)
    }

    /// Starts to create `watches` on `connection`.
    pub(super) fn spawn(
        &mut self,
        connection: Connection,
        watches: impl Iterator<Item = WatchCreateRequest> + Send + 'static,
        streams: Streams,
    ) {
        let counts = Arc::clone(&self.counts);
        let receiving = receive(connection, watches, streams, counts, u64::MAX);
        self.tasks.spawn(receiving);
    }

    /// Waits until one of the [`Counts`] is exactly `expected`.
    pub(super) async fn wait_for(
        &mut self,
        count: &AtomicU64,
        expected: u64,
        interval: Duration,
    ) -> Result<()> {
        while count.load(Relaxed) < expected {
            if let Some(ended) = self.tasks.try_join_next() {
                ended??;
            }
            sleep(interval).await;
        }
        let count = count.load(Relaxed);
        ensure!(count == expected, "expected {expected}, received {count}");
        Ok(())
    }

    /// Waits until exactly `expected` events have arrived, all of them puts.
    pub(super) async fn wait_for_puts(&mut self, expected: u64) -> Result<()> {
        let counts = Arc::clone(&self.counts);
        let result = in_time(self.wait_for(&counts.puts, expected, POLL_INTERVAL)).await;
        ensure!(counts.deletes.load(Relaxed) == 0, "a key was deleted");
        result.with_context(|| format!("received {:?} of {expected} events", counts.puts))
    }
}

/// Watches all keys from the first revision until `events` have arrived, and returns their number.
pub(super) async fn replay(address: &str, events: u64) -> Result<u64> {
    let connection = Connection::open(address).await?;
    let watches = std::iter::once(etcd::watch(all_keys(), 1));
    receive(connection, watches, Streams::Shared, Arc::default(), events).await?;
    Ok(events)
}

/// Returns a watch of the key `number` if `per_key`, and otherwise of all keys.
pub(super) fn request(number: u64, per_key: bool) -> WatchCreateRequest {
    let one_key = per_key.then(|| (key(number), Bytes::new()));
    etcd::watch(one_key.unwrap_or_else(all_keys), 0)
}

/// Creates `watches`, and counts their responses until there are `puts_max` puts.
async fn receive(
    mut connection: Connection,
    mut watches: impl Iterator<Item = WatchCreateRequest>,
    streams: Streams,
    counts: Arc<Counts>,
    puts_max: u64,
) -> Result<()> {
    let mut stream = None;
    let mut credit = match streams {
        Streams::Numbered => CREATES_IN_FLIGHT,
        Streams::Shared | Streams::PerWatch => usize::MAX,
    };
    while counts.puts.load(Relaxed) < puts_max {
        for watch in watches.by_ref().take(std::mem::take(&mut credit)) {
            let message = etcd::create_watch(watch).encode_to_vec();
            match stream {
                Some(id) if streams != Streams::PerWatch => connection.send(id, &message, false),
                _ => stream = Some(connection.call(WATCH, &message, false)),
            }
        }
        for event in connection.exchange().await? {
            let Event::Message(_, message) = event else {
                bail!("the server closed a watch stream");
            };
            let response = WatchResponse::decode(message)?;
            let reason = &response.cancel_reason;
            let events = &response.events;
            ensure!(!response.canceled, "a watch was canceled: {reason}");
            if response.created {
                credit += 1;
                counts.created.fetch_add(1, Relaxed);
            }
            if streams == Streams::Numbered {
                let watched = key((response.watch_id - 1).cast_unsigned());
                let mut keys = events.iter().map(|it| it.kv.as_ref().map(|pair| &pair.key));
                let is_watched = keys.all(|key| key == Some(&watched));
                ensure!(is_watched, "a watch received another key");
            }
            let puts = events.iter().filter(|it| it.r#type() == EventType::Put);
            let puts = puts.count() as u64;
            counts.puts.fetch_add(puts, Relaxed);
            counts
                .deletes
                .fetch_add(events.len() as u64 - puts, Relaxed);
        }
    }
    Ok(())
}
