//! `cargo xtask takeover`: replaces the members of real etcd clusters with hstore, under load.
//!
//! In each `round`, the `operator` follows a seeded `plan` while `clients` and a `watcher` for each
//! member record a history. `pause` is the benchmark.
//!
//! Invariant: a round's plan depends only on its seed. The timing differs between runs.

mod clients;
mod divergence;
mod member;
mod operator;
mod pause;
mod plan;
mod removed;
mod round;
mod watcher;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use hstore_harness::fleet::{Flavor, FleetConfig};
use hstore_harness::{http, interrupt, parallel, process, shell, tools};

/// The limit of every wait. It allows for busy machines.
const DEADLINE: Duration = Duration::from_mins(1);

/// Options of `takeover`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of clusters to take over.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// Seed of the first round; each further round adds one [default: random].
    #[arg(long, conflicts_with = "pause")]
    seed: Option<u64>,
    /// Number of rounds that run at the same time.
    #[arg(long, default_value = "3", conflicts_with = "pause")]
    jobs: NonZeroUsize,
    /// Inject no faults, and measure the longest time without an acknowledged write and the peak memory.
    #[arg(long)]
    pause: bool,
    /// Size of the data for --pause.
    #[arg(long, default_value_t = 100, requires = "pause", value_parser = clap::value_parser!(u32).range(1..=4_000))]
    megabytes: u32,
    /// The server to test [default: a debug build of this tree, or an optimized one with --pause].
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// The etcd to replace [default: the one from .ci/install-tools].
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Skip the build and use the server next to this executable.
    #[arg(long, hide = true)]
    built: bool,
}

/// The two binaries that a member can run.
struct Programs {
    etcd: PathBuf,
    hstore: PathBuf,
}

impl Programs {
    fn etcd_fleet(&self, members: usize) -> FleetConfig {
        FleetConfig {
            flavor: Flavor::Etcd,
            ..FleetConfig::new(self.etcd.clone(), members as u32)
        }
    }
}

/// Runs the rounds or the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    let etcd = options
        .etcd
        .clone()
        .map_or_else(|| tools::find("etcd", "etcd"), Ok)?;
    let version = shell::read(Command::new(&etcd).arg("--version"))?;
    let hstore = match options.server.as_deref() {
        None if options.built => shell::sibling_binary("hstore-server")?,
        None if options.pause => return shell::rebuild_and_exec("dist", true),
        server => shell::server_or_debug_build(server)?,
    };
    eprintln!("takeover: {}", version.lines().next().unwrap_or_default());
    let programs = Programs { etcd, hstore };
    // Each port stays reserved by an open socket until this process exits.
    process::raise_open_file_limit()?;
    if options.pause {
        let benchmark = pause::run(&programs, options);
        return hstore_harness::runtime()?.block_on(interrupt::cancel_on_signal(benchmark));
    }
    run_rounds(&programs, options)
}

/// Runs every round, even after a failure, unless one is interrupted or cannot start.
fn run_rounds(programs: &Programs, options: &Options) -> Result<()> {
    let first = options.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let seeds: Vec<u64> = (0..options.rounds)
        .map(|round| first.wrapping_add(round.into()))
        .collect();
    println!("takeover: {} rounds from seed {first}", seeds.len());
    let is_aborted = AtomicBool::new(false);
    let outcomes = parallel::map(options.jobs.get(), &seeds, |seed| {
        ensure!(!is_aborted.load(Ordering::Relaxed), "aborted");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime
            .block_on(interrupt::cancel_on_signal(round::run(programs, *seed)))
            .inspect(|outcome| println!("takeover: {outcome}"))
            .inspect_err(|_| is_aborted.store(true, Ordering::Relaxed))
    });
    let mut failed = Vec::new();
    let mut counts = BTreeMap::<_, u32>::new();
    for outcome in outcomes {
        let round::Outcome { summary, events } = outcome?;
        failed.extend((!summary.passed()).then_some(summary.seed));
        for event in events {
            *counts.entry(event).or_default() += 1;
        }
    }
    println!("takeover: faults: {counts:?}");
    ensure!(
        failed.is_empty(),
        "seeds {failed:?} failed; repeat one with --rounds 1 --seed SEED"
    );
    println!("takeover: passed");
    Ok(())
}

/// Returns whether a member without TLS reports that it is healthy.
async fn is_healthy(address: std::net::SocketAddr) -> bool {
    let address = address.to_string();
    let response = http::fetch(&address, "GET /health", &[], "");
    let response = tokio::time::timeout(clients::REQUEST_TIMEOUT, response).await;
    matches!(response, Ok(Ok(response)) if response.status() == 200)
}
