//! Pre-merge checks and automatic fixes.
//!
//! Invariants:
//! - `run` never modifies the source tree.
//! - Every step runs even if an earlier one failed, so one invocation reports all failures.
//! - Each failure is reported with a remedy.

use anyhow::{Result, bail};

use crate::{shell, test, tidy};

/// Options of `verify`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Skip the tests.
    #[arg(long)]
    no_tests: bool,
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
            Box::new(|| test::run(&test::Options::default())),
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
