//! `cargo xtask deploy-check`: builds a Debian package and runs `packaging/check` on it.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::target::Target;
use super::{PROGRAMS, deb, tree};
use crate::shell;

/// The scripts in `packaging/check`, shortest first.
pub(crate) const DEPLOYMENTS: [&str; 7] = [
    "chart",
    "monitoring",
    "systemd",
    "compose",
    "replicas",
    "kubelet",
    "applications",
];

/// Options of `deploy-check`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The deployments to run.
    #[arg(value_parser = DEPLOYMENTS, default_values = DEPLOYMENTS)]
    deployments: Vec<String>,
    /// Use the binaries in this directory instead of building static, optimized ones.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut target = Target {
        is_static: true,
        ..Target::HOST
    };
    let binaries = match &options.binaries {
        Some(dir) => dir.clone(),
        None => target.build("dist")?,
    };
    target.is_static = shell::is_static(&binaries.join(PROGRAMS[0]))?;
    let scratch = tempfile::tempdir()?;
    let prefix = scratch.path().join("prefix");
    tree::write(target, &binaries, &prefix)?;
    let package = deb::build(target, &prefix, scratch.path(), &["-Znone"])?;
    for deployment in &options.deployments {
        shell::run(
            Command::new(shell::root().join("packaging/check/run"))
                .env("CARGO_TARGET_DIR", shell::target()?)
                .arg(deployment)
                .arg(&package),
        )?;
    }
    Ok(())
}
