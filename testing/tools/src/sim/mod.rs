//! `cargo xtask sim`: runs simulator seeds, each in its own process.
//!
//! Invariants:
//! - Regression seeds run first.
//! - A failing seed prints the command that reproduces it.
//! - Invalid runs never count as passed, and too many invalid runs or unchecked results fail the
//!   task.
//! - A process that hangs is killed and counts as failed.

mod detections;
mod injected_bugs;
mod network;
mod reduce;
mod runner;
mod totals;

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use hstore_harness::{parallel, shell};

use self::runner::{RunSpec, Simulator};
use self::totals::Totals;

/// The list of seeds that have failed in the past.
const REGRESSIONS: &str = "testing/sim/regressions.txt";

/// The default scenario.
const SWARM: &str = "swarm";

/// The `--scenario` value that selects every scenario.
const ALL: &str = "all";

/// Number of seeds between progress messages.
const PROGRESS: usize = 100;

/// Options of `sim`.
#[derive(Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    task: Option<Task>,
    /// Number of seeds per scenario.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Run only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Scenario to run, or `all`; see `sim list`.
    #[arg(long, default_value = SWARM)]
    scenario: String,
    /// Do not run the seeds of testing/sim/regressions.txt first.
    #[arg(long)]
    no_regressions: bool,
    /// Number of parallel processes [default: the number of cores].
    #[arg(long)]
    jobs: Option<usize>,
    /// Stop starting new seeds after this time, and report how many were skipped.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    within: Option<u64>,
    /// Use a more optimized build: slower to compile, faster to run, with identical traces.
    #[arg(long)]
    long: bool,
}

#[derive(Subcommand)]
enum Task {
    /// Run one seed and save its trace and fault schedule.
    Record(SeedArgs),
    /// Run seeds twice in separate processes and check that the traces match.
    Replay {
        #[command(flatten)]
        first: SeedArgs,
        /// Number of consecutive seeds, starting at `--seed`.
        #[arg(long, default_value_t = 1)]
        seeds: u64,
    },
    /// Minimize the fault schedule of a failing seed.
    Reduce(SeedArgs),
    /// Inject each known bug in turn and check that the simulator detects it.
    Planted(injected_bugs::Options),
    /// List the scenarios.
    List,
    /// Run the full client and server stack on a simulated network.
    Weather(network::Options),
}

/// Selects a single run.
#[derive(Args)]
struct SeedArgs {
    /// Seed to run.
    #[arg(long)]
    seed: u64,
    /// Scenario to run.
    #[arg(long, default_value = SWARM)]
    scenario: String,
}

impl SeedArgs {
    fn spec(&self) -> RunSpec {
        RunSpec {
            seed: self.seed,
            scenario: self.scenario.clone(),
        }
    }
}

/// Runs the selected subcommand, or a batch of seeds.
pub(crate) fn run(options: &Options) -> Result<()> {
    match &options.task {
        Some(Task::Planted(options)) => injected_bugs::run(options),
        Some(Task::Weather(options)) => network::run(options),
        Some(Task::Record(args)) => record(&build()?, &args.spec()),
        Some(Task::Replay { first: args, seeds }) => {
            let simulator = build()?;
            for seed in args.seed..args.seed + seeds {
                let scenario = args.scenario.clone();
                replay(&simulator, &RunSpec { seed, scenario })?;
            }
            println!("{seeds} passed, 0 failed");
            Ok(())
        }
        Some(Task::Reduce(args)) => reduce::run(&build()?, &args.spec(), &output_dir()?),
        Some(Task::List) => build()?.list(),
        None if options.long => run_batch(&build_as("sim-long")?, options),
        None => run_batch(&build()?, options),
    }
}

/// Builds the simulator with debug assertions enabled.
fn build() -> Result<Simulator> {
    build_as("sim")
}

/// Builds the simulator with a profile of the workspace. The injected bugs are compiled in but
/// inactive unless a run selects one, so a single build serves every subcommand.
fn build_as(profile: &str) -> Result<Simulator> {
    let arguments = ["build", "--package", "hstore-sim", "--profile", profile];
    shell::run(
        shell::cargo()
            .args(arguments)
            .args(["--features", "planted", "--locked"]),
    )?;
    Ok(Simulator::new(
        shell::target()?.join(profile).join("hstore-sim"),
    ))
}

