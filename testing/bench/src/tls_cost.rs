//! `cargo xtask tls-cost`: compares hstore's CPU time per put with and without TLS.
//!
//! Each round measures two fresh clusters back to back, and the rounds alternate their order. The
//! result is the median of the rounds' ratios, which a drift in the machine's speed hardly affects.

use std::fmt::Write as _;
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
use crate::{compare, report};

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
    /// Measure this server binary instead of building one, and do not write
    /// docs/benchmarks-tls.md.
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Skip the build and use the optimized binaries next to this executable.
    #[arg(long, hide = true)]
    built: bool,
}

/// The result of one run.
struct Sample {
    cpu_us_per_put: f64,
    puts_per_second: f64,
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
    let mut rows = String::new();
    let mut costs = Vec::new();
    for round in 1..=options.rounds {
        let is_tls_first = round % 2 == 0;
        let mut plain = measure(options, binaries, is_tls_first).await?;
        let mut tls = measure(options, binaries, !is_tls_first).await?;
        if is_tls_first {
            std::mem::swap(&mut plain, &mut tls);
        }
        let cost = (tls.cpu_us_per_put / plain.cpu_us_per_put - 1.0) * 100.0;
        println!("round {round} of {}: {cost:+.1}%", options.rounds);
        writeln!(
            rows,
            "| {round} | {:.0} | {:.0} | {:.1} | {:.1} | {cost:+.1}% |",
            plain.puts_per_second, tls.puts_per_second, plain.cpu_us_per_put, tls.cpu_us_per_put
        )?;
        costs.push(cost);
    }
    let cost = median(costs);
    let text = format!(
        "# Cost of TLS\n\n\
         TLS changes the servers' CPU time per put by **{cost:+.1}%**, the median of the rounds below.\n\n\
         Each round runs a fresh cluster with and one without TLS, in alternating order. TLS is mutual on the\n\
         client and peer ports, with supplied certificates; authentication is disabled in both clusters. CPU is\n\
         the user and system time of all servers. The load generator is that of the [benchmarks](benchmarks.md).\n\n\
         - command: `cargo xtask tls-cost --rounds {} --seconds {} --keys {}`\n\
         - machine: {}\n\
         - load: {NODES} nodes, {CLIENTS} clients, {VALUE_BYTES}-byte values\n\n\
         | round | plaintext puts/s | TLS puts/s | plaintext CPU µs/put | TLS CPU µs/put | change |\n\
         | --- | --- | --- | --- | --- | --- |\n{rows}",
        options.rounds,
        options.seconds,
        options.keys,
        report::machine(report::sync_ms(binaries)?),
    );
    println!("\n{text}");
    if options.server.is_none() {
        std::fs::write(shell::root().join("docs/benchmarks-tls.md"), text)?;
    }
    ensure!(
        cost <= COST_PERCENT_MAX,
        "TLS costs {cost:.1}% more CPU per put, above the limit of {COST_PERCENT_MAX}%; profile \
         the server, or rerun on an idle machine if the rounds disagree"
    );
    Ok(())
}

async fn measure(options: &Options, binaries: &Path, uses_tls: bool) -> Result<Sample> {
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
    Ok(Sample {
        cpu_us_per_put: metrics[&Metric::Cpu],
        puts_per_second: metrics[&Metric::PerSecond],
    })
}
