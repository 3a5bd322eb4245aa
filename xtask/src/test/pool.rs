//! Runs test processes in parallel, and measures their CPU time.
//!
//! Invariants:
//! - The running jobs never exceed the limits of their [`Load`], which grow with the number of cores.
//! - A job is never retried, and is killed with its processes after [`TIMEOUT`].

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tempfile::NamedTempFile;

use crate::processes::{children_cpu, kill_tree};

/// A test that cannot run here appends `BINARY TEST REASON`, separated by tabs, to the file that
/// this variable names. libtest has no other way to skip a test once it has started.
const NOT_RUN_VARIABLE: &str = "HSTORE_NOT_RUN";

const TIMEOUT: Duration = Duration::from_mins(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The CPU that a test needs. Tests with real processes miss their deadlines if they get less.
/// Earlier variants start first, so that the short tests fill the gaps at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Load {
    /// Real processes under load, or a test that starts several busy threads.
    BusyProcesses,
    /// Real processes that mostly wait for timers.
    IdleProcesses,
    /// One busy thread.
    Core,
}

impl Load {
    fn half_cores(self) -> usize {
        match self {
            Load::IdleProcesses => 1,
            Load::BusyProcesses | Load::Core => 2,
        }
    }

    /// Returns whether a test with this load may start beside the `running` ones.
    fn fits(self, running: &[Load], cores: usize) -> bool {
        let used: usize = running.iter().map(|load| load.half_cores()).sum();
        let same = running.iter().filter(|load| **load == self).count();
        let same_max = match self {
            Load::BusyProcesses => cores.div_ceil(2),
            Load::IdleProcesses | Load::Core => cores,
        };
        used + self.half_cores() <= 2 * cores && same < same_max
    }
}

pub(super) struct Job {
    pub(super) name: String,
    pub(super) command: Command,
    load: Load,
}

