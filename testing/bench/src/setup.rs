//! The options and steps that several benchmarks share.

use std::fmt::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::wait::eventually;
use hstore_harness::{interrupt, launch, shell, tools};
use tempfile::TempDir;

use crate::scale::activity::revision;
use crate::system::System;
use crate::{chart, compare, document, report};

const ARCHIVE_TIMEOUT: Duration = Duration::from_mins(5);

/// Selects the binaries to measure.
#[derive(clap::Args)]
pub(crate) struct Setup {
    /// Measure this server binary instead of building one.
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Skip the build and use the optimized binaries next to this executable.
    #[arg(long, hide = true)]
    built: bool,
}

/// The result of a benchmark.
pub(crate) struct Report {
    /// A Markdown table.
    pub(crate) table: String,
    /// Each goal with its measured value, and whether it was met.
    pub(crate) goals: Vec<(String, bool)>,
}

impl Setup {
    /// Runs `measure` with the directory of the binaries, and prints its report. Fails if a goal is
    /// missed.
    pub(crate) fn run<Options>(
        &self,
        measure: impl AsyncFnOnce(&Options, &Path) -> Result<Report>,
        options: &Options,
    ) -> Result<()> {
        if !self.built {
            return shell::rebuild_and_exec("dist", self.server.is_none());
        }
        let directory = self.link_binaries()?;
        let binaries = directory.path();
        let runtime = hstore_harness::runtime()?;
        let measuring = Box::pin(measure(options, binaries));
        let Report { mut table, goals } =
            runtime.block_on(interrupt::cancel_on_signal(measuring))?;
        let machine = report::machine(report::sync_ms(binaries)?);
        let etcd = runtime.block_on(System::Etcd.version(binaries))?;
        writeln!(table, "\n- machine: {machine}\n- reference: {etcd}")?;
        for (goal, is_met) in &goals {
            writeln!(
                table,
                "- {}: {goal}",
                if *is_met { "met" } else { "missed" }
            )?;
        }
        println!("\n{table}");
        ensure!(goals.iter().all(|goal| goal.1), "a goal was missed");
        Ok(())
    }

    /// Creates the directory for the data of all clusters, with links to both servers.
    fn link_binaries(&self) -> Result<TempDir> {
        let directory = compare::link_server(self.server.as_deref())?;
        symlink(tools::find("etcd", "etcd")?, directory.path().join("etcd"))?;
        Ok(directory)
    }
}

/// The options of a comparison with etcd that has a section in docs/benchmarks.md.
#[derive(clap::Args)]
#[command(after_help = "With --only or --server, docs/benchmarks.md is not updated.")]
pub(crate) struct Comparison {
    /// Measure only this store.
    #[arg(long, value_parser = ["etcd", "hstore"])]
    only: Option<String>,
    #[command(flatten)]
    setup: Setup,
}

impl Comparison {
    /// Runs `measure` with the stores and the directory of their binaries, and prints the report:
    /// `introduction`, the conditions of the run, and the result of `measure`. The report of a full
    /// run replaces `section`.
    pub(crate) fn publish(
        &self,
        section: &str,
        introduction: &str,
        task: &str,
        measure: impl AsyncFnOnce(&[System], &Path) -> Result<String>,
    ) -> Result<()> {
        let Comparison { only, setup } = self;
        if !setup.built {
            return shell::rebuild_and_exec("dist", setup.server.is_none());
        }
        let directory = setup.link_binaries()?;
        let binaries = directory.path();
        let mut systems = vec![System::Etcd, System::Hstore];
        systems.retain(|system| only.as_ref().is_none_or(|only| only == system.name()));
        let runtime = hstore_harness::runtime()?;
        let mut versions = Vec::new();
        for system in &systems {
            versions.push(runtime.block_on(system.version(binaries))?);
        }
        let command = format!("cargo xtask {task}");
        let conditions = report::conditions(&command, &versions, report::sync_ms(binaries)?);
        let measuring = Box::pin(measure(&systems, binaries));
        let results = runtime.block_on(interrupt::cancel_on_signal(measuring))?;
        let text = format!("{introduction}\n{conditions}{results}");
        println!("\n{text}");
        if only.is_none() && setup.server.is_none() {
            document::write_section(section, &text)?;
            chart::update()?;
        }
        Ok(())
    }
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
