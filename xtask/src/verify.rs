//! Pre-merge checks and automatic fixes.
//!
//! Invariants:
//! - `run` never modifies the source tree.
//! - Every step runs even if an earlier one failed, so one invocation reports all failures.
//! - Each failure is reported with a remedy.

use std::fs;
use std::io::IsTerminal as _;

use anyhow::{Result, bail, ensure};

use crate::test_counts::{self, NOT_RUN_VARIABLE, Runner, TestCounts};
use crate::{shell, tidy};

/// Options of `verify`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Skip the tests.
    #[arg(long)]
    no_tests: bool,
}

/// Options of `test`.
#[derive(clap::Args)]
pub(crate) struct TestOptions {
    /// The nextest profile (`default` or `ci`).
    #[arg(long, default_value = "default")]
    profile: String,
    /// Arguments for the test runner, such as a test name filter.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

/// Runs every check and prints the failures with their remedies.
pub(crate) fn run(options: &Options) -> Result<()> {
    type Step<'a> = (&'a str, &'a str, Box<dyn Fn() -> Result<()> + 'a>);
    let mut steps: Vec<Step<'_>> = vec![
        (
            "format",
            "cargo xtask fix",
            Box::new(|| shell::run(shell::cargo().args(["fmt", "--all", "--check"]))),
        ),
        (
            "tidy",
            "see the output of `cargo xtask tidy`",
            Box::new(tidy::run),
        ),
        (
            "clippy",
            "run `cargo xtask fix`, then fix the remaining warnings",
            Box::new(|| {
                let arguments = ["clippy", "--workspace", "--all-targets", "--locked"];
                shell::run(
                    shell::cargo()
                        .args(arguments)
                        .args(["--", "-D", "warnings"]),
                )
            }),
        ),
        (
            "docs",
            "correct the doc comments reported above",
            Box::new(|| {
                let arguments = ["doc", "--workspace", "--no-deps", "--locked"];
                shell::run(
                    shell::cargo()
                        .args(arguments)
                        .env("RUSTDOCFLAGS", "-D warnings"),
                )
            }),
        ),
    ];
    if !options.no_tests {
        steps.push((
            "tests",
            "rerun a single test with `cargo xtask test NAME`",
            Box::new(|| {
                test(&TestOptions {
                    profile: "default".to_owned(),
                    rest: Vec::new(),
                })
            }),
        ));
    }
    let mut failed = Vec::new();
    for (name, remedy, step) in steps {
        println!("verify: {name}");
        if let Err(error) = step() {
            println!("verify: {name} failed: {error:#}");
            failed.push((name, remedy));
        }
    }
    if failed.is_empty() {
        println!("verify: all checks passed");
        return Ok(());
    }
    println!();
    for (name, remedy) in &failed {
        println!("verify: {name} failed; to fix: {remedy}");
    }
    bail!("{} of the checks failed", failed.len())
}

/// Applies clippy's automatic fixes and formats the code.
pub(crate) fn fix() -> Result<()> {
    let arguments = ["clippy", "--workspace", "--all-targets", "--fix"];
    shell::run(
        shell::cargo()
            .args(arguments)
            .args(["--allow-dirty", "--allow-staged"]),
    )?;
    shell::run(shell::cargo().args(["fmt", "--all"]))
}

/// Runs all tests, with nextest if it is installed, then lists those skipped on this machine and
/// prints the totals.
pub(crate) fn test(options: &TestOptions) -> Result<()> {
    // End-to-end tests run the binaries, so all of them must be up to date first.
    let binaries = shell::build_programs("dev")?;
    let notes = test_counts::empty_notes()?;
    let mut command = shell::cargo();
    command.env(shell::BUILT_VARIABLE, binaries);
    let (mut counts, mut is_success) = (TestCounts::default(), true);
    let runner = if shell::succeeds("cargo-nextest", &["nextest", "--version"]) {
        if std::env::var_os("NEXTEST_TEST_THREADS").is_none() {
            // `.config/nextest.toml` counts two slots per core.
            let slots = 2 * std::thread::available_parallelism()?.get();
            command.env("NEXTEST_TEST_THREADS", slots.to_string());
        }
        // nextest does not run doctests, and its filters do not apply to them.
        if options.rest.is_empty() {
            let arguments = ["test", "--workspace", "--doc", "--locked"];
            is_success = counts.run(Runner::Libtest, shell::cargo().args(arguments))?;
        }
        let is_set = |name| std::env::var_os(name).is_some();
        if std::io::stderr().is_terminal() && !is_set("NO_COLOR") && !is_set("CARGO_TERM_COLOR") {
            command.env("CARGO_TERM_COLOR", "always");
        }
        command
            .args(["nextest", "run", "--workspace", "--locked"])
            .args(["--profile", &options.profile])
            .args(&options.rest);
        Runner::Nextest
    } else {
        println!("cargo-nextest is not installed; falling back to `cargo test`");
        // End-to-end tests time out if they all compete for two cores, and metrics are per process.
        command
            .args(["test", "--workspace", "--locked", "--no-fail-fast", "--"])
            .arg("--test-threads=1")
            .args(&options.rest);
        Runner::Libtest
    };
    is_success &= counts.run(runner, command.env(NOT_RUN_VARIABLE, &notes))?;
    let notes = fs::read_to_string(&notes)?;
    for [_binary, test, reason] in test_counts::skips(&notes) {
        println!("not run: {test}: {reason}");
    }
    let summary = counts.summary(&notes);
    ensure!(is_success, "the test run failed: {summary}");
    println!("tests: {summary}");
    Ok(())
}
