//! Runs the steps in two sequences at once: those that need real time, and the others at idle priority.
//!
//! Invariants:
//! - Every step runs, even if an earlier one failed, unless it has passed with the same inputs.
//! - A pass is recorded at once, and only if the inputs did not change during the step.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::programs::Programs;
use super::progress::Progress;
use super::steps::{self, Step};
use crate::dist::{self, deploy::DEPLOYMENTS};
use crate::shell;
use crate::soak::Size;

/// The lines of a failed step's log that are printed.
const TAIL_LINES: usize = 40;

pub(super) struct Runner {
    pub(super) progress: Progress,
    pub(super) size: Size,
    pub(super) target: PathBuf,
    /// This program. `cargo xtask` would build it again in each target directory.
    pub(super) xtask: PathBuf,
    /// Replaces the programs under test. Such a run says nothing about the release.
    pub(super) binaries: Option<PathBuf>,
}

impl Runner {
    /// Returns the names of the steps that failed.
    pub(super) fn run(&self, steps: &[Step]) -> Vec<String> {
        let sequence = |is_background| {
            let mut failed = Vec::new();
            for step in steps.iter().filter(|it| it.is_background == is_background) {
                self.resume(step, &mut failed);
            }
            failed
        };
        std::thread::scope(|scope| {
            let background = scope.spawn(|| sequence(true));
            [
                sequence(false),
                background.join().expect("a step returns its errors"),
            ]
            .concat()
        })
    }

    fn resume(&self, step: &Step, failed: &mut Vec<String>) {
        if !self.is_trial(step) && self.progress.has_passed(step, self.size) {
            println!(
                "release-check: {} has already passed with these inputs",
                step.name
            );
            return;
        }
        // The record may come from another machine, or the selection may lack the build.
        if let Some(programs) = step.programs
            && !self.is_trial(step)
            && !self.is_built(programs)
            && !failed.iter().any(|name| name == programs.step())
        {
            self.report(&builder_of(programs), failed);
        }
        self.report(step, failed);
    }

    fn report(&self, step: &Step, failed: &mut Vec<String>) {
        let name = &step.name;
        println!("release-check: {name}: cargo {}", step.task(self.size));
        match self.execute(step) {
            Ok(seconds) => println!("release-check: {name} passed after {seconds} s"),
            Err(error) => {
                println!("release-check: {name} failed: {error:#}");
                failed.push(name.clone());
            }
        }
    }

    fn is_trial(&self, step: &Step) -> bool {
        self.binaries.is_some() && step.programs.is_some()
    }

    fn is_built(&self, programs: Programs) -> bool {
        let key = self.progress.key(&builder_of(programs), self.size);
        key.is_ok_and(|key| programs.has_mark(&self.target, &key))
    }

    /// Runs a step, records its pass and returns its duration in seconds.
    fn execute(&self, step: &Step) -> Result<u64> {
        let key = self.progress.key(step, self.size)?;
        let start = Instant::now();
        let logs = self.target.join("release-check");
        fs::create_dir_all(&logs)?;
        run_logged(
            &mut self.command(step)?,
            &logs.join(format!("{}.log", step.name)),
        )?;
        ensure!(
            self.progress.key(step, self.size)? == key,
            "its inputs changed while it ran"
        );
        if let Some(programs) = Programs::built_by(&step.name) {
            programs.mark(&self.target, &key)?;
        }
        let seconds = start.elapsed().as_secs();
        if !self.is_trial(step) {
            self.progress.record(&key, step, seconds)?;
        }
        Ok(seconds)
    }

    fn command(&self, step: &Step) -> Result<Command> {
        let task = step.task(self.size);
        let (mut command, arguments) = match task.strip_prefix("xtask ") {
            Some(arguments) if step.is_background => {
                let mut command = Command::new("chrt");
                command.args(["--idle", "0"]).arg(&self.xtask);
                (command, arguments)
            }
            Some(arguments) => (Command::new(&self.xtask), arguments),
            None => (shell::cargo(), task),
        };
        command
            .args(arguments.split(' '))
            .current_dir(shell::root());
        // With `CI`, a check that lacks a tool fails instead of being skipped.
        command.envs(step.variables(self.size)).env("CI", "true");
        if let Some(name) = step.target_dir {
            command.env("CARGO_TARGET_DIR", self.target.join(name));
            command.env("CARGO_INCREMENTAL", "0");
        }
        command.env_remove(shell::BUILT_VARIABLE);
        let Some(programs) = step.programs else {
            return Ok(command);
        };
        let is_deployment = DEPLOYMENTS.contains(&step.name.as_str());
        if let Some(dir) = &self.binaries {
            command.env(shell::BUILT_VARIABLE, dir);
            if is_deployment {
                command.arg("--binaries").arg(dir);
            }
        } else {
            ensure!(
                self.is_built(programs),
                "it needs the step `{}`",
                programs.step()
            );
            command.env(shell::BUILT_VARIABLE, programs.bin(&self.target));
            if is_deployment {
                command
                    .arg("--package")
                    .arg(dist::host_deb(&programs.output(&self.target))?);
            }
        }
        Ok(command)
    }
}

fn builder_of(programs: Programs) -> Step {
    let step = steps::all()
        .into_iter()
        .find(|it| it.name == programs.step());
    step.expect("a step builds each kind of programs")
}

/// Runs a command with its output in `log`. The error of a failure includes the end of that file.
fn run_logged(command: &mut Command, log: &Path) -> Result<()> {
    let file = File::create(log)?;
    command
        .stdin(Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file);
    shell::run(command).with_context(|| {
        let bytes = fs::read(log).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<_> = text.lines().collect();
        let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
        format!("\n{tail}\nsee {}", log.display())
    })
}
