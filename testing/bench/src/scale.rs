//! `cargo xtask bench scale`: measures resource usage by key count, and write latency during other
//! activity: watch catch-up, backups, snapshots, joins, compaction, thousands of connections, full
//! scans and a slow follower. On request, it also runs a node with more data than memory.
//!
//! Invariants:
//! - Each key count gets a fresh cluster and the same load.
//! - Latency is measured from the scheduled send time, which avoids coordinated omission.
//! - A failed activity is an error and produces no result.
//! - A phase that runs alone sees the same keys and history as in a full run.

mod activity;
pub(crate) mod bulk;
mod disk;
mod follower;
mod large;
mod objects;
mod readers;
mod restart;
mod snapshot;

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum as _;
use tokio::time::sleep;

use self::activity::{ActivityResult, QUANTILES, catch_up_watch, compact, measure_during};
use crate::cluster::Cluster;
use crate::connections::{self, ConnectionSet};
use crate::generator::{Load, Pace, Servers};
use crate::operation::{Dataset, Operation};
use crate::runner::Runner;
use crate::statistics::mib;
use crate::system::System;
use crate::{document, etcd, markdown};

/// Number of clients that measure the CPU cost of reads.
const READERS: usize = 64;

/// Total connections across all nodes. A node accepts 4096 by default.
const CONNECTIONS: usize = 10_000;

/// Number of concurrent full scans, and their time limit.
const SCANNERS: usize = 100;
const SCAN_TIME_MAX: Duration = Duration::from_secs(15);

/// Maximum number of keys written by individual puts: enough to measure their cost and to give the
/// watcher a backlog. Any further keys are bulk loaded first.
const SINGLE_PUTS_MAX: u64 = 1_000_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Comma-separated key counts to measure; 10000000 takes a long time.
    #[arg(
        long = "keys",
        value_delimiter = ',',
        default_value = "10000,100000,1000000"
    )]
    key_counts: Vec<u64>,
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Writes per second while latency is measured.
    #[arg(long, default_value_t = 1000)]
    rate: u32,
    /// Run only this phase. Only `cost` and `large` update docs/scale.md.
    #[arg(long, value_enum)]
    phase: Option<Phase>,
    /// Write the keys of `--phase restart` in random order.
    #[arg(long, requires = "phase")]
    shuffle: bool,
    /// Size of the keys and values of `--phase large`, in GB.
    #[arg(long, default_value_t = 20.0, value_parser = parse_data_gb)]
    data_gb: f64,
    /// Memory limit of `--phase large`, in MiB.
    #[arg(long, default_value_t = 1024)]
    memory_mib: u32,
    /// Measure only the load and the lists of `--phase large`. Updates no document.
    #[arg(long, requires = "phase")]
    lists_only: bool,
}

impl Options {
    fn includes(&self, phase: Phase) -> bool {
        self.phase.is_none_or(|only| only == phase)
    }

    /// Returns one second of the load whose latency is measured.
    fn load(&self, operation: Operation, dataset: Dataset) -> Load {
        let second = Duration::from_secs(1);
        Load::new(operation, Pace::Open(self.rate), dataset, second)
    }
}

fn parse_data_gb(text: &str) -> Result<f64> {
    let data_gb = text.parse()?;
    ensure!(data_gb >= 0.001, "the minimum is 0.001");
    Ok(data_gb)
}

/// A measurement that `--phase` can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Phase {
    /// CPU usage, memory usage and restart time.
    Cost,
    /// Write latency with no other activity.
    Nothing,
    /// Write latency while a watcher catches up on up to 500,000 revisions.
    WatcherBehind,
    /// Write latency during a backup.
    Backup,
    /// Write latency while each node takes a snapshot.
    Snapshot,
    /// Write latency while 100 clients scan all keys.
    ReadersOfAll,
    /// Write latency while a node joins.
    Join,
    /// Write latency while all history is compacted.
    Compaction,
    /// Write latency with 10,000 open connections.
    Connections,
    /// Peak memory while 100 clients scan 1 GiB, on a separate cluster.
    Readers,
    /// Write latency with one slow follower, on a separate cluster.
    SlowFollower,
    /// Sync latency of a plain file with no node running, to expose stalls of the host.
    Disk,
    /// Only memory usage and restart time, quickly. Runs only if selected.
    Restart,
    /// One node with `--data-gb` of data in a cgroup of `--memory-mib`. Runs only if selected.
    Large,
}

impl Phase {
    /// Returns whether the phase runs once rather than for each key count.
    fn is_standalone(self) -> bool {
        matches!(self, Phase::Readers | Phase::SlowFollower | Phase::Disk)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        let value = value.expect("no phase is hidden from clap");
        f.write_str(&value.get_name().replace('-', " "))
    }
}

/// The results for one key count.
struct Row {
    keys: u64,
    /// Meaningful only if `Phase::Cost` is selected.
    cost: Cost,
    /// Write latency during each activity.
    activities: Vec<ActivityResult>,
}

