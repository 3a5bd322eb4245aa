//! The task runner: `cargo xtask <task>`.
//!
//! It runs the repository checks and builds the packages itself, and forwards every other task to a
//! tool in `testing/`. It depends on no other workspace crate, so it compiles quickly.
//!
//! Invariants:
//! - `verify` and `tidy` never modify the source tree.
//! - A failed step explains how to fix the failure.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line tool that runs real processes on the real clock"
)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a failing test may panic"))]

pub mod baseline;
mod dist;
mod metadata;
mod portability;
pub mod processes;
mod release_check;
pub mod releases;
mod rustflags;
pub mod shell;
pub mod soak;
mod test;
mod tidy;
mod verify;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Command, CommandFactory as _, FromArgMatches as _, Parser};

/// The forwarded tasks, as `(task, binary, summary)`.
const TOOLS: &[(&str, &str, &str)] = &[
    ("bench", "hstore-bench", "Run one of the benchmarks"),
    ("chaos", "hstore-tools", "Inject faults into a real cluster"),
    ("clients", "hstore-tools", "Run third-party clients"),
    ("failover", "hstore-tools", "Measure write downtime"),
    ("host-faults", "hstore-tools", "Test descriptors and clocks"),
    (
        "kubernetes",
        "hstore-tools",
        "Run kube-apiserver under faults",
    ),
    ("local", "hstore-server", "Start three nodes and the shell"),
    ("page-check", "hstore-tools", "Test the dashboard"),
    ("rest-check", "hstore-tools", "Fuzz the REST API"),
    ("sim", "hstore-tools", "Run simulator seeds"),
    ("suites", "hstore-tools", "Run etcd's and Kubernetes' tests"),
    ("takeover", "hstore-tools", "Replace etcd members in place"),
    ("upgrade", "hstore-tools", "Upgrade from the last release"),
];

/// Development and CI tasks for hstore.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", version)]
enum Task {
    /// Run the systemd unit, the images, the chart and the alerts in private namespaces. Needs root.
    DeployCheck(dist::deploy::Options),
    /// Build the tarball, the Debian package, the RPM and their list of dependencies.
    Dist(dist::Options),
    /// Format the code and apply clippy's automatic fixes.
    Fix,
    /// Build the packaged client crate, and run a cluster installed by `cargo install --git`.
    InstallCheck {
        /// Install without optimization, which is faster.
        #[arg(long)]
        debug: bool,
    },
    /// Write the license notices of static programs for this machine, as the Dockerfile needs them.
    Notices {
        /// The installation prefix. The files go to share/licenses/hstore in it.
        prefix: PathBuf,
    },
    /// Compile for macOS, or run the code for other systems than Linux on this one.
    Portability(portability::Options),
    /// Run the checks that a release needs in addition to CI. Takes hours, and resumes.
    ReleaseCheck(release_check::Options),
    /// Run the long versions of the simulator and fault tests. Takes hours.
    Soak(soak::Options),
    /// Build everything and run every test, or a selection with --quick.
    Test(test::Options),
    /// Check repository rules: crate dependencies, file sizes, module docs and paths.
    Tidy,
    /// Run all pre-merge checks without modifying the source tree.
    Verify(verify::Options),
}

/// Runs the task named on the command line.
pub fn run() -> Result<()> {
    rustflags::restore()?;
    // A tool parses its own arguments, which includes `help TASK`.
    let name = std::env::args_os()
        .skip(1)
        .find(|word| word != "help")
        .unwrap_or_default();
    if let Some((_, binary, _)) = TOOLS.iter().find(|(task, ..)| name == *task) {
        return shell::exec(&shell::build("dev", &[binary])?.join(binary), &[]);
    }
    let tools = TOOLS
        .iter()
        .map(|(task, _, summary)| Command::new(task).about(summary));
    match Task::from_arg_matches(&Task::command().subcommands(tools).get_matches())? {
        Task::DeployCheck(options) => dist::deploy::run(&options),
        Task::Dist(options) => dist::run(&options),
        Task::Fix => verify::fix(),
        Task::InstallCheck { debug } => dist::installation(debug),
        Task::Notices { prefix } => dist::write_notices(&prefix),
        Task::Portability(options) => portability::run(&options),
        Task::ReleaseCheck(options) => release_check::run(&options),
        Task::Soak(options) => soak::run(&options),
        Task::Test(options) => test::run(&options),
        Task::Tidy => tidy::run(),
        Task::Verify(options) => verify::run(&options),
    }
}
