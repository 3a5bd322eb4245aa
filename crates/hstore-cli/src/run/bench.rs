//! `bench`: measures throughput and latency with concurrent clients.
//!
//! The load is closed-loop: each client waits for a response before sending its next request. A
//! slow cluster therefore gets less load, and tail latencies are undercounted (coordinated
//! omission).

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hstore_client::{Client, KeyRange, Read};
use rand::rngs::{StdRng, SysRng};
use rand::{Rng, RngExt, SeedableRng};
use tokio::time::{Instant, timeout};

use crate::args::Bench;
use crate::failure::Failure;
use crate::report::{BenchReport, Data};
use crate::run::Context;
use crate::run::progress::Progress;
use crate::text;

/// Used if neither `--duration` nor `--ops` is given.
const DEFAULT_DURATION: Duration = Duration::from_secs(10);
/// Used if `--connections` is not given.
const CLIENTS_PER_CONNECTION: u32 = 16;
/// The limits on the pairs, and on the size of their values, in a request that prefills keys.
const FILL_PAIRS_MAX: usize = 100;
const FILL_BYTES_MAX: usize = 256 * 1024;
/// Concurrent requests while prefilling keys.
const FILL_IN_FLIGHT: usize = 16;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum wait for in-flight requests after Ctrl-C.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(context: &Context, args: &Bench) -> Result<Data, Failure> {
    let prefix = context.input.key(&args.prefix)?;
    if !args.keep {
        ensure_prefix_unused(context, &prefix).await?;
    }
    if env!("HSTORE_OPT_LEVEL") == "0" {
        let note =
            "this build is not optimized, and far slower than that of `cargo build --release`";
        crate::render::note(context.view.format, note);
    }
    let connections = args
        .connections
        .unwrap_or(args.clients.div_ceil(CLIENTS_PER_CONNECTION));
    let clients = connect(context, connections);
    let load = Workload::new(args, prefix.clone())?;
    let report = async {
        if args.reads > 0 {
            let filling = fill(context, &load, &clients);
            let filled = load.unless_stopped(tokio::signal::ctrl_c(), filling).await;
            filled.ok_or(Failure::interrupted(
                "interrupted before the measurement started",
            ))??;
        }
        measure(context, &load, &clients).await
    };
    let report = report.await;
    if !args.keep {
        let deleted = context.client.delete(KeyRange::prefix(&prefix)).await;
        if report.is_ok() {
            deleted?;
        }
    }
    Ok(Data::Bench(Box::new(report?)))
}

/// Fails if the prefix is in use, because all its keys are deleted after the run.
async fn ensure_prefix_unused(context: &Context, prefix: &Bytes) -> Result<(), Failure> {
    let keys = KeyRange::prefix(prefix);
    match context.client.count(keys, Read::default()).await?.value {
        0 => Ok(()),
        count => {
            let keys = text::count(count, "key");
            let prefix = context.view.text(prefix);
            Err(Failure::Conflict(format!(
                "{keys} with the prefix {prefix} would be deleted after the run; use another \
                 --prefix, delete them first, or pass --keep"
            )))
        }
    }
}

/// Creates one client per connection, spread round-robin over the known nodes.
fn connect(context: &Context, connections: u32) -> Vec<Client> {
    (0..connections as usize)
        .map(|index| {
            let client = context.client.separate();
            client.start_at(index);
            match context.client.user() {
                Some(user) => client.as_user(user),
                None => client,
            }
        })
        .collect()
}

struct Workload {
    prefix: Bytes,
    keys: u32,
    value: Bytes,
    read_percent: u8,
    read_options: Read,
    clients: u32,
    duration: Option<Duration>,
    /// The number of requests left to send. Ctrl-C sets it to zero.
    remaining: Cell<u64>,
}

impl Workload {
    fn new(args: &Bench, prefix: Bytes) -> Result<Workload, Failure> {
        let mut value = vec![0; args.value_size as usize];
        new_rng()?.fill_bytes(&mut value);
        Ok(Workload {
            prefix,
            keys: args.keys,
            value: value.into(),
            read_percent: args.reads,
            read_options: Read {
                serializable: args.serializable,
                ..Read::default()
            },
            clients: args.clients,
            duration: args
                .ops
                .is_none()
                .then(|| args.duration.unwrap_or(DEFAULT_DURATION)),
            remaining: Cell::new(args.ops.unwrap_or(u64::MAX)),
        })
    }

    fn key(&self, number: u32) -> Bytes {
        let mut key = self.prefix.to_vec();
        key.extend_from_slice(format!("{number:010}").as_bytes());
        key.into()
    }

