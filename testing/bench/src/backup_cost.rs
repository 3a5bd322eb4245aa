//! `cargo xtask bench-backup`: compares put latency with and without continuous backup.
//!
//! Each run gets a fresh cluster. The archive is a directory on the nodes' disk, so it competes with
//! their WALs.
//!
//! Invariant: a run with backup counts only if the archive holds all of its writes.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::generator::{Load, Pace};
use crate::operation::{Dataset, Operation};
use crate::paired;
use crate::setup::{Setup, enable_backup, wait_for_archive};
use crate::system::System;

const NODES: usize = 3;
const VALUE_BYTES: usize = 256;
const LOADS: [(&str, Pace); 2] = [
    ("1,000 puts/s", Pace::Open(1000)),
    ("64 clients", Pace::Closed(64)),
];

/// Options of `bench-backup`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of pairs of runs to take the median of.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each load, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of keys.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    #[command(flatten)]
    setup: Setup,
}

/// The p99 latency under each load, in milliseconds.
type Sample = [f64; LOADS.len()];

/// Runs the benchmark and publishes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let (rounds, seconds, keys) = (options.rounds, options.seconds, options.keys);
    let task = format!("bench-backup --rounds {rounds} --seconds {seconds} --keys {keys}");
    let measure = async |binaries: &Path| measure(options, binaries).await;
    options
        .setup
        .publish("backup", &task, &[System::Hstore], measure)
}

async fn measure(options: &Options, binaries: &Path) -> Result<String> {
    let run = async |has_backup| run_cluster(options, binaries, has_backup).await;
    let effects = paired::measure("backup", options.rounds, run).await?;
    let mut table = format!(
        "| {NODES} nodes, {VALUE_BYTES}-byte values | put p99 without backup | with backup | \
         median change | range |\n| --- | --- | --- | --- | --- |\n"
    );
    for ((load, _pace), p99) in LOADS.iter().zip(effects) {
        let (without, with, change) = (p99.without, p99.with, p99.change_percent);
        writeln!(
            table,
            "| {load} | {without:.2} ms | {with:.2} ms | {change:+.1}% | {:+.1}% to {:+.1}% |",
            p99.change_percent_min, p99.change_percent_max
        )?;
    }
    Ok(table)
}

async fn run_cluster(options: &Options, binaries: &Path, has_backup: bool) -> Result<Sample> {
    let dataset = Dataset {
        first_key: 0,
        keys: options.keys,
        value_bytes: VALUE_BYTES,
    };
    let archive = TempDir::with_prefix_in("archive-", binaries)?;
    let cluster = Cluster::start_hstore(NODES, binaries).await?;
    let (servers, address) = (cluster.servers(), &cluster.addresses[0]);
    servers.fill(dataset).await?;
    if has_backup {
        enable_backup(binaries, address, archive.path()).await?;
    }
    let mut sample = Sample::default();
    for (p99, (_name, pace)) in sample.iter_mut().zip(LOADS) {
        let load = Load {
            operation: Operation::Put,
            pace,
            dataset,
            duration: Duration::from_secs(options.seconds),
        };
        let latency = servers.drive(load).await?.latency;
        *p99 = latency.value_at_quantile(0.99) as f64 / 1000.0;
    }
    if has_backup {
        wait_for_archive(binaries, address, archive.path()).await?;
    }
    Ok(sample)
}
