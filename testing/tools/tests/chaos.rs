//! End-to-end tests of `cargo xtask chaos` and its cleanup.
//!
//! Each run has its own temporary directory, whose path identifies leaked processes, mounts and
//! files.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "process tests use the real clock and panic on failure"
)]

use std::fs;
use std::process::Command;
use std::time::Duration;

use hstore_harness::process::{self, Process, Signal};
use hstore_harness::wait::poll;
use tempfile::TempDir;

/// Longer than a run takes on a busy machine.
const DEADLINE: Duration = Duration::from_mins(3);

struct Run {
    process: Process,
    dir: TempDir,
}

impl Run {
    fn start(arguments: &[&str]) -> Run {
        let dir = TempDir::with_prefix("hstore-xtask-test-").unwrap();
        let temporary = dir.path().join("tmp");
        fs::create_dir(&temporary).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_hstore-tools"));
        command
            .args(["chaos", "--built", "--server"])
            .arg(hstore_harness::tools::under_test("hstore-server"))
            .args(arguments)
            .env("TMPDIR", &temporary);
        let process = Process::start(&mut command, &dir.path().join("output")).unwrap();
        Run { process, dir }
    }

    /// Waits for the process to exit and returns whether it succeeded.
    fn wait(&mut self) -> bool {
        let status = poll("the run ends", DEADLINE, || self.process.exit_status());
        status.unwrap().success()
    }

    fn has_processes(&self) -> bool {
        !process::using(self.dir.path()).is_empty()
    }

    fn assert_cleaned_up(&self) {
        assert!(!self.has_processes(), "leaked a process");
        let name = self.dir.path().to_string_lossy().into_owned();
        let mounts = fs::read_to_string("/proc/mounts").unwrap();
        assert!(!mounts.contains(&name), "leaked a mount: {mounts}");
        let leaked: Vec<_> = fs::read_dir(self.dir.path().join("tmp")).unwrap().collect();
        assert!(leaked.is_empty(), "leaked files: {leaked:?}");
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // Unlike SIGKILL, this lets the run stop its nodes.
        if !self.process.has_exited() && self.process.signal(Signal::TERM).is_ok() {
            drop(poll("the run ends", DEADLINE, || {
                self.process.exit_status()
            }));
        }
    }
}

#[test]
fn short_run_passes_and_cleans_up() {
    let faults = ["--faults", "kill-leader,kill-follower,pause,net-cut"];
    let mut run = Run::start(&[&["--duration", "10s", "--seed", "1"][..], &faults].concat());
    assert!(run.wait());
    run.process.await_output("verdict      passed");
    run.assert_cleaned_up();
}

#[test]
fn interrupted_run_cleans_up() {
    let mut run = Run::start(&["--duration", "10m"]);
    poll("a node starts", DEADLINE, || {
        run.has_processes().then_some(())
    })
    .unwrap();
    run.process.signal(Signal::INT).unwrap();
    assert!(!run.wait(), "an interrupted run must fail");
    run.process.await_output("interrupted");
    run.assert_cleaned_up();
}

#[test]
fn unknown_fault_is_rejected_before_startup() {
    let mut run = Run::start(&["--faults", "kill,earthquake"]);
    assert!(!run.wait());
    run.process.await_output("unknown fault `earthquake`");
    run.assert_cleaned_up();
}

#[test]
fn cluster_makes_progress_through_host_faults() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hstore-tools"));
    command
        .args(["host-faults", "--server"])
        .arg(hstore_harness::tools::under_test("hstore-server"));
    hstore_harness::shell::read(&mut command).unwrap();
}