impl Job {
    pub(super) fn new(name: String, command: Command, load: Load) -> Job {
        Job {
            name,
            command,
            load,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    /// The test skipped all or a part of itself, for this reason.
    NotRun(String),
    Failed {
        cause: String,
        output: String,
    },
}

pub(super) struct Finished {
    pub(super) name: String,
    pub(super) outcome: Outcome,
    pub(super) elapsed: Duration,
    /// Includes the processes that the test waited for, and so excludes detached nodes.
    pub(super) cpu: Duration,
}

/// Runs all jobs, and calls `report` when each one ends.
pub(super) fn run(
    mut pending: Vec<Job>,
    cores: usize,
    mut report: impl FnMut(&Finished),
) -> Result<Vec<Finished>> {
    pending.sort_by_key(|job| job.load);
    let mut running = Vec::<Running>::new();
    let mut results = Vec::new();
    let mut reaped_cpu = children_cpu()?;
    loop {
        let loads: Vec<_> = running.iter().map(|it| it.job.load).collect();
        if let Some(index) = pending.iter().position(|job| job.load.fits(&loads, cores)) {
            running.push(Running::start(pending.remove(index))?);
            continue;
        }
        if running.is_empty() {
            return Ok(results);
        }
        let (ended, outcome) = await_one(&mut running)?;
        // Only this loop reaps children, one at a time, so the increase belongs to that job.
        let before = std::mem::replace(&mut reaped_cpu, children_cpu()?);
        let finished = Finished {
            name: ended.job.name,
            outcome,
            elapsed: ended.start.elapsed(),
            cpu: reaped_cpu.saturating_sub(before),
        };
        report(&finished);
        results.push(finished);
    }
}

fn await_one(running: &mut Vec<Running>) -> Result<(Running, Outcome)> {
    loop {
        for index in 0..running.len() {
            if let Some(outcome) = running[index].outcome(TIMEOUT)? {
                return Ok((running.swap_remove(index), outcome));
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

struct Running {
    job: Job,
    child: Child,
    start: Instant,
    /// A file rather than a pipe, which a process that outlives the test would keep open.
    output: NamedTempFile,
    notes: NamedTempFile,
}

impl Running {
    fn start(mut job: Job) -> Result<Running> {
        let output = NamedTempFile::new()?;
        let notes = NamedTempFile::new()?;
        let child = job
            .command
            .env(NOT_RUN_VARIABLE, notes.path())
            .stdin(Stdio::null())
            .stdout(output.as_file().try_clone()?)
            .stderr(output.as_file().try_clone()?)
            .spawn()
            .with_context(|| format!("cannot start {}", job.name))?;
        Ok(Running {
            job,
            child,
            start: Instant::now(),
            output,
            notes,
        })
    }

    /// Returns the outcome if the process has exited, or was killed after `timeout`.
    fn outcome(&mut self, timeout: Duration) -> Result<Option<Outcome>> {
        let cause = match self.child.try_wait()? {
            Some(status) if status.success() => {
                let notes = fs::read_to_string(&self.notes)?;
                let reason = notes.lines().find_map(|line| line.splitn(3, '\t').nth(2));
                let not_run = reason.map(|reason| Outcome::NotRun(reason.to_owned()));
                return Ok(Some(not_run.unwrap_or(Outcome::Passed)));
            }
            Some(status) => status.to_string(),
            None if self.start.elapsed() < timeout => return Ok(None),
            None => {
                kill_tree(self.child.id())?;
                self.child.wait()?;
                format!("killed after {} s", timeout.as_secs())
            }
        };
        let output = String::from_utf8_lossy(&fs::read(&self.output)?).into_owned();
        Ok(Some(Outcome::Failed { cause, output }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(script: &str) -> Job {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Job::new(script.to_owned(), command, Load::Core)
    }

    fn failed(cause: &str, output: &str) -> Outcome {
        Outcome::Failed {
            cause: cause.to_owned(),
            output: output.to_owned(),
        }
    }

    #[test]
    fn only_a_complete_successful_test_passes() {
        let skip = r#"printf 'a\tb\tno etcd\n' >>"$HSTORE_NOT_RUN""#;
        let skip_and_fail = format!("{skip}; echo out; echo err >&2; exit 3");
        let jobs = ["true", skip, &skip_and_fail, "kill -9 $$"].map(job);
        let results = run(jobs.into(), 1, |_| {}).unwrap();
        let outcomes: Vec<_> = results.into_iter().map(|it| it.outcome).collect();
        let expected = [
            Outcome::Passed,
            Outcome::NotRun("no etcd".to_owned()),
            failed("exit status: 3", "out\nerr\n"),
            failed("signal: 9 (SIGKILL)", ""),
        ];
        assert_eq!(outcomes, expected);
    }

    #[test]
    fn hung_test_fails_and_its_processes_are_killed() {
        // Like a node, the first process is in a group of its own.
        let mut running =
            Running::start(job("bash -c 'set -m; sleep 1000 & echo $!; wait'")).unwrap();
        let deadline = Instant::now() + Duration::from_mins(1);
        let wait_until = |condition: &dyn Fn() -> bool| {
            while !condition() {
                assert!(Instant::now() < deadline, "timed out");
                std::thread::sleep(POLL_INTERVAL);
            }
        };
        let path = running.output.path().to_owned();
        let output = || fs::read_to_string(&path).unwrap();
        wait_until(&|| output().ends_with('\n'));
        assert_eq!(running.outcome(TIMEOUT).unwrap(), None);
        let outcome = running.outcome(Duration::ZERO).unwrap();
        assert_eq!(outcome, Some(failed("killed after 0 s", &output())));
        let id: u32 = output().trim().parse().unwrap();
        let processes = || crate::processes::list().unwrap();
        wait_until(&|| processes().iter().all(|it| it.id != id));
    }

    #[test]
    fn cpu_time_of_a_test_is_recorded() {
        // The kernel kills the loop once it has used a second.
        let results = run(vec![job("ulimit -t 1; while :; do :; done")], 1, |_| {}).unwrap();
        assert!(results[0].cpu >= Duration::from_millis(500));
    }

    #[test]
    fn limits_grow_with_the_cores() {
        use Load::{BusyProcesses as Busy, Core, IdleProcesses as Idle};
        let admitted = |cores| {
            let mut running = Vec::new();
            for load in [Busy, Idle, Core] {
                while load.fits(&running, cores) {
                    running.push(load);
                }
            }
            running
        };
        assert_eq!(admitted(1), [Busy]);
        assert_eq!(admitted(2), [Busy, Idle, Idle]);
        assert_eq!(admitted(4), [Busy, Busy, Idle, Idle, Idle, Idle]);
        assert!(Core.fits(&[Idle, Idle], 2) && !Core.fits(&[Core, Idle], 2));
    }
}
