//! `cargo xtask soak`: the long versions of the fault tests that CI runs briefly.

use std::time::Instant;

use anyhow::{Result, ensure};

use crate::shell;

/// Arguments of `cargo xtask`, one run per entry. Each tool tests that it accepts its entries.
pub const RUNS: [&str; 9] = [
    "sim --seeds 5000",
    "sim --scenario all --seeds 20",
    "sim replay --seed 1 --seeds 100",
    "sim weather --seeds 500",
    "chaos --rounds kill=500,power=300",
    "chaos --duration 30m",
    "chaos --duration 10m --nodes 5",
    "kubernetes --rounds 10",
    "upgrade --hold 1m",
];

/// Further runs of the tools. The length of [`RUNS`] is part of a released interface.
pub const ADDITIONAL_RUNS: &[&str] = &["takeover --rounds 100"];

/// The runs that the runner executes itself.
const OWN_RUNS: [&str; 3] = [
    "test --profile ci simultaneous_starts_found_exactly_one_cluster",
    "test --profile ci random_points_under_load",
    "test --profile ci restorable_archive_restores",
];

/// Arguments of `cargo`. The test needs `.ci/install-tools patroni`.
const PATRONI: &str = "test --package hstore-e2e --test it -- --ignored patroni";

/// Arguments of `cargo`. The tests print their counts and times, so they run one at a time.
const DAMAGE_MATRIX: &str =
    "test --package hstore-e2e --test it -- --ignored --nocapture --test-threads=1 damage_matrix";

/// Executes every run, even after a failure, and reports those that failed.
pub(crate) fn run() -> Result<()> {
    let mut failed = Vec::new();
    let tasks = OWN_RUNS
        .into_iter()
        .chain(RUNS)
        .chain(ADDITIONAL_RUNS.iter().copied());
    let tasks = tasks.map(|run| format!("xtask {run}"));
    for run in tasks.chain([DAMAGE_MATRIX, PATRONI].map(str::to_owned)) {
        println!("soak: cargo {run}");
        let start = Instant::now();
        let mut command = shell::cargo();
        command.env("HSTORE_TEST_BOOTSTRAP_ROUNDS", "100");
        command.env("HSTORE_TEST_RESTORE_POINTS", "100");
        command.env("HSTORE_TEST_ARCHIVE_SEEDS", "0..200");
        if let Err(error) = shell::run(command.args(run.split(' '))) {
            failed.push(format!("{error:#}"));
        }
        println!("soak: `{run}` took {} s", start.elapsed().as_secs());
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

#[test]
fn own_runs_are_valid_command_lines() {
    use clap::Parser as _;
    for run in OWN_RUNS {
        crate::Task::try_parse_from(format!("xtask {run}").split(' ')).unwrap();
    }
}
