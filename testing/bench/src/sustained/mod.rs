//! `cargo xtask bench-sustained`: measures minutes of updates with compaction, a snapshot and a
//! joining node. docs/benchmarks.md describes the method.
//!
//! Invariants:
//! - A report has only the results of one command, whose rounds alternate the order of the stores.
//! - The run is refused or stopped before it fills the disk.

mod chart;
mod maintenance;
mod report;
mod run;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::value_parser;
use hstore_harness::shell;
use tokio::time::sleep;

use crate::compare::KEY_BYTES;
use crate::generator::{Load, Pace};
use crate::operation::{self, Dataset, Operation};
use crate::setup::{self, Comparison};
use crate::{disk_usage, document};

const NODES: usize = 3;

/// Relative to the report.
const IMAGE_PATH: &str = "images/sustained.svg";

/// The run stops when less disk space than this is free.
const DISK_RESERVE_BYTES: u64 = 2 << 30;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Options of `bench-sustained`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of keys.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..))]
    keys: u32,
    /// Value size, in bytes.
    #[arg(long, default_value_t = 4096, value_parser = operation::parse_value_bytes)]
    value_bytes: usize,
    /// Number of clients, each with one put in flight.
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Send this number of puts per second instead, and update no document.
    #[arg(long, conflicts_with = "clients", value_parser = value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Number of rounds to take the median of.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 600, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    #[command(flatten)]
    comparison: Comparison,
}

impl Options {
    fn load(&self) -> Load {
        Load {
            operation: Operation::Put,
            pace: self
                .rate
                .map_or(Pace::Closed(self.clients.into()), Pace::Open),
            dataset: Dataset {
                first_key: 0,
                keys: self.keys.into(),
                value_bytes: self.value_bytes,
            },
            duration: Duration::from_secs(self.seconds.into()),
        }
    }

    /// Returns the command line that identifies the workload.
    fn task(&self) -> String {
        let pace = match self.rate {
            Some(rate) => format!("--rate {rate}"),
            None => format!("--clients {}", self.clients),
        };
        format!(
            "bench-sustained --keys {} --value-bytes {} {pace} --rounds {} --seconds {}",
            self.keys, self.value_bytes, self.rounds, self.seconds
        )
    }
}

/// Measures the selected stores, and publishes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    ensure!(options.value_bytes > 0, "--value-bytes must be at least 1");
    let (comparison, task, load) = (&options.comparison, options.task(), options.load());
    let systems = comparison.systems();
    comparison.setup.run(&systems, async |binaries| {
        check_space(
            binaries,
            (NODES as u64 + 1) * retained_bytes(load.dataset, 0),
        )?;
        let name = task.replacen(" --", "/", 1).replace(" --", "_");
        let dir = shell::target()?.join(name.replace(' ', "-"));
        fs::create_dir_all(dir.join("images"))?;
        let conditions = setup::conditions(&task, &systems, binaries).await?;
        let (mut order, mut outcomes) = (systems.clone(), Vec::new());
        for round in 1..=options.rounds {
            for &system in &order {
                println!("\nround {round}: {}", system.name());
                let outcome = tokio::select! {
                    outcome = Box::pin(run::measure(system, load, binaries)) => outcome?,
                    error = watch_space(binaries) => return Err(error),
                };
                let path = dir.join(format!("{}-{round}.md", system.name()));
                fs::write(path, report::windows(&outcome))?;
                outcomes.push((system, outcome));
            }
            order.reverse();
        }
        let text = conditions + &report::summary(&outcomes)?;
        let svg = chart::draw(&outcomes[..systems.len()])?;
        fs::write(dir.join("summary.md"), &text)?;
        fs::write(dir.join(IMAGE_PATH), &svg)?;
        println!("\n{text}\nwritten to {}", dir.display());
        if comparison.is_full_run() && options.rate.is_none() {
            fs::write(shell::root().join("docs").join(IMAGE_PATH), svg)?;
            document::write_section(document::PATH, "sustained", &text)?;
        }
        Ok(())
    })
}

/// A store must keep every key's version at the compacted revision, and all later puts.
fn retained_bytes(dataset: Dataset, later_puts: u64) -> u64 {
    (dataset.keys + later_puts) * (KEY_BYTES + dataset.value_bytes as u64)
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

fn check_space(dir: &Path, data_bytes: u64) -> Result<()> {
    let (free, needed) = (
        disk_usage::free_bytes(dir)?,
        data_bytes + DISK_RESERVE_BYTES,
    );
    ensure!(
        free >= needed,
        "stopped before the disk fills: {} has {} MiB free, but at least {} MiB are needed; free \
         some space, or lower --keys, --value-bytes or --rate",
        dir.display(),
        free >> 20,
        needed >> 20
    );
    Ok(())
}

/// Returns when the disk is almost full.
async fn watch_space(dir: &Path) -> anyhow::Error {
    loop {
        if let Err(error) = check_space(dir, 0) {
            return error;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_is_refused_without_enough_disk_space() {
        let error = check_space(Path::new("."), 1 << 63).unwrap_err();
        assert!(error.to_string().contains("lower --keys"), "{error}");
    }
}
