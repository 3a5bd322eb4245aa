//! `cargo xtask tls-cost`: compares hstore's CPU time per put with and without TLS.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::cluster::Cluster;
use crate::generator::Pace;
use crate::layout::Layout;
use crate::operation::{Dataset, Operation};
use crate::results::{Metric, Phase};
use crate::setup::{Setup, conditions};
use crate::system::System;
use crate::{compare, paired};

const CLIENTS: usize = 256;
const NODES: usize = 3;
const VALUE_BYTES: usize = 256;

/// Options of `tls-cost`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of pairs of runs to take the median of.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    #[command(flatten)]
    setup: Setup,
}

/// Runs the comparison and prints the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let (rounds, seconds, keys) = (options.rounds, options.seconds, options.keys);
    let task = format!("tls-cost --rounds {rounds} --seconds {seconds} --keys {keys}");
    options.setup.run(&[System::Hstore], async |binaries| {
        let run = async |uses_tls| Ok([measure(options, binaries, uses_tls).await?]);
        let [cpu] = paired::measure("TLS", rounds, run).await?;
        let text = format!(
            "## Cost of TLS\n\n\
             TLS changes hstore's CPU time per put by **{:+.1}%**. This is the median of rounds \
             that range from {:+.1}% to {:+.1}%.\n\
             Each round runs a fresh cluster with and one without TLS, in alternating order.\n\n\
             {}- load: {NODES} nodes, {CLIENTS} clients, {VALUE_BYTES}-byte values\n",
            cpu.change_percent,
            cpu.change_percent_min,
            cpu.change_percent_max,
            conditions(&task, &[System::Hstore], binaries).await?,
        );
        println!("\n{text}");
        Ok(())
    })
}

/// Returns the CPU time per put, in microseconds.
async fn measure(options: &Options, binaries: &Path, uses_tls: bool) -> Result<f64> {
    let dataset = Dataset {
        first_key: 0,
        keys: options.keys,
        value_bytes: VALUE_BYTES,
    };
    let system = System::Hstore;
    let cluster = Cluster::start(system, Layout::local(NODES), uses_tls, binaries).await?;
    let servers = cluster.servers();
    servers.load(dataset).await?;
    cluster.wait_until_idle().await?;
    let phase = Phase::Clients(Operation::Put, Pace::Closed(CLIENTS));
    let duration = Duration::from_secs(options.seconds);
    let metrics =
        compare::measure_phase(system, &cluster, &servers, phase, dataset, duration).await?;
    Ok(metrics[&Metric::Cpu])
}
