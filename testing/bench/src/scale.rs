//! `cargo xtask scale`: measures resource usage by key count, and write latency during other
//! activity: watch catch-up, backups, snapshots, joins, compaction, thousands of connections, full
//! scans and a slow follower. On request, it also runs a node with more data than memory.
//!
//! Invariants:
//! - Each key count gets a fresh cluster and the same load.
//! - Latency is measured from the scheduled send time, which avoids coordinated omission.
//! - A failed activity is an error and produces no result.
//! - A phase that runs alone sees the same keys and history as in a full run.

pub(crate) mod activity;
pub(crate) mod bulk;
pub(crate) mod cgroup;
mod disk;
mod follower;
mod large;
mod objects;
mod readers;
mod restart;
mod snapshot;
mod table;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum as _;
use tokio::time::sleep;

use self::activity::{ActivityResult, backup, catch_up_watch, compact, measure_during};
use super::cluster::Cluster;
use super::connections::{self, ConnectionSet};
use super::document;
use super::generator::{Load, Pace, Servers};
use super::operation::{self, Dataset, Operation};
use super::setup::{Setup, conditions};
use super::system::System;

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

/// Options of `scale`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Comma-separated key counts to measure; 10000000 takes a long time.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000, 1_000_000])]
    keys: Vec<u64>,
    /// Value size, in bytes.
    #[arg(long, default_value_t = 256, value_parser = operation::parse_value_bytes)]
    value_bytes: usize,
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Writes per second while latency is measured.
    #[arg(long, default_value_t = 1000)]
    rate: u32,
    /// Duration of each fixed-length phase, in seconds.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Run only this phase. Without --output, `cost` and `large` update docs/scale.md.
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
    /// Also write the tables to this file.
    #[arg(long)]
    output: Option<PathBuf>,
    #[command(flatten)]
    setup: Setup,
}

impl Options {
    fn includes(&self, phase: Phase) -> bool {
        self.phase.is_none_or(|only| only == phase)
    }

