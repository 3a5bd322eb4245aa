//! Supervises the commands of `exec`, `lock`, `elect`, `register`, `watch` and `export --watch`.
//!
//! Invariant: a command ends with all its descendants before [`supervise`] returns, or
//! at once if this process is killed. The exceptions are [`Job::may_leave_processes`] and
//! [`Survivors`].

mod descendants;
mod terminal;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bytes::Bytes;
use hstore_term::arguments::child_command;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process, kill_process_group, test_kill_process_group, waitpgid,
};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep};

use self::descendants::{Descendants, is_in_group};
use self::terminal::Terminal;
pub(super) use self::terminal::is_foreground;
use super::signals::{self, Signals};
use crate::failure::Failure;
use crate::platform::{Survivors, kill_script};

/// The usual [`Job::grace`].
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// Linux cannot start a program with a variable of 128 KiB.
pub(super) const VARIABLE_BYTES_MAX: usize = 127 * 1024;
/// The wait after SIGKILL. A dead process stays in its group if nothing reaps it.
const KILL_WAIT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(10);

const DETACHED: &str = "one of its processes has detached itself and is still running, because this \
     system cannot find it; stop it yourself, and keep it in the foreground next time";

/// A command to run.
pub(super) struct Job<'a> {
    /// The program and its arguments. Without a program, the job only waits for a signal.
    pub(super) words: &'a [OsString],
    pub(super) env: Vec<(&'a str, OsString)>,
    /// The standard input. By default, it is inherited.
    pub(super) input: Option<Bytes>,
    /// The delay between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
    /// Whether a command that succeeds without a signal keeps its background processes.
    pub(super) may_leave_processes: bool,
    /// Whether this process runs no other job, so that every orphan is from this one.
    pub(super) runs_alone: bool,
}

/// Returns a command for a process that moves to another process group.
pub(super) fn job_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = child_command(program);
    // The process starts in this group. Without the handler of `Signals`, a Ctrl-Z would stop it
    // before its `exec`, which this thread waits for.
    hstore_malloc::keep_handlers_until_exec(&mut command);
    command.into()
}

/// Runs `job` and passes `signals` on to it. Ends it early if `abort` completes.
pub(super) async fn supervise(
    job: Job<'_>,
    signals: &mut Signals,
    abort: impl Future<Output = Failure>,
) -> Result<(), Failure> {
    let Some((program, arguments)) = job.words.split_first() else {
        return tokio::select! {
            _ = signals.next() => Ok(()),
            failure = abort => Err(failure),
        };
    };
    let mut group = Group::spawn(program, arguments, &job)?;
    let terminal = Terminal::share(group.id, job.input.is_none());
    // The command is running, so it gets the terminal first.
    group.start_watchdog();
    if let Some((mut pipe, input)) = group.child.stdin.take().zip(job.input) {
        // The command need not read it.
        tokio::spawn(async move { pipe.write_all(&input).await });
    }
    let mut abort = pin!(abort);
    let mut is_signaled = false;
    let mut exits =
        unix::signal(SignalKind::child()).map_err(|error| Failure::io("signal handler", error))?;
    let mut result = loop {
        tokio::select! {
            // The command's exit takes precedence over a simultaneous abort.
            biased;
            status = group.child.wait() => break match status.map_or(1, exit_code) {
                0 => Ok(()),
                exit => Err(Failure::ChildFailed { exit }),
            },
            failure = &mut abort => break Err(failure),
            signal = signals.next() => {
                is_signaled = true;
                // The signal may end the parents through which the others are found.
                group.descendants.find(group.id, group.child.id());
                group.signal(signal);
            }
            () = terminal.resume_stopped() => {}
            Some(()) = exits.recv(), if job.runs_alone => drop(group.descendants.reap()),
        }
    };
    let cause = group
        .child
        .try_wait()
        .ok()
        .flatten()
        .and_then(|it| it.signal());
    if !job.may_leave_processes || is_signaled || result.is_err() {
        group.end(job.grace).await;
        if group.survivors.exist() {
            result = Err(Failure::io("the command", std::io::Error::other(DETACHED)));
        }
    }
    group.stop_watchdog().await;
    if cause == Some(Signal::INT.as_raw()) && terminal.is_lent() {
        signals::interrupt_callers();
    }
    result
}