    /// Runs `work`, or returns `None` if `stop` completes first. In that case, stops sending and
    /// drains in-flight requests, because a write applied after the cleanup would leave its key
    /// behind.
    async fn unless_stopped<T>(
        &self,
        stop: impl Future,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = std::pin::pin!(work);
        tokio::select! {
            done = &mut work => return Some(done),
            _ = stop => self.remaining.set(0),
        }
        let _timed_out = timeout(DRAIN_TIMEOUT, work).await.is_err();
        None
    }
}

/// Writes every key once, so that reads hit existing keys.
async fn fill(context: &Context, load: &Workload, clients: &[Client]) -> Result<(), Failure> {
    let progress = Progress::count(context.progress, load.keys.into(), "pairs");
    let len = (FILL_BYTES_MAX / load.value.len().max(1)).clamp(1, FILL_PAIRS_MAX);
    let starts = (0..load.keys).step_by(len);
    let batches = starts
        .take_while(|_| load.remaining.get() > 0)
        .map(|first| {
            let last = (first + len as u32).min(load.keys);
            let pairs = (first..last).map(|number| (load.key(number), load.value.clone()));
            let client = &clients[first as usize / len % clients.len()];
            async move { client.put_all(pairs).await.map(|_| last - first) }
        });
    let mut in_flight = futures::stream::iter(batches).buffer_unordered(FILL_IN_FLIGHT);
    let mut filled = 0;
    while let Some(count) = in_flight.next().await {
        filled += u64::from(count?);
        progress.set_position(filled);
    }
    Ok(())
}

/// Runs all clients until the duration or request count is reached, or until Ctrl-C.
async fn measure(
    context: &Context,
    load: &Workload,
    clients: &[Client],
) -> Result<BenchReport, Failure> {
    let report = RefCell::new(BenchReport::new(load.clients));
    let started_at = Instant::now();
    let end = load.duration.map(|duration| started_at + duration);
    let mut loops = FuturesUnordered::new();
    for number in 0..load.clients {
        let client = &clients[number as usize % clients.len()];
        loops.push(client_loop(load, client, end, &report, new_rng()?));
    }
    let total = load.remaining.get();
    let progress = Progress::count(context.progress && end.is_none(), total, "requests");
    let all = async {
        while timeout(PROGRESS_INTERVAL, loops.next()).await != Ok(None) {
            progress.set_position(total - load.remaining.get());
        }
    };
    load.unless_stopped(tokio::signal::ctrl_c(), all).await;
    drop(loops);
    drop(progress);
    let mut report = report.into_inner();
    report.elapsed = started_at.elapsed();
    let responses = report.reads.len() + report.writes.len();
    match report.errors.keys().next() {
        Some(code) if responses == 0 => Err(Failure::with_code(*code, "all requests failed")),
        _ => Ok(report),
    }
}

async fn client_loop(
    load: &Workload,
    client: &Client,
    end: Option<Instant>,
    report: &RefCell<BenchReport>,
    mut rng: StdRng,
) {
    loop {
        let started_at = Instant::now();
        if load.remaining.get() == 0 || end.is_some_and(|end| started_at >= end) {
            return;
        }
        load.remaining.set(load.remaining.get() - 1);
        let key = load.key(rng.random_range(0..load.keys));
        let is_read = rng.random_range(0..100) < load.read_percent;
        let result = if is_read {
            client.get(key, load.read_options).await.map(|_| ())
        } else {
            client.put(key, load.value.clone()).await.map(|_| ())
        };
        let latency_us = u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        let mut report = report.borrow_mut();
        match result {
            Ok(()) if is_read => report.reads.saturating_record(latency_us),
            Ok(()) => report.writes.saturating_record(latency_us),
            Err(error) => *report.errors.entry(error.code()).or_default() += 1,
        }
    }
}

fn new_rng() -> Result<StdRng, Failure> {
    StdRng::try_from_rng(&mut SysRng).map_err(|error| {
        Failure::io(
            "system random number generator",
            std::io::Error::other(error),
        )
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stop_drains_in_flight_requests_with_timeout() {
        let load = Workload {
            prefix: Bytes::new(),
            keys: 1,
            value: Bytes::new(),
            read_percent: 0,
            read_options: Read::default(),
            clients: 1,
            duration: None,
            remaining: Cell::new(u64::MAX),
        };
        let responses = Cell::new(0);
        let client = async {
            while load.remaining.get() > 0 {
                sleep(Duration::from_secs(2)).await;
                responses.set(responses.get() + 1);
            }
        };
        let stop = sleep(Duration::from_secs(5));
        assert_eq!(load.unless_stopped(stop, client).await, None);
        assert_eq!(responses.get(), 3);
        let hung = std::future::pending::<()>();
        assert_eq!(
            load.unless_stopped(std::future::ready(()), hung).await,
            None
        );
    }
}
