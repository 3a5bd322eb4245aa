//! Runs one seed in this process and prints the report as one line of JSON.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line tool prints its output"
)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::{fmt, fs};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
#[cfg(feature = "planted")]
use hstore_core::injected_bugs;
use hstore_sim::nemesis::{from_text, to_text};
use hstore_sim::plan::Plan;
use hstore_sim::report::Verdict;
use hstore_sim::run::run_plan_with_coverage;
use hstore_sim::scenario;
use tokio::time::Instant;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// Simulate whole clusters deterministically on a virtual clock.
#[derive(Parser)]
#[command(name = "hstore-sim", version, about)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List the scenarios.
    List,
    /// Run one seed and print a JSON report.
    Run(RunOptions),
    /// Print the fault schedule of a seed, one fault per line.
    Schedule(PlanOptions),
}

#[derive(clap::Args)]
struct PlanOptions {
    /// Seed that determines the run.
    #[arg(long)]
    seed: u64,
    /// Scenario to use (see `hstore-sim list`).
    #[arg(long, default_value = scenario::DEFAULT)]
    scenario: String,
}

#[derive(clap::Args)]
struct RunOptions {
    #[command(flatten)]
    plan: PlanOptions,
    /// Write the trace to this file.
    #[arg(long)]
    trace: Option<PathBuf>,
    /// Read the fault schedule from this file instead of generating it.
    #[arg(long)]
    schedule: Option<PathBuf>,
    /// Inject this bug into all nodes.
    #[cfg(feature = "planted")]
    #[arg(long, value_parser = bug)]
    planted: Option<&'static str>,
    /// Print the nodes' logs to standard error.
    #[arg(long)]
    log: bool,
}

fn main() -> ExitCode {
    if cfg!(not(tokio_unstable)) {
        eprintln!("warning: seeds do not replay; add `--cfg tokio_unstable` to your rustflags");
    }
    let result = match Cli::parse().command {
        Command::List => {
            list();
            Ok(ExitCode::SUCCESS)
        }
        Command::Run(options) => run(&options),
        Command::Schedule(options) => plan(&options).map(|plan| {
            print!("{}", to_text(&plan.strikes));
            ExitCode::SUCCESS
        }),
    };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    })
}

fn plan(options: &PlanOptions) -> Result<Plan> {
    let name = &options.scenario;
    let scenario = scenario::find(name)
        .with_context(|| format!("unknown scenario {name}; see `hstore-sim list`"))?;
    Ok((scenario.plan)(options.seed))
}

fn run(options: &RunOptions) -> Result<ExitCode> {
    if options.log {
        tracing_subscriber::fmt()
            .with_writer(std::io::stderr)
            .with_max_level(tracing_subscriber::filter::LevelFilter::INFO)
            .with_timer(SimulatedTime::default())
            .init();
    }
    #[cfg(feature = "planted")]
    if let Some(bug) = options.planted {
        anyhow::ensure!(
            injected_bugs::Bug::parse(bug).is_some_and(injected_bugs::Bug::enable),
            "only one bug can be injected per process"
        );
    }
    let mut plan = plan(&options.plan)?;
    if let Some(path) = &options.schedule {
        let text = fs::read_to_string(path).with_context(|| path.display().to_string())?;
        plan.strikes = from_text(&text).with_context(|| path.display().to_string())?;
    }
    let (full, trace) = run_plan_with_coverage(options.plan.seed, &plan, options.trace.is_some());
    if let Some(path) = &options.trace {
        fs::write(path, trace).with_context(|| path.display().to_string())?;
    }
    println!("{}", serde_json::to_string(&full)?);
    Ok(match full.report.verdict {
        Verdict::Ok | Verdict::Invalid => ExitCode::SUCCESS,
        Verdict::Violation => ExitCode::FAILURE,
    })
}

/// Stamps log lines with the simulated time since the first one.
#[derive(Default)]
struct SimulatedTime(OnceLock<Instant>);

impl FormatTime for SimulatedTime {
    fn format_time(&self, line: &mut Writer<'_>) -> fmt::Result {
        let elapsed = self.0.get_or_init(Instant::now).elapsed();
        write!(line, "{:8.3}", elapsed.as_secs_f64())
    }
}

fn list() {
    for scenario in scenario::all() {
        println!("{:<28} {}", scenario.name, scenario.about);
    }
}

#[cfg(feature = "planted")]
fn bug(name: &str) -> Result<&'static str, String> {
    let known = injected_bugs::names().find(|bug| *bug == name);
    known.ok_or_else(|| {
        let names: Vec<&str> = injected_bugs::names().collect();
        format!("unknown bug; expected one of {}", names.join(", "))
    })
}