struct Group {
    id: Pid,
    child: Child,
    descendants: Descendants,
    survivors: Survivors,
    /// Kills the group if its input is closed, which happens however this process ends.
    watchdog: Option<Child>,
}

impl Group {
    fn spawn(program: &OsStr, arguments: &[OsString], job: &Job<'_>) -> Result<Group, Failure> {
        let mut descendants = Descendants::new(job.runs_alone);
        let mut command = job_command(program);
        command.env(&descendants.variable, "1");
        command.args(arguments).envs(job.env.clone());
        if job.input.is_some() {
            command.stdin(Stdio::piped());
        }
        let spawned = Survivors::spawn(command.process_group(0));
        let (child, survivors) = spawned.map_err(|error| Failure::Spawn {
            program: program.to_string_lossy().into_owned(),
            error,
        })?;
        let id = child.id().expect("the child has not been awaited");
        descendants.add_child(Some(id));
        Ok(Group {
            descendants,
            survivors,
            id: Pid::from_raw(id.cast_signed()).expect("a process ID is positive"),
            child,
            watchdog: None,
        })
    }

    fn start_watchdog(&mut self) {
        let id = self.id.as_raw_pid().cast_unsigned();
        let script = format!("read _; {}", kill_script(id, &self.descendants.variable));
        let watchdog = job_command("/bin/sh")
            .args(["-c", &script])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        // A minimal container has no shell.
        self.watchdog = watchdog.ok();
        let id = self.watchdog.as_ref().and_then(Child::id);
        self.descendants.add_child(id);
    }

    fn signal(&self, signal: Signal) {
        // A stopped process would not handle it.
        for signal in [signal, Signal::CONT] {
            let _may_be_empty = kill_process_group(self.id, signal);
        }
    }

    async fn end(&mut self, grace: Duration) {
        for (signal, wait) in [(Signal::TERM, grace), (Signal::KILL, KILL_WAIT)] {
            let deadline = Instant::now() + wait;
            let mut is_first = true;
            while is_first || Instant::now() < deadline {
                let running = self.descendants.find(self.id, self.child.id());
                // A process that starts after SIGTERM may be part of the cleanup.
                if std::mem::take(&mut is_first) || signal == Signal::KILL {
                    self.signal_all(signal, &running);
                }
                if self.is_empty() && running.is_empty() {
                    return;
                }
                sleep(POLL).await;
            }
        }
    }

    /// Signals each process once, whether or not it is in the group.
    fn signal_all(&self, signal: Signal, processes: &BTreeSet<u32>) {
        let others = processes.iter().filter(|id| !is_in_group(**id, self.id));
        for id in others.filter_map(|id| Pid::from_raw(id.cast_signed())) {
            let _may_have_exited =
                kill_process(id, signal).and_then(|()| kill_process(id, Signal::CONT));
        }
        self.signal(signal);
    }

    async fn stop_watchdog(mut self) {
        if let Some(watchdog) = &mut self.watchdog {
            let _may_have_exited = watchdog.kill().await;
        }
    }

    fn is_empty(&mut self) -> bool {
        if matches!(self.child.try_wait(), Ok(None)) {
            return false;
        }
        // The first process of a container inherits the orphans.
        let _reaped = waitpgid(self.id, WaitOptions::NOHANG);
        test_kill_process_group(self.id) == Err(rustix::io::Errno::SRCH)
    }
}

/// Returns the exit code as shells report it: 128 + N for signal N.
fn exit_code(status: ExitStatus) -> u8 {
    let number = status.code().or(status.signal().map(|signal| 128 + signal));
    u8::try_from(number.unwrap_or(1)).unwrap_or(u8::MAX)
}
