//! `cargo xtask bench count`: compares the instruction counts of request-path microbenchmarks with
//! a checked-in baseline. Unlike timings, instruction counts are stable on a shared machine.
//!
//! Each benchmark runs twice under valgrind with different iteration counts. Subtracting the
//! results removes the setup cost.
//!
//! Invariants:
//! - The task fails, naming the benchmark, if a count exceeds the tolerance or has no baseline.
//! - Nothing is written without `--update`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use hstore_harness::baseline::{Baseline, Measurement};
use hstore_harness::{parallel, shell};

/// Allowed increase in percent, which absorbs changes in code layout.
const TOLERANCE: u64 = 5;

const BASELINE: Baseline = Baseline::new(
    "docs/counts.txt",
    "count",
    "Instructions per operation",
    TOLERANCE,
);

/// Iterations of the two runs. Both are multiples of 32, the number of commands per log entry.
const SHORT_RUN: u64 = 2048;
const LONG_RUN: u64 = 10_240;

/// Number of concurrent valgrind processes.
const JOBS: usize = 2;

/// Options of `count`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Rewrite the baseline instead of comparing with it.
    #[arg(long)]
    update: bool,
    /// Run only benchmarks whose name contains one of these strings.
    names: Vec<String>,
}

/// Counts instructions, then checks or updates the baseline.
pub(crate) fn run(options: &Options) -> Result<()> {
    if !shell::succeeds("valgrind", &["--version"]) {
        bail!("cannot run valgrind; install the valgrind package");
    }
    if options.update && !options.names.is_empty() {
        bail!("--update rewrites the whole baseline and cannot be combined with a name filter");
    }
    let program = build()?;
    let mut benchmarks = list_benchmarks(&program)?;
    benchmarks.retain(|benchmark| {
        let filters = &options.names;
        filters.is_empty() || filters.iter().any(|part| benchmark.name.contains(part))
    });
    let counts = parallel::map(JOBS, &benchmarks, |it| per_operation(&program, &it.name));
    for (benchmark, count) in benchmarks.iter_mut().zip(counts) {
        benchmark.value = count?;
    }
    if options.update {
        BASELINE.update(&benchmarks)
    } else {
        BASELINE.check(&benchmarks)
    }
}

fn build() -> Result<PathBuf> {
    let mut build = shell::cargo();
    build.args([
        "build",
        "--profile=dist",
        "--locked",
        "--package",
        "hstore-storage",
    ]);
    build.args(["--bin", "hstore-micro", "--features", "micro"]);
    shell::run(&mut build)?;
    Ok(shell::target()?.join("dist").join("hstore-micro"))
}

fn list_benchmarks(program: &Path) -> Result<Vec<Measurement>> {
    let text = shell::read(&mut Command::new(program))?;
    let benchmarks = text.lines().map(|line| {
        let (name, operation) = line.split_once('\t').context("expected two fields")?;
        Ok(Measurement::new(name, 0, operation))
    });
    benchmarks.collect()
}

fn per_operation(program: &Path, name: &str) -> Result<u64> {
    let few = instructions(program, name, SHORT_RUN)?;
    let many = instructions(program, name, LONG_RUN)?;
    Ok(many.saturating_sub(few) / (LONG_RUN - SHORT_RUN))
}

/// Returns the total instruction count of one benchmark process.
fn instructions(program: &Path, name: &str, operations: u64) -> Result<u64> {
    let mut command = Command::new("valgrind");
    command
        .args(["--tool=cachegrind", "--cache-sim=no"])
        .arg("--cachegrind-out-file=/dev/null")
        .arg(program)
        .arg(name)
        .arg(operations.to_string());
    let output = command.output().context("cannot start valgrind")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        bail!("{name} under valgrind: {}\n{stderr}", output.status);
    }
    parse_count(&stderr).with_context(|| format!("valgrind printed no count for {name}:\n{stderr}"))
}

/// Parses the count from valgrind's summary line: `==1== I   refs:      1,234`.
fn parse_count(stderr: &str) -> Option<u64> {
    let line = stderr.lines().find(|line| line.contains("refs:"))?;
    let (_label, number) = line.split_once("refs:")?;
    let digits: String = number.chars().filter(char::is_ascii_digit).collect();
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_count_from_valgrind_output() {
        let stderr = "==7== Cachegrind\n==7== \n==7== I   refs:      12,345,678\n";
        assert_eq!(parse_count(stderr), Some(12_345_678));
        assert_eq!(parse_count("==7== I refs:        9\n"), Some(9));
        assert_eq!(parse_count("==7== nothing\n"), None);
    }
}
