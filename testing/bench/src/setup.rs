//! The options and steps that several benchmarks share.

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
use crate::{chart, document, report};

const ARCHIVE_TIMEOUT: Duration = Duration::from_mins(5);

/// Selects the binaries to measure.
#[derive(Debug, clap::Args)]
pub(crate) struct Setup {
    /// Measure this server binary instead of building one, and update no document.
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Update the documents even with --server, which must be an optimized build of this tree.
    #[arg(long, requires = "server")]
    publish: bool,
    /// Skip the build and use the optimized binaries next to this executable.
    #[arg(long, hide = true)]
    pub(crate) built: bool,
}

impl Setup {
    /// Returns whether this tree's server is measured, whose results may be published.
    pub(crate) fn is_own_build(&self) -> bool {
        self.server.is_none() || self.publish
    }

    /// Builds the optimized binaries, and runs `measure` with a directory that links to those of
    /// `systems` and holds the data of all clusters.
    pub(crate) fn run(
        &self,
        systems: &[System],
        measure: impl AsyncFnOnce(&Path) -> Result<()>,
    ) -> Result<()> {
        if !self.built {
            // An unoptimized load generator would be the bottleneck.
            return shell::rebuild_and_exec("dist", self.server.is_none());
        }
        let directory = self.link_binaries(systems)?;
        let measuring = Box::pin(measure(directory.path()));
        hstore_harness::runtime()?.block_on(interrupt::cancel_on_signal(measuring))
    }

    /// Like `run`, and prints the table that `measure` returns with the conditions of `task`. For
    /// this tree's server, they replace `section` of docs/benchmarks.md.
    pub(crate) fn publish(
        &self,
        section: &str,
        task: &str,
        systems: &[System],
        measure: impl AsyncFnOnce(&Path) -> Result<String>,
    ) -> Result<()> {
        self.run(systems, async |binaries| {
            let conditions = conditions(task, systems, binaries).await?;
            let text = format!("{conditions}\n{}", measure(binaries).await?);
            println!("\n{text}");
            if self.is_own_build() {
                document::write_section(document::PATH, section, &text)?;
            }
            Ok(())
        })
    }

    fn link_binaries(&self, systems: &[System]) -> Result<TempDir> {
        let directory = TempDir::with_prefix_in("bench-", shell::target()?)?;
        let server = match &self.server {
            Some(server) => std::path::absolute(server)?,
            None => shell::sibling_binary("hstore-server")?,
        };
        ensure!(
            server.is_file(),
            "{} is missing; pass the server binary as --server",
            server.display()
        );
        symlink(server, System::Hstore.program(directory.path()))?;
        if systems.contains(&System::Etcd) {
            let link = System::Etcd.program(directory.path());
            symlink(tools::find("etcd", "etcd")?, link)?;
        }
        Ok(directory)
    }
}

/// Returns the list items that state how `task` measures `systems`.
pub(crate) async fn conditions(task: &str, systems: &[System], binaries: &Path) -> Result<String> {
    let mut versions = Vec::new();
    for system in systems {
        versions.push(system.version(binaries).await?);
    }
    let (command, sync_ms) = (format!("cargo xtask {task}"), report::sync_ms(binaries)?);
    Ok(report::conditions(&command, &versions, sync_ms))
}

/// The options of a comparison with etcd that has a section in docs/benchmarks.md.
#[derive(clap::Args)]
#[command(after_help = "With --only, no document is updated.")]
pub(crate) struct Comparison {
    /// Measure only this store.
    #[arg(long, value_parser = ["etcd", "hstore"])]
    only: Option<String>,
    #[command(flatten)]
    pub(crate) setup: Setup,
}

impl Comparison {
    /// Returns the selected stores in measurement order.
    pub(crate) fn systems(&self) -> Vec<System> {
        let mut systems = System::ALL.to_vec();
        systems.retain(|system| self.only.as_ref().is_none_or(|only| only == system.name()));
        systems
    }

    /// Returns whether both etcd and this tree's server are measured.
    pub(crate) fn is_full_run(&self) -> bool {
        self.only.is_none() && self.setup.is_own_build()
    }

    /// Prints `text`. After a full run, it also replaces `section` of `page`.
    pub(crate) fn report(&self, page: &str, section: &str, text: &str) -> Result<()> {
        println!("\n{text}");
        if self.is_full_run() {
            document::write_section(page, section, text)?;
            chart::update()?;
        }
        Ok(())
    }

    /// Runs `measure` with the stores and the directory of their binaries, and reports its result
    /// with the conditions of the run.
    pub(crate) fn publish(
        &self,
        section: &str,
        task: &str,
        measure: impl AsyncFnOnce(&[System], &Path) -> Result<String>,
    ) -> Result<()> {
        let systems = self.systems();
        self.setup.run(&systems, async |binaries| {
            let conditions = conditions(task, &systems, binaries).await?;
            let results = measure(&systems, binaries).await?;
            self.report(document::PATH, section, &(conditions + &results))
        })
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
