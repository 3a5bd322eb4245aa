//! `cargo xtask test`: builds the tests, and runs each in a process of its own.
//!
//! Invariants, unless flags for another test runner are given:
//! - `--quick` and `--slow` together run every test exactly once.
//! - The last line counts the tests that were left out, or that this machine could not run.
//! - A run that selects no test fails.

mod pool;
mod programs;
mod selection;

use std::fmt::Write as _;
use std::fs;

use anyhow::{Result, ensure};

use self::pool::{Finished, Job, Outcome};
use self::programs::Program;
use crate::shell;

/// Options of `test`.
#[derive(clap::Args, Default)]
pub(crate) struct Options {
    /// Leave out the slowest tests, most process tests, and the unit tests of large crates and tools.
    #[arg(long)]
    quick: bool,
    /// Run only the tests that --quick leaves out.
    #[arg(long, conflicts_with = "quick")]
    slow: bool,
    /// With `ci`, do not print the tests that pass.
    #[arg(long, default_value = "default", value_parser = ["default", "ci"])]
    profile: String,
    /// Run only the tests whose names contain one of these strings. If there is a flag among them,
    /// all are passed to cargo-nextest, or else to `cargo test --`.
    #[arg(
        value_name = "FILTER",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    filters: Vec<String>,
}

impl Options {
    fn selects(&self, is_quick: bool) -> bool {
        if is_quick { !self.slow } else { !self.quick }
    }

    fn matches(&self, name: &str) -> bool {
        self.filters.is_empty() || self.filters.iter().any(|filter| name.contains(filter))
    }
}

/// Runs the selected tests, records their times and prints the totals.
pub(crate) fn run(options: &Options) -> Result<()> {
    // End-to-end tests run the binaries, so all of them must be up to date first.
    let binaries = shell::build_programs("dev")?;
    if options.filters.iter().any(|word| word.starts_with('-')) {
        return shell::run(external_runner(options)?.env(shell::BUILT_VARIABLE, binaries));
    }
    let (programs, unbuilt) = programs::build(options.quick)?;
    selection::check(&programs)?;
    let (mut jobs, left_out) = select(options, &programs);
    ensure!(
        !jobs.is_empty(),
        "no selected test has a name that contains {}",
        options.filters.join(" or ")
    );
    for job in &mut jobs {
        job.command.env(shell::BUILT_VARIABLE, &binaries);
    }
    let cores = std::thread::available_parallelism()?.get();
    let total = jobs.len();
    let mut count = 0;
    let mut results = pool::run(jobs, cores, |finished| {
        count += 1;
        print_result(finished, &format!("{count}/{total}"), options);
    })?;
    record_times(&mut results, options)?;
    let mut summary = summarize(&results);
    if options.quick {
        write!(
            summary,
            "; left out {left_out} slow tests, the doctests and {unbuilt} test programs, which \
             `cargo xtask test` runs too"
        )?;
    }
    let has_failed = |it: &Finished| matches!(it.outcome, Outcome::Failed { .. });
    ensure!(!results.iter().any(has_failed), "tests: {summary}");
    println!("tests: {summary}");
    Ok(())
}

/// Returns the selected tests, and the number of matching tests that were left out.
fn select(options: &Options, programs: &[Program]) -> (Vec<Job>, usize) {
    let mut jobs = Vec::new();
    let mut left_out = 0;
    for program in programs {
        for test in program.tests.iter().filter(|test| options.matches(test)) {
            let name = format!("{} {test}", program.name);
            if options.selects(program.is_quick && selection::is_quick(&name)) {
                let command = program.command(test);
                let load = selection::load(&name);
                jobs.push(Job::new(name, command, load));
            } else {
                left_out += 1;
            }
        }
    }
    if options.selects(false) && options.matches("doctests") {
        let mut command = shell::cargo();
        command.args(["test", "--workspace", "--doc", "--locked"]);
        jobs.push(Job::new("doctests".to_owned(), command, pool::Load::Core));
    }
    (jobs, left_out)
}