    /// Returns the section of docs/scale.md that has this phase, and the command that repeats it.
    fn section(&self) -> Option<(String, String)> {
        let phase = self.phase?;
        let flags = match phase {
            Phase::Cost => {
                let keys: Vec<_> = self.keys.iter().map(u64::to_string).collect();
                format!(
                    "--keys {} --value-bytes {} --nodes {}",
                    keys.join(","),
                    self.value_bytes,
                    self.nodes
                )
            }
            Phase::Large => format!(
                "--data-gb {} --memory-mib {} --rate {}",
                self.data_gb, self.memory_mib, self.rate
            ),
            _ => return None,
        };
        let task = format!("scale --phase {phase} {flags} --seconds {}", self.seconds);
        Some((phase.to_string(), task))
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

/// Runs the measurements and prints the tables.
pub(crate) fn run(options: &Options) -> Result<()> {
    let (setup, systems) = (&options.setup, [System::Hstore]);
    setup.run(&systems, async |binaries| {
        let text = measure(options, binaries).await?;
        println!("{text}");
        if let Some(path) = &options.output {
            std::fs::write(path, text)?;
        } else if let Some((section, task)) = options.section().filter(|_| setup.is_own_build()) {
            let text = conditions(&task, &systems, binaries).await? + "\n" + text.trim();
            document::write_section(document::SCALE_PATH, &section, &text)?;
        }
        Ok(())
    })
}

async fn measure(options: &Options, binaries: &Path) -> Result<String> {
    match options.phase {
        Some(Phase::Restart) => return restart::measure(options, binaries).await,
        Some(Phase::Large) => return large::measure(options, binaries).await,
        _ => {}
    }
    if options.includes(Phase::Connections) {
        let connection = connection_bytes(options, binaries).await?;
        println!("memory per connection: {connection} bytes");
    }
    // Run the standalone phases first, because the others may take hours.
    let mut standalone = String::new();
    if options.includes(Phase::Readers) {
        standalone += &readers::measure(options, binaries).await?;
    }
    if options.includes(Phase::SlowFollower) {
        standalone += &follower::measure(options, binaries).await?;
    }
    if options.includes(Phase::Disk) {
        standalone += &disk::measure(options.rate, binaries).await?;
    }
    if options.phase.is_some_and(Phase::is_standalone) {
        return Ok(standalone);
    }
    let mut rows = Vec::new();
    for keys in &options.keys {
        println!("{keys} keys");
        let row = measure_size(options, *keys, binaries).await;
        rows.push(row.with_context(|| format!("{keys} keys"))?);
    }
    Ok(table::render(options, &rows)? + &standalone)
}

/// Measures memory per connection. Uses an empty cluster, because reuse of previously freed memory
/// would hide the growth.
async fn connection_bytes(options: &Options, binaries: &Path) -> Result<u64> {
    let cluster = Cluster::start_hstore(options.nodes, binaries).await?;
    let before = cluster.resident_bytes()?;
    let _clients = ConnectionSet::open(&cluster.addresses, CONNECTIONS).await?;
    let growth = cluster.resident_bytes()?.saturating_sub(before);
    Ok(growth * options.nodes as u64 / CONNECTIONS as u64)
}

async fn measure_size(options: &Options, keys: u64, binaries: &Path) -> Result<Row> {
    let dataset = Dataset {
        first_key: 0,
        keys,
        value_bytes: options.value_bytes,
    };
    let mut cluster = Cluster::start_hstore(options.nodes, binaries).await?;
    let servers = cluster.servers();
    let duration = Duration::from_secs_f64(options.seconds);
    let load = |operation, pace, duration| Load {
        operation,
        pace,
        dataset,
        duration,
    };
    let subset = Dataset {
        keys: keys.min(SINGLE_PUTS_MAX),
        ..dataset
    };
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
        let gets = load(Operation::Get, Pace::Closed(READERS), duration);
        let reading = async { anyhow::Ok(servers.drive(gets).await?.operations) };
        cost.get = cpu(&cluster, "read", reading).await?;
    }
    let mut runner = ActivityRunner {
        options,
        servers: &servers,
        writes: load(
            Operation::Put,
            Pace::Open(options.rate),
            Duration::from_secs(1),
        ),
        activities: Vec::new(),
    };
    let idle = async {
        sleep(duration).await;
        anyhow::Ok(duration)
    };
    runner.run(Phase::Nothing, idle).await?;
    let address = servers.addresses[options.nodes - 1].clone();
    let catching_up = catch_up_watch(&address);
    runner.run(Phase::WatcherBehind, catching_up).await?;
    let saving = backup(&address, std::io::sink());
    runner.run(Phase::Backup, saving).await?;
    if options.includes(Phase::Snapshot) {
        let snapshots = snapshot::measure(&servers, runner.writes).await;
        runner.activities.push(snapshots.context("snapshot")?);
    }
    let reading = connections::scan_all(&address, SCANNERS, SCAN_TIME_MAX);
    runner.run(Phase::ReadersOfAll, reading).await?;
    runner.run(Phase::Join, cluster.join()).await?;
    runner.run(Phase::Compaction, compact(&address)).await?;
    if options.includes(Phase::Connections) {
        let mut clients = ConnectionSet::open(&servers.addresses, CONNECTIONS).await?;
        runner.run(Phase::Connections, clients.read_each()).await?;
    }
    let activities = runner.activities;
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
    let (start, before) = (Instant::now(), cluster.cpu_seconds()?);
    let operations = operations.await?;
    let cpu = cluster.cpu_seconds()? - before;
    println!("  {label} in {:.1} s", start.elapsed().as_secs_f64());
    Ok(cpu * 100_000.0 / operations.max(1) as f64)
}

/// Runs activities under a write load and collects the results.
struct ActivityRunner<'a> {
    options: &'a Options,
    servers: &'a Servers,
    writes: Load,
    activities: Vec<ActivityResult>,
}

impl ActivityRunner<'_> {
    /// Measures `activity` if its phase is selected.
    async fn run(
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