/// Resource usage for one key count.
#[derive(Default)]
struct Cost {
    /// CPU seconds of all nodes per 100,000 operations.
    insert: f64,
    replace: f64,
    get: f64,
    /// Resident memory of the largest node before and after loading the keys.
    empty_bytes: u64,
    full_bytes: u64,
    /// Peak resident memory of any node over all phases.
    peak_bytes: u64,
    /// Time from restarting all killed nodes to the first acknowledged write.
    restart: Duration,
}

pub(crate) fn configure(runner: &mut Runner, options: &Options) -> Result<()> {
    ensure!(options.nodes > 0, "--nodes must be at least 1");
    runner.section = match options.phase {
        Some(Phase::Cost) => Some((document::SCALE_PATH, "cost")),
        Some(Phase::Large) if !options.lists_only => Some((document::SCALE_PATH, "large")),
        _ => None,
    };
    Ok(())
}

pub(crate) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    match options.phase {
        Some(Phase::Restart) => return restart::measure(runner, options).await,
        Some(Phase::Large) => return large::measure(runner, options).await,
        _ => {}
    }
    if options.includes(Phase::Connections) {
        let connection = connection_bytes(runner, options).await?;
        println!("memory per connection: {connection} bytes");
    }
    // Run the standalone phases first, because the others may take hours.
    let mut standalone = String::new();
    if options.includes(Phase::Readers) {
        standalone += &readers::measure(runner, options).await?;
    }
    if options.includes(Phase::SlowFollower) {
        standalone += &follower::measure(runner, options).await?;
    }
    if options.includes(Phase::Disk) {
        standalone += &disk::measure(options.rate, &runner.binaries).await?;
    }
    if options.phase.is_some_and(Phase::is_standalone) {
        return Ok(standalone);
    }
    let mut rows = Vec::new();
    for &keys in &options.key_counts {
        println!("{keys} keys");
        let row = measure_size(runner, options, keys).await;
        rows.push(row.with_context(|| format!("{keys} keys"))?);
    }
    Ok(render(runner, options, &rows) + &standalone)
}

/// Measures memory per connection. Uses an empty cluster, because reuse of previously freed memory
/// would hide the growth.
async fn connection_bytes(runner: &Runner, options: &Options) -> Result<u64> {
    let cluster = runner.start(System::Hstore, options.nodes).await?;
    let before = cluster.resident_bytes()?;
    let _clients = ConnectionSet::open(&cluster.addresses, CONNECTIONS).await?;
    let growth = cluster.resident_bytes()?.saturating_sub(before);
    Ok(growth * options.nodes as u64 / CONNECTIONS as u64)
}

async fn measure_size(runner: &Runner, options: &Options, keys: u64) -> Result<Row> {
    let dataset = Dataset::new(keys, runner.dataset.value_bytes);
    let duration = runner.duration;
    let mut cluster = runner.start(System::Hstore, options.nodes).await?;
    let servers = cluster.servers();
    let subset = Dataset::new(keys.min(SINGLE_PUTS_MAX), dataset.value_bytes);
    let write_subset = || async {
        servers.fill(subset).await?;
        anyhow::Ok(subset.keys)
    };
    let mut cost = Cost::default();
    if options.includes(Phase::Cost) {
        cost.empty_bytes = cluster.resident_bytes()?;
        bulk::fill(&servers, dataset, subset.keys).await?;
        cost.insert = cpu(&cluster, "inserted", write_subset()).await?;
        cost.full_bytes = cluster.resident_bytes()?;
    } else {
        bulk::fill(&servers, dataset, 0).await?;
    }
    cost.replace = cpu(&cluster, "replaced", write_subset()).await?;
    if options.includes(Phase::Cost) {
        let gets = Load::new(Operation::Get, Pace::Closed(READERS), dataset, duration);
        let reading = async { anyhow::Ok(servers.drive(gets).await?.operations) };
        cost.get = cpu(&cluster, "read", reading).await?;
    }
    let mut writer = Writer {
        options,
        servers: &servers,
        writes: options.load(Operation::Put, dataset),
        activities: Vec::new(),
    };
    let idle = async {
        sleep(duration).await;
        anyhow::Ok(duration)
    };
    writer.during(Phase::Nothing, idle).await?;
    let address = servers.addresses[options.nodes - 1].clone();
    let catching_up = catch_up_watch(&address);
    writer.during(Phase::WatcherBehind, catching_up).await?;
    let saving = etcd::backup(&address, std::io::sink());
    writer.during(Phase::Backup, saving).await?;
    if options.includes(Phase::Snapshot) {
        let snapshots = snapshot::measure(&cluster, writer.writes).await;
        writer.activities.push(snapshots.context("snapshot")?);
    }
    let reading = connections::scan_all(&address, SCANNERS, SCAN_TIME_MAX);
    writer.during(Phase::ReadersOfAll, reading).await?;
    writer.during(Phase::Join, cluster.join()).await?;
    writer.during(Phase::Compaction, compact(&address)).await?;
    if options.includes(Phase::Connections) {
        let mut clients = ConnectionSet::open(&servers.addresses, CONNECTIONS).await?;
        writer
            .during(Phase::Connections, clients.read_each())
            .await?;
    }
    let activities = writer.activities;
    if options.includes(Phase::Cost) {
        cost.peak_bytes = cluster.peak_bytes()?;
        cost.restart = cluster.restart().await?;
    }
    Ok(Row {
        keys,
        cost,
        activities,
    })
}

