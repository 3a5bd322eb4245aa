//! `cargo xtask bench backup`: compares put latency with and without continuous backup.
//!
//! Each run gets a fresh cluster. The archive is a directory on the nodes' disk, so it competes with
//! their WALs.
//!
//! Invariant: a run with backup counts only if the archive holds all of its writes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::wait::eventually;
use hstore_harness::{launch, shell};
use tempfile::TempDir;

use crate::etcd::revision;
use crate::generator::{Load, Pace};
use crate::markdown::{self, cell};
use crate::operation::{Dataset, Operation};
use crate::rounds::{Figure, Rounds, figure};
use crate::runner::Runner;
use crate::statistics::millis;
use crate::system::System;

const NODES: usize = 3;
const VALUE_BYTES: usize = 256;
const LOADS: [(&str, Pace); 2] = [
    ("1,000 puts/s", Pace::Open(1000)),
    ("64 clients", Pace::Closed(64)),
];

const WITH_BACKUP: &str = "with backup";
const CASES: [&str; 2] = ["without backup", WITH_BACKUP];

const ARCHIVE_TIMEOUT: Duration = Duration::from_mins(5);

pub(crate) async fn measure(runner: &Runner, (): &()) -> Result<String> {
    let run = async |case| run_cluster(runner, case == WITH_BACKUP).await;
    let rounds = Rounds::alternate(runner.rounds, CASES, run).await?;
    let mut rows = Vec::new();
    for (load, _pace) in LOADS {
        let [without, with] = CASES.map(|case| cell(rounds.median(case, load), 2));
        let [lowest, median, highest] = rounds.changes(CASES, load)?;
        rows.push(format!(
            "{load} | {without} ms | {with} ms | {median} | {lowest} to {highest}"
        ));
    }
    let labels = format!(
        "{NODES} nodes, {VALUE_BYTES}-byte values | put p99 without backup | with backup | \
         median change | range"
    );
    Ok(markdown::table(&labels, rows))
}

/// Returns the p99 latency under each load, in milliseconds.
async fn run_cluster(runner: &Runner, has_backup: bool) -> Result<Vec<Figure>> {
    let dataset = Dataset::new(runner.dataset.keys, VALUE_BYTES);
    let binaries = &runner.binaries;
    let archive = TempDir::with_prefix_in("archive-", binaries)?;
    let cluster = runner.start(System::Hstore, NODES).await?;
    let servers = cluster.servers();
    let address = &cluster.addresses[0];
    servers.fill(dataset).await?;
    if has_backup {
        enable_backup(binaries, address, archive.path()).await?;
    }
    let mut figures = Vec::new();
    for (name, pace) in LOADS {
        let load = Load::new(Operation::Put, pace, dataset, runner.duration);
        let latency = servers.drive(load).await?.latency;
        figures.push(figure(name, 2, millis(&latency, 0.99)));
    }
    if has_backup {
        wait_for_archive(binaries, address, archive.path()).await?;
    }
    Ok(figures)
}

/// Creates an `hstore-server` command.
pub(crate) fn server(binaries: &Path, args: &[&str]) -> Command {
    let mut command = launch::isolated(System::Hstore.program(binaries), binaries);
    command.args(args);
    command
}

/// Enables continuous backup, and waits until the archive has caught up.
pub(crate) async fn enable_backup(binaries: &Path, address: &str, archive: &Path) -> Result<()> {
    // The setting is refused until a new cluster has raised its version.
    let set = || async {
        shell::read(server(binaries, &["-h", address, "config", "set", "backup"]).arg(archive))
    };
    eventually(ARCHIVE_TIMEOUT, set).await?;
    wait_for_archive(binaries, address, archive).await
}

/// Waits until the archive reaches the current revision, without a gap.
pub(crate) async fn wait_for_archive(binaries: &Path, address: &str, archive: &Path) -> Result<()> {
    let revision = revision(address).await?;
    let check = || async {
        let list = shell::read(server(binaries, &["backup", "list", "--json"]).arg(archive))?;
        let list: serde_json::Value = serde_json::from_str(&list)?;
        let archived = list["clusters"][0]["ranges"][0]["last"]["revision"].as_i64();
        let archived = archived.context("the archive has no snapshot")?;
        ensure!(archived >= revision, "the archive is incomplete: {list}");
        Ok(())
    };
    eventually(ARCHIVE_TIMEOUT, check).await
}
