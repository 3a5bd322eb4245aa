//! Runs the simulator as a child process and parses its one-line report.
//!
//! Invariant: every run yields an `Outcome`. A crash or timeout counts as a failure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use hstore_harness::process::Process;
use hstore_harness::shell;
use hstore_harness::wait::poll;
use tempfile::NamedTempFile;

/// Wall-clock limit per seed. A run needs only seconds, but may be starved of CPU.
const RUN_TIMEOUT: Duration = Duration::from_mins(20);

/// Identifies a run.
#[derive(Clone, Debug)]
pub(super) struct RunSpec {
    pub(super) seed: u64,
    pub(super) scenario: String,
}

/// The fields of the simulator's JSON report that the driver uses.
#[derive(Debug, Default, serde::Deserialize)]
pub(super) struct Outcome {
    pub(super) verdict: String,
    pub(super) reasons: Vec<String>,
    /// The reasons, on one line.
    #[serde(skip)]
    pub(super) reason: String,
    pub(super) sim_seconds: f64,
    pub(super) ops: u64,
    pub(super) windows: u64,
    pub(super) undecided: u64,
    /// The unchecked results, by kind.
    pub(super) coverage: BTreeMap<String, Count>,
    /// The requests that learners served, and their role changes, by kind.
    pub(super) learners: BTreeMap<String, u64>,
    #[serde(rename = "struck")]
    pub(super) injected: BTreeMap<String, u64>,
    #[serde(rename = "trace_hash")]
    pub(super) hash: Option<String>,
    /// The raw report, or an error message if there was none.
    #[serde(skip)]
    pub(super) line: String,
}

/// The results of one kind, and how many of them could not be checked.
#[derive(Clone, Copy, Debug, Default, serde::Deserialize)]
pub(super) struct Count {
    pub(super) unchecked: u64,
    pub(super) total: u64,
}

/// A built simulator binary.
pub(super) struct Simulator {
    program: PathBuf,
    /// The name of the bug to inject into the nodes.
    bug: Option<&'static str>,
}

impl Simulator {
    pub(super) fn new(program: PathBuf) -> Simulator {
        Simulator { program, bug: None }
    }

    /// Returns a simulator that injects `bug`. The binary must have the `planted` feature.
    pub(super) fn with_bug(&self, bug: &'static str) -> Simulator {
        Simulator {
            program: self.program.clone(),
            bug: Some(bug),
        }
    }

    fn command(&self, subcommand: &str, spec: &RunSpec) -> Command {
        let mut command = Command::new(&self.program);
        command
            .arg(subcommand)
            .args(["--seed", &spec.seed.to_string()])
            .args(["--scenario", &spec.scenario]);
        command
    }

    /// Prints every scenario.
    pub(super) fn list(&self) -> Result<()> {
        shell::run(Command::new(&self.program).arg("list"))
    }

    /// Returns the names of all scenarios.
    pub(super) fn scenarios(&self) -> Result<Vec<String>> {
        let list = shell::read(Command::new(&self.program).arg("list"))?;
        let names = list
            .lines()
            .filter_map(|line| line.split_whitespace().next());
        Ok(names.map(str::to_owned).collect())
    }

    /// Returns the fault schedule of a run without executing it.
    pub(super) fn schedule(&self, spec: &RunSpec) -> Result<String> {
        shell::read(&mut self.command("schedule", spec))
    }

    /// Runs one seed, optionally overriding its schedule and saving its trace.
    pub(super) fn run(
        &self,
        spec: &RunSpec,
        schedule: Option<&Path>,
        trace: Option<&Path>,
    ) -> Outcome {
        let mut command = self.command("run", spec);
        if let Some(bug) = self.bug {
            command.args(["--planted", bug]);
        }
        if let Some(path) = schedule {
            command.arg("--schedule").arg(path);
        }
        if let Some(path) = trace {
            command.arg("--trace").arg(path);
        }
        match run_with_timeout(&mut command).map_err(|error| format!("{error:#}")) {
            Ok(line) => parse_outcome(line),
            Err(reason) => Outcome {
                verdict: "died".to_owned(),
                reason: reason.clone(),
                line: reason,
                ..Outcome::default()
            },
        }
    }
}

fn parse_outcome(line: String) -> Outcome {
    match serde_json::from_str::<Outcome>(&line) {
        Ok(parsed) => Outcome {
            reason: parsed.reasons.join("; "),
            line,
            ..parsed
        },
        Err(error) => Outcome {
            verdict: "died".to_owned(),
            reason: format!("cannot parse the simulator's report: {error}"),
            line,
            ..Outcome::default()
        },
    }
}

/// Runs a command and returns its stdout. Kills it after `RUN_TIMEOUT`.
fn run_with_timeout(command: &mut Command) -> Result<String> {
    let stdout = NamedTempFile::new()?;
    let stderr = NamedTempFile::new()?;
    let mut process =
        Process::start_logging_stderr(command.stdout(stdout.reopen()?), stderr.path())?;
    let status = poll("the simulator exits", RUN_TIMEOUT, || process.exit_status())?;
    let text = std::io::read_to_string(stdout)?.trim().to_owned();
    if text.is_empty() {
        let stderr = process.output();
        let stderr: Vec<&str> = stderr.lines().take(6).collect();
        bail!("crashed ({status}): {}", stderr.join(" | "));
    }
    Ok(text)
}
