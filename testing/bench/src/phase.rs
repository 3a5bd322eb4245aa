//! The phases of the comparisons with etcd: their order, and the measurement of one.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::FutureExt as _;
use hstore_harness::process::own_cpu_seconds;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::generator::{Load, Pace, Servers};
use crate::layout::Layout;
use crate::operation::{Dataset, Operation};
use crate::rounds::{Figure, figure};
use crate::statistics::millis;
use crate::watch::{self, Streams};

/// The labels of a phase's figures. The CPU time is that of all nodes.
pub(super) const RATE: &str = "operations /s";
pub(super) const P50: &str = "p50, ms";
pub(super) const P99: &str = "p99, ms";
pub(super) const CPU: &str = "CPU per operation, µs";
pub(super) const GENERATOR_CORES: &str = "generator cores";

/// How long a phase may overrun. Without this limit, a server that keeps sending frames but never
/// responds would stall the benchmark forever.
const PHASE_GRACE: Duration = Duration::from_mins(2);

/// One workload of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Clients that repeat one operation.
    Clients(Operation, Pace),
    /// Writes observed by this number of watchers.
    Watchers(u64),
    /// Like `Watchers`, with a stream for each watch.
    WatchStreams(u64),
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Phase::Clients(operation, Pace::Closed(clients)) => {
                write!(f, "{operation} | {clients}")
            }
            Phase::Clients(operation, Pace::Open(rate)) => write!(f, "{operation} | {rate}/s"),
            Phase::WatchStreams(count) => write!(f, "watch events | {count} streams"),
            Phase::Watchers(watchers) => write!(f, "watch events | {watchers} watchers"),
        }
    }
}

impl Phase {
    /// Runs the phase on `servers`, which are nodes of `cluster`, and prints its result.
    pub(super) async fn measure(
        self,
        cluster: &Cluster,
        servers: &Servers,
        dataset: Dataset,
        duration: Duration,
    ) -> Result<Vec<Figure>> {
        let watch = |count, streams| watch::drive(servers, count, streams, dataset, duration);
        let running = match self {
            Phase::Watchers(count) => watch(count, Streams::Shared).boxed_local(),
            Phase::WatchStreams(count) => watch(count, Streams::PerWatch).boxed_local(),
            Phase::Clients(operation, pace) => {
                let load = Load::new(operation, pace, dataset, duration);
                servers.prepare(load).await?.run().boxed_local()
            }
        };
        let start = Instant::now();
        let servers_before = cluster.cpu_seconds()?;
        let generator_before = own_cpu_seconds()?;
        let result = timeout(duration + PHASE_GRACE, running).await;
        let result = result.context("the phase timed out")??;
        let cpu = cluster.cpu_seconds()? - servers_before;
        let generator = own_cpu_seconds()? - generator_before;
        // CPU time includes watch setup, which the rate excludes.
        let elapsed = start.elapsed().as_secs_f64();
        let rate = result.rate();
        let cpu_us = cpu * 1e6 / result.operations as f64;
        let server_cores = cpu / elapsed;
        let generator_cores = generator / elapsed;
        println!(
            "  {} | {self}: {rate:.0}/s, {cpu_us:.2} µs of CPU each; busy cores: servers \
             {server_cores:.2}, generator {generator_cores:.2}",
            cluster.system
        );
        Ok(vec![
            figure(RATE, 0, rate),
            figure(P50, 2, millis(&result.latency, 0.5)),
            figure(P99, 2, millis(&result.latency, 0.99)),
            figure(CPU, 1, cpu_us),
            figure(GENERATOR_CORES, 1, generator_cores),
        ])
    }
}

pub(super) const COMPARE_AND_SWAP: Phase = closed(Operation::CompareAndSwap, 64);
pub(super) const GET: Phase = closed(Operation::Get, 64);
pub(super) const LIST_ALL: Phase = closed(Operation::List(None), 6);
pub(super) const LIST_PREFIX: Phase = closed(Operation::List(Some(1000)), 6);
pub(super) const WATCH: Phase = Phase::Watchers(100);
pub(super) const STEADY_PUT: Phase = Phase::Clients(Operation::Put, Pace::Open(1000));
pub(super) const KEEP_ALIVE: Phase = closed(Operation::KeepAlive(64), 64);
pub(super) const KEEP_ALIVE_MANY: Phase = closed(Operation::KeepAlive(10_000), 64);

/// The phases of `bench operations`, which `--phase` can also select. Leases outlive their phase, so
/// keep-alives come last.
const KUBERNETES_PHASES: [Phase; 8] = [
    GET,
    LIST_PREFIX,
    LIST_ALL,
    COMPARE_AND_SWAP,
    WATCH,
    STEADY_PUT,
    KEEP_ALIVE,
    KEEP_ALIVE_MANY,
];

const fn closed(operation: Operation, clients: usize) -> Phase {
    Phase::Clients(operation, Pace::Closed(clients))
}

/// Returns the phases of a run without `--phase`.
pub(super) fn phases(layout: Layout) -> Vec<Phase> {
    // With delayed links, latency dominates and more clients only queue.
    let many = if layout.is_delayed { 64 } else { 256 };
    let mut phases = Vec::new();
    for operation in [Operation::Put, Operation::Get] {
        phases.extend([closed(operation, 1), closed(operation, many)]);
    }
    if layout == Layout::local(3) {
        phases.insert(1, closed(Operation::Put, 64));
        phases.extend([
            closed(Operation::SerializableGet, 256),
            closed(Operation::Mix(90), 256),
            Phase::Clients(Operation::Get, Pace::Open(4000)),
            Phase::Watchers(10_000),
            Phase::WatchStreams(1000),
        ]);
    }
    phases
}

/// Returns the phases that `--phase` selects from.
pub(super) fn all_phases() -> Vec<Phase> {
    [&phases(Layout::local(3))[..], &KUBERNETES_PHASES].concat()
}