/// Creates and returns the directory for traces and schedules.
fn output_dir() -> Result<PathBuf> {
    let dir = shell::target()?.join("sim-records");
    std::fs::create_dir_all(&dir)?;
    Ok(dir)
}

fn record(simulator: &Simulator, spec: &RunSpec) -> Result<()> {
    let name = format!("{}-{}", spec.scenario, spec.seed);
    let trace = output_dir()?.join(format!("{name}.trace"));
    let schedule = output_dir()?.join(format!("{name}.schedule"));
    std::fs::write(&schedule, simulator.schedule(spec)?)?;
    let outcome = simulator.run(spec, None, Some(&trace));
    println!("{}", outcome.line);
    println!("trace: {}", trace.display());
    println!("schedule: {}", schedule.display());
    Ok(())
}

fn replay(simulator: &Simulator, spec: &RunSpec) -> Result<()> {
    let runs = parallel::map(2, &[spec, spec], |spec| simulator.run(spec, None, None));
    let first = &runs[0];
    let second = &runs[1];
    println!("{}", first.line);
    if first.hash.is_some() && first.hash == second.hash {
        println!("replay: the traces match");
        return Ok(());
    }
    println!("{}", second.line);
    bail!("seed {} did not replay identically", spec.seed)
}

/// Returns the regression seeds followed by the requested range, or only `--seed` if it is set.
fn select_runs(simulator: &Simulator, options: &Options) -> Result<Vec<RunSpec>> {
    if let Some(seed) = options.seed {
        return Ok(Vec::from([RunSpec {
            seed,
            scenario: options.scenario.clone(),
        }]));
    }
    let mut specs = Vec::new();
    if !options.no_regressions {
        specs = parse_regressions(&std::fs::read_to_string(shell::root().join(REGRESSIONS))?)?;
    }
    let scenarios = if options.scenario == ALL {
        simulator.scenarios()?
    } else {
        vec![options.scenario.clone()]
    };
    for scenario in scenarios {
        let seeds = options.from..options.from + options.seeds;
        specs.extend(seeds.map(|seed| RunSpec {
            seed,
            scenario: scenario.clone(),
        }));
    }
    Ok(specs)
}

/// Parses lines of the form `SCENARIO SEED`. `#` starts a comment.
fn parse_regressions(text: &str) -> Result<Vec<RunSpec>> {
    let lines = text
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default());
    let mut specs = Vec::new();
    for line in lines.map(str::trim).filter(|line| !line.is_empty()) {
        let Some((scenario, seed)) = line.split_once(' ') else {
            bail!("{REGRESSIONS}: expected `SCENARIO SEED`, got `{line}`");
        };
        specs.push(RunSpec {
            seed: seed.trim().parse()?,
            scenario: scenario.to_owned(),
        });
    }
    Ok(specs)
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

fn run_batch(simulator: &Simulator, options: &Options) -> Result<()> {
    let specs = select_runs(simulator, options)?;
    let total = specs.len();
    let totals = Mutex::new(Totals::default());
    let start = Instant::now();
    let time_limit = options.within.unwrap_or(u64::MAX);
    parallel::map(options.jobs.unwrap_or_else(cores), &specs, |spec| {
        if start.elapsed().as_secs() >= time_limit {
            return;
        }
        let outcome = simulator.run(spec, None, None);
        if options.seed.is_some() {
            println!("{}", outcome.line);
        }
        let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
        totals.add(spec, outcome);
        let runs = totals.runs();
        let seconds = start.elapsed().as_secs();
        if runs.is_multiple_of(PROGRESS) {
            println!("sim: {runs} of {total} seeds after {seconds} s");
        }
    });
    let totals = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    let remaining = total - totals.runs();
    if remaining > 0 {
        println!("not run: {remaining} of {total} seeds (time limit reached)");
    }
    totals.print(start.elapsed().as_secs_f64());
    totals.check()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_one_regression_per_line() {
        let text = "# what for\n\nswarm 24 # a join that never ended\netcd-20418 7\n";
        let specs = parse_regressions(text).unwrap();
        let parsed: Vec<(&str, u64)> = specs
            .iter()
            .map(|spec| (spec.scenario.as_str(), spec.seed))
            .collect();
        assert_eq!(parsed, [("swarm", 24), ("etcd-20418", 7)]);
        assert!(parse_regressions("24").is_err());
        assert!(parse_regressions("swarm x").is_err());
    }
}