fn external_runner(options: &Options) -> Result<std::process::Command> {
    let is_selection = |word: &String| word == "--quick" || word == "--slow";
    ensure!(
        !options.quick && !options.slow && !options.filters.iter().any(is_selection),
        "put --quick or --slow before the names of tests, and add no other flag"
    );
    println!("note: with these flags, a test that lacks a tool or root counts as passed");
    let mut command = shell::cargo();
    if shell::succeeds("cargo-nextest", &["nextest", "--version"]) {
        command.args(["nextest", "run", "--workspace", "--locked"]);
        command.args(["--profile", &options.profile]);
    } else {
        command.args(["test", "--workspace", "--locked", "--no-fail-fast", "--"]);
    }
    command.args(&options.filters);
    Ok(command)
}

fn print_result(finished: &Finished, position: &str, options: &Options) {
    let name = &finished.name;
    let seconds = finished.elapsed.as_secs_f64();
    let print = |label| println!("{label:>7} {seconds:6.1} s  {position:>9}  {name}");
    match &finished.outcome {
        Outcome::Failed { cause, output } => {
            print("FAILED");
            println!("{output}\n{name}: {cause}\n");
        }
        _ if options.profile == "ci" => {}
        Outcome::Passed => print("ok"),
        Outcome::NotRun(_) => print("not run"),
    }
}

/// Writes the time of each test to a file, with the most CPU time first.
fn record_times(results: &mut [Finished], options: &Options) -> Result<()> {
    results.sort_by_key(|finished| std::cmp::Reverse(finished.cpu));
    let mut text = "CPU s\twall s\ttest\n".to_owned();
    for finished in &*results {
        let cpu = finished.cpu.as_secs_f64();
        let wall = finished.elapsed.as_secs_f64();
        writeln!(text, "{cpu:.2}\t{wall:.2}\t{}", finished.name)?;
    }
    let file = match (options.quick, options.slow) {
        (true, _) => "test-times-quick.tsv",
        (_, true) => "test-times-slow.tsv",
        _ => "test-times.tsv",
    };
    let path = shell::target()?.join(file);
    fs::write(&path, text)?;
    let cpu: f64 = results.iter().map(|it| it.cpu.as_secs_f64()).sum();
    println!(
        "the tests used {cpu:.0} s of CPU time; see {}",
        path.display()
    );
    Ok(())
}

/// Lists the tests that did not pass, and returns the totals.
fn summarize(results: &[Finished]) -> String {
    let mut passed = 0;
    let mut not_run = 0;
    let mut failed = Vec::new();
    for Finished { name, outcome, .. } in results {
        match outcome {
            Outcome::Passed => passed += 1,
            Outcome::NotRun(reason) => {
                println!("not run: {name}: {reason}");
                not_run += 1;
            }
            Outcome::Failed { cause, .. } => failed.push(format!("failed: {name}: {cause}\n")),
        }
    }
    print!("{}", failed.concat());
    format!(
        "{passed} passed, {} failed, {not_run} not run",
        failed.len()
    )
}

#[test]
fn quick_and_slow_partition_the_tests() {
    let program = |name: &str, is_quick, tests: &[&str]| Program {
        name: name.to_owned(),
        is_quick,
        tests: tests.iter().map(ToString::to_string).collect(),
        ..Program::default()
    };
    let programs = [
        program("hstore-core", true, &["a"]),
        program("hstore-e2e::smoke", true, &["cli::a", "manual::recipes"]),
        program("hstore-bench", false, &["a"]),
    ];
    let selected = |quick, slow| {
        let options = Options {
            quick,
            slow,
            ..Options::default()
        };
        let (jobs, left_out) = select(&options, &programs);
        let names: Vec<_> = jobs.into_iter().map(|job| job.name).collect();
        (names.join(", "), left_out)
    };
    let quick = "hstore-core a, hstore-e2e::smoke cli::a";
    let slow = "hstore-e2e::smoke manual::recipes, hstore-bench a, doctests";
    assert_eq!(selected(true, false), (quick.to_owned(), 2));
    assert_eq!(selected(false, true), (slow.to_owned(), 2));
    assert_eq!(selected(false, false), (format!("{quick}, {slow}"), 0));
}
