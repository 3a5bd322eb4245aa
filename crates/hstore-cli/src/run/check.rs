//! `--check`: a shell command that tells whether a service is healthy, or a staged file is valid.

use std::ffi::OsStr;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use super::child::job_command;

/// A service that is starting is checked this often, so that it is published promptly.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Check<'a> {
    pub(super) script: &'a OsStr,
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
    pub(super) env: (&'static str, &'a OsStr),
}

/// Ends the processes of a check, also if it is canceled.
struct Group {
    id: Pid,
    /// Kills the group if its input is closed, which happens however this process ends.
    _watchdog: Child,
}

impl Group {
    fn new() -> io::Result<Group> {
        let mut command = job_command("/bin/sh");
        command.args(["-c", "read _; kill -s KILL 0"]);
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        let watchdog = command.process_group(0).spawn()?;
        let id = watchdog.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(Group {
            id: id.expect("the child has not been awaited"),
            _watchdog: watchdog,
        })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _may_be_empty = kill_process_group(self.id, Signal::KILL);
    }
}

impl Check<'_> {
    /// Waits for the first success. `on_slow_start` gets the failure after one interval.
    pub(super) async fn first_success(&self, on_slow_start: impl FnOnce(&str)) {
        let start = tokio::time::Instant::now();
        while let Err(reason) = self.run().await {
            if start.elapsed() >= self.interval {
                on_slow_start(&reason);
                return self.next_success().await;
            }
            sleep(self.interval.min(FIRST_INTERVAL)).await;
        }
    }

    pub(super) async fn next_success(&self) {
        loop {
            sleep(self.interval).await;
            if self.run().await.is_ok() {
                return;
            }
        }
    }

    /// Returns the reason for the next failure.
    pub(super) async fn next_failure(&self) -> String {
        loop {
            sleep(self.interval).await;
            if let Err(reason) = self.run().await {
                return reason;
            }
        }
    }

    async fn run(&self) -> Result<(), String> {
        run(self.script, self.env, self.timeout, Stdio::null()).await
    }
}

/// Runs `script` once, and returns why it has failed.
pub(super) async fn run(
    script: &OsStr,
    env: (&str, &OsStr),
    limit: Duration,
    output: Stdio,
) -> Result<(), String> {
    let mut command = job_command("/bin/sh");
    command.arg("-c").arg(script).env(env.0, env.1);
    command.stdin(Stdio::null()).stdout(output);
    let failed = |error| format!("cannot run /bin/sh: {error}");
    let group = Group::new().map_err(failed)?;
    let child = command.process_group(group.id.as_raw_pid()).spawn();
    let mut child = child.map_err(failed)?;
    match timeout(limit, child.wait()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(status.to_string()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_elapsed) => Err(format!("no result within {limit:?}")),
    }
}
