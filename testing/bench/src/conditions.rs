//! Describes the conditions of a measurement: the command, the versions and the machine.

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use hstore_harness::shell;
use tokio::time::timeout;

use crate::etcd::REQUEST_TIMEOUT;
use crate::runner::Runner;
use crate::security::{self, Security};
use crate::statistics::median;
use crate::system::System;

/// Returns the conditions as list items. Deselects an optional system that cannot be started.
pub(crate) async fn describe(runner: &mut Runner) -> Result<String> {
    let mut versions = Vec::new();
    for system in std::mem::take(&mut runner.systems) {
        if let Some(version) = system.tolerate(version(system, &runner.binaries).await)? {
            runner.systems.push(system);
            versions.push(version);
        }
    }
    ensure!(
        !versions.is_empty(),
        "nothing to measure: no selected --rival could be started"
    );
    let command = &runner.command;
    let versions = versions.join(", ");
    let machine = machine(sync_ms(&runner.binaries)?);
    let mut text =
        format!("- command: `{command}`\n- versions: {versions}\n- machine: {machine}\n");
    if runner.security == Security::Authenticated {
        writeln!(text, "- security: {}", security::DESCRIPTION)?;
    }
    Ok(text)
}

/// Measures the median latency of a 4 KiB append plus `fdatasync`, in milliseconds.
fn sync_ms(dir: &Path) -> Result<f64> {
    let mut file = tempfile::tempfile_in(dir)?;
    let mut times = Vec::new();
    for _ in 0..200 {
        let start = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        times.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    median(times).context("nothing was measured")
}

fn machine(sync_ms: f64) -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = fs::read_to_string("/proc/meminfo")
        .ok()
        .and_then(|text| {
            let line = text.lines().next()?.to_owned();
            line.split_ascii_whitespace().nth(1)?.parse::<u64>().ok()
        })
        .map_or(0, |kib| kib >> 20);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let kernel: Vec<_> = kernel.trim().split('.').take(2).collect();
    format!(
        "{cores} cores, {memory} GiB of memory, Linux {}; an append of 4 KiB with fdatasync takes \
         {sync_ms:.2} ms (median)",
        kernel.join(".")
    )
}

/// Returns the system's name and the version that its binary reports, and hstore's Cargo profile.
async fn version(system: System, binaries: &Path) -> Result<String> {
    let program = system.program(binaries);
    let path = program.display();
    let mut command = tokio::process::Command::new(&program);
    command.arg("--version").stdin(Stdio::null());
    let output = timeout(REQUEST_TIMEOUT, command.kill_on_drop(true).output())
        .await
        .with_context(|| format!("`{path} --version` timed out"))?
        .with_context(|| format!("cannot start {path}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let number = version_number(&text);
    let mut version = format!("{} {number}", system.name());
    if system == System::Hstore {
        let profile = cargo_profile(&program).unwrap_or_else(|| "unknown".to_owned());
        let is_static = shell::is_static(&program).unwrap_or(false);
        let linkage = if is_static { ", static" } else { "" };
        write!(version, " (Cargo profile: {profile}{linkage})")?;
    }
    Ok(version)
}

/// Returns the first line of `--version` from its first number on, which includes hstore's commit.
fn version_number(output: &str) -> String {
    let words = output.lines().next().unwrap_or_default().split(' ');
    let words = words.map(|word| word.strip_prefix('v').unwrap_or(word));
    let rest = words.skip_while(|word| !word.starts_with(|first: char| first.is_ascii_digit()));
    rest.collect::<Vec<_>>().join(" ")
}

/// Returns the profile of a binary that is still in Cargo's output directory.
fn cargo_profile(program: &Path) -> Option<String> {
    let program = program.canonicalize().ok()?;
    let dir = program.parent().filter(|dir| dir.join("deps").is_dir())?;
    let name = dir.file_name()?.to_str()?;
    Some(if name == "debug" { "dev" } else { name }.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_has_the_number_and_the_commit() {
        for (output, expected) in [
            ("etcd Version: 3.5.30\nGit SHA: 1\n", "3.5.30"),
            ("hstore-server 0.2.0 (1a2b3c4d)\n", "0.2.0 (1a2b3c4d)"),
            ("other v1.2\n", "1.2"),
        ] {
            assert_eq!(version_number(output), expected);
        }
    }

    #[test]
    fn profile_is_known_only_in_cargo_output_directory() {
        let target = tempfile::tempdir().unwrap();
        let path = |name| target.path().join(name);
        fs::create_dir_all(path("dist/deps")).unwrap();
        fs::write(path("dist/server"), "").unwrap();
        fs::write(path("copy"), "").unwrap();
        std::os::unix::fs::symlink(path("dist/server"), path("link")).unwrap();
        assert_eq!(cargo_profile(&path("link")).as_deref(), Some("dist"));
        assert_eq!(cargo_profile(&path("copy")), None);
    }
}
