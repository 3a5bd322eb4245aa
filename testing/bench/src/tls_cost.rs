//! `cargo xtask tls-cost`: compares hstore's CPU time per put with and without TLS.
//!
//! Each round measures two fresh clusters back to back, and the rounds alternate their order. The
//! result is the median of the rounds' ratios, which a drift in the machine's speed hardly affects.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use hstore_harness::{interrupt, shell};

use crate::cluster::Cluster;
use crate::generator::Pace;
use crate::layout::Layout;
use crate::operation::{Dataset, Operation};
use crate::results::{Metric, Phase, median};
use crate::system::System;
use crate::{compare, document, report};

const CLIENTS: usize = 256;
const NODES: usize = 3;
const VALUE_BYTES: usize = 256;
const COST_PERCENT_MAX: f64 = 15.0;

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
    /// Measure this server binary instead of building one, and do not update docs/benchmarks.md.
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Skip the build and use the optimized binaries next to this executable.
    #[arg(long, hide = true)]
    built: bool,
}

/// Runs the comparison and writes the report. Fails if TLS costs more than `COST_PERCENT_MAX`.
pub(crate) fn run(options: &Options) -> Result<()> {
    if !options.built {
        return shell::rebuild_and_exec("dist", options.server.is_none());
    }
    let runtime = hstore_harness::runtime()?;
    runtime.block_on(interrupt::cancel_on_signal(Box::pin(compare(options))))
}

async fn compare(options: &Options) -> Result<()> {
    let directory = compare::link_server(options.server.as_deref())?;
    let binaries = directory.path();
    let mut costs = Vec::new();
    for round in 1..=options.rounds {
        let is_tls_first = round % 2 == 0;
        let mut plain = measure(options, binaries, is_tls_first).await?;
        let mut tls = measure(options, binaries, !is_tls_first).await?;
        if is_tls_first {
            std::mem::swap(&mut plain, &mut tls);
        }
        let cost = (tls / plain - 1.0) * 100.0;
        println!(
            "round {round} of {}: {plain:.1} µs per put, {tls:.1} µs with TLS ({cost:+.1}%)",
            options.rounds
        );
        costs.push(cost);
    }
    costs.sort_by(f64::total_cmp);
    let (lowest, highest) = (costs[0], costs[costs.len() - 1]);
    let cost = median(costs);
    let command = format!(
        "cargo xtask tls-cost --rounds {} --seconds {} --keys {}",
        options.rounds, options.seconds, options.keys
    );
    let version = System::Hstore.version(binaries).await?;
    let text = format!(
        "## Cost of TLS\n\n\
         TLS changes hstore's CPU time per put by **{cost:+.1}%**. This is the median of rounds \
         that range from {lowest:+.1}% to {highest:+.1}%.\n\
         Each round runs a fresh cluster with and one without TLS, in alternating order.\n\n\
         {}- load: {NODES} nodes, {CLIENTS} clients, {VALUE_BYTES}-byte values\n",
        report::conditions(&command, &[version], report::sync_ms(binaries)?),
    );
    println!("\n{text}");
    if options.server.is_none() {
        document::write_section("tls-cost", &text)?;
    }
    ensure!(
        cost <= COST_PERCENT_MAX,
        "TLS costs {cost:.1}% more CPU per put, above the limit of {COST_PERCENT_MAX}%; profile \
         the server, or rerun on an idle machine if the rounds disagree"
    );
    Ok(())
}

/// Returns the CPU time per put, in microseconds.
async fn measure(options: &Options, binaries: &Path, uses_tls: bool) -> Result<f64> {
    let dataset = Dataset {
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
