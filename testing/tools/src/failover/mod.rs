//! `cargo xtask failover`: measures write downtime of hstore and etcd during failures and restarts.
//!
//! Invariants:
//! - Both systems run with default settings, the same load and the same sequence of events.
//! - A gap starts at the last write acknowledged before the event.
//! - The output states which measurements could not be run.

mod events;
pub(crate) mod load;
mod starvation;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use hstore_harness::fleet::{Flavor, FleetConfig};
use hstore_harness::{interrupt, shell, tools};
use hstore_term::units::duration_arg;

use self::events::Gaps;

/// The systems take turns, each on new clusters, so that a change in the machine's speed affects both.
const ROUNDS_PER_TURN: usize = 3;

/// Options of `failover`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of times to repeat each event.
    #[arg(long, default_value_t = 50)]
    rounds: usize,
    /// Measure only this system.
    #[arg(long, value_parser = ["etcd", "hstore"])]
    only: Option<String>,
    /// Skip the build and use the optimized binaries next to this executable.
    #[arg(long, hide = true)]
    built: bool,
    /// Measure only the leader kill and the restart that follows it.
    #[arg(long)]
    kills_only: bool,
    /// Measure this server binary instead of building one.
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Instead, count failed requests and elections during this long a CPU starvation, such as 5m.
    #[arg(long, value_name = "TIME", value_parser = duration_arg)]
    #[arg(conflicts_with_all = ["rounds", "only", "kills_only"])]
    starve: Option<Duration>,
    /// Starve a cluster of this server binary at the same time, and fail if it does better.
    #[arg(long, value_name = "PATH", requires = "starve")]
    baseline: Option<PathBuf>,
    /// Number of busy threads per CPU.
    #[arg(long, default_value_t = 32, requires = "starve")]
    busy_threads: usize,
}

/// Runs the measurements and prints the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    if !options.built {
        return shell::rebuild_and_exec("dist", options.server.is_none());
    }
    let runtime = hstore_harness::runtime()?;
    let server = match &options.server {
        Some(server) => server.clone(),
        None => shell::sibling_binary("hstore-server")?,
    };
    if let Some(duration) = options.starve {
        let servers: Vec<_> = [server]
            .into_iter()
            .chain(options.baseline.clone())
            .collect();
        let starving = starvation::run(&servers, duration, options.busy_threads);
        return runtime.block_on(interrupt::cancel_on_signal(starving));
    }
    let table = runtime.block_on(interrupt::cancel_on_signal(measure(options, server)))?;
    println!("\n{table}");
    Ok(())
}

async fn measure(options: &Options, server: PathBuf) -> Result<String> {
    let only = options.only.as_deref();
    let mut systems = vec![("hstore", Flavor::Hstore, server)];
    let mut notes = Vec::new();
    match tools::find("etcd", "etcd") {
        Ok(etcd) => systems.push(("etcd", Flavor::Etcd, etcd)),
        Err(error) => notes.push(format!("etcd: not run: {error}")),
    }
    systems.retain(|(name, ..)| only.is_none_or(|only| only == *name));
    let mut columns: Vec<_> = systems
        .iter()
        .map(|(name, ..)| (*name, Gaps::new()))
        .collect();
    for first in (1..=options.rounds).step_by(ROUNDS_PER_TURN) {
        let last = options.rounds.min(first + ROUNDS_PER_TURN - 1);
        for ((name, flavor, server), (_, gaps)) in systems.iter().zip(&mut columns) {
            let config = FleetConfig {
                flavor: *flavor,
                quiet: true,
                ..FleetConfig::new(server.clone(), events::NODES)
            };
            events::measure(name, config, first..=last, options.kills_only, gaps)
                .await
                .context(*name)?;
        }
    }
    Ok(table::render(&columns, options.rounds, &notes))
}
