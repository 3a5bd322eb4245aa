//! `cargo xtask failover`: measures write downtime of hstore and etcd during failures and restarts.
//!
//! Invariants:
//! - Both systems run with default settings, the same load and the same sequence of events.
//! - A gap starts at the last write acknowledged before the event.
//! - The output states which measurements could not be run.

mod events;
pub(crate) mod load;
mod table;

use std::path::PathBuf;

use anyhow::{Context, Result};
use hstore_harness::fleet::{Flavor, FleetConfig};
use hstore_harness::{interrupt, shell, tools};

use self::events::Gaps;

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
}

/// Runs the measurements and prints the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    if !options.built {
        return shell::rebuild_and_exec("dist", options.server.is_none());
    }
    let runtime = hstore_harness::runtime()?;
    let table = runtime.block_on(interrupt::cancel_on_signal(measure(options)))?;
    println!("\n{table}");
    Ok(())
}

async fn measure(options: &Options) -> Result<String> {
    let server = match &options.server {
        Some(server) => server.clone(),
        None => shell::sibling_binary("hstore-server")?,
    };
    let only = options.only.as_deref();
    let mut systems = vec![("hstore", Flavor::Hstore, server)];
    let mut columns = Vec::new();
    let mut notes = Vec::new();
    match tools::find("etcd", "etcd") {
        Ok(etcd) => systems.push(("etcd", Flavor::Etcd, etcd)),
        Err(error) => notes.push(format!("etcd: not run: {error}")),
    }
    systems.retain(|(name, ..)| only.is_none_or(|only| only == *name));
    for (name, flavor, server) in systems {
        let config = FleetConfig {
            flavor,
            quiet: true,
            ..FleetConfig::new(server, events::NODES)
        };
        let gaps: Gaps = events::measure(name, config, options.rounds, options.kills_only)
            .await
            .context(name)?;
        columns.push((name, gaps));
    }
    Ok(table::render(&columns, options.rounds, &notes))
}