/// Returns the CPU seconds of all nodes per 100,000 operations. `operations` yields their count.
async fn cpu(
    cluster: &Cluster,
    label: &str,
    operations: impl Future<Output = Result<u64>>,
) -> Result<f64> {
    let start = Instant::now();
    let before = cluster.cpu_seconds()?;
    let operations = operations.await?;
    let cpu = cluster.cpu_seconds()? - before;
    println!("  {label} in {:.1} s", start.elapsed().as_secs_f64());
    Ok(cpu * 100_000.0 / operations.max(1) as f64)
}

/// Runs activities under a write load and collects the results.
struct Writer<'a> {
    options: &'a Options,
    servers: &'a Servers,
    writes: Load,
    activities: Vec<ActivityResult>,
}

impl Writer<'_> {
    /// Measures `activity` if its phase is selected.
    async fn during(
        &mut self,
        phase: Phase,
        activity: impl Future<Output = Result<Duration>>,
    ) -> Result<()> {
        if self.options.includes(phase) {
            // Boxed, because each enclosing future would otherwise hold its own copy.
            let activity = Box::pin(activity);
            let result = measure_during(self.servers, self.writes, phase, activity).await?;
            self.activities.push(result);
        }
        Ok(())
    }
}

/// Renders the tables for all key counts. Phases that were not selected are omitted.
fn render(runner: &Runner, options: &Options, rows: &[Row]) -> String {
    let mut costs = Vec::new();
    let mut latencies = Vec::new();
    for Row {
        keys,
        cost,
        activities,
    } in rows
    {
        costs.push(format!(
            "{keys} | {:.2} | {:.2} | {:.2} | {:.0} | {:.0} | {:.0} | {:.2}",
            cost.insert,
            cost.replace,
            cost.get,
            mib(cost.full_bytes),
            cost.full_bytes.saturating_sub(cost.empty_bytes) as f64 / *keys as f64,
            mib(cost.peak_bytes),
            cost.restart.as_secs_f64()
        ));
        let row = |it: &ActivityResult| format!("{keys} | {} | {it}", it.phase);
        latencies.extend(activities.iter().map(row));
    }
    let mut parts = Vec::new();
    if options.includes(Phase::Cost) {
        parts.push(format!(
            "{} nodes, {}-byte values; CPU seconds of all nodes per 100,000 operations; memory of \
             the largest node\n",
            options.nodes, runner.dataset.value_bytes
        ));
        let labels =
            "keys | CPU-s insert | replace | get | RSS MiB | bytes/key | peak MiB | restart s";
        parts.push(markdown::table(labels, costs));
    }
    if !latencies.is_empty() {
        parts.push(format!(
            "{} puts per second; latency from the scheduled time, in milliseconds; {SCANNERS} \
             concurrent scans, {CONNECTIONS} connections\n",
            options.rate
        ));
        let labels = format!("keys | activity | duration s | {QUANTILES}");
        parts.push(markdown::table(&labels, latencies));
    }
    parts.join("\n")
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    fn render_sample(line: &str) -> String {
        let mut latency = crate::statistics::histogram();
        latency.record(1500).unwrap();
        let row = Row {
            keys: 1000,
            cost: Cost {
                insert: 1.0,
                replace: 2.0,
                get: 3.0,
                empty_bytes: 1 << 20,
                full_bytes: 2 << 20,
                peak_bytes: 3 << 20,
                restart: Duration::from_millis(1500),
            },
            activities: vec![ActivityResult {
                phase: Phase::WatcherBehind,
                duration: Duration::from_secs(2),
                latency,
            }],
        };
        let invocation = crate::cli::tests::parse_line(line).unwrap();
        let options = Options::from_arg_matches(&invocation.matches).unwrap();
        render(&invocation.runner, &options, &[row])
    }

    #[test]
    fn renders_a_row_per_key_count_and_activity() {
        let text = render_sample("bench scale");
        let line = "| 1000 | 1.00 | 2.00 | 3.00 | 2 | 1049 | 3 | 1.50 |";
        assert!(text.contains(line), "{text}");
        let line = "| 1000 | watcher behind | 2.0 | 1.50 | 1.50 | 1.50 | 1.50 |";
        assert!(text.contains(line), "{text}");
    }

    #[test]
    fn single_phase_omits_other_tables() {
        let text = render_sample("bench scale --phase watcher-behind");
        assert!(!text.contains("CPU"), "{text}");
        assert!(text.contains("| watcher behind |"), "{text}");
    }
}
