//! Child processes that are killed on drop, and their CPU, memory and file descriptor usage.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};

use anyhow::{Context, Result};
pub use rustix::process::Signal;
use rustix::process::{Pid, Resource, getrlimit, kill_process, kill_process_group, setrlimit};

use crate::wait::{until, wait_for};

const TAIL_LINES: usize = 40;

/// `USER_HZ`, which is 100 on all supported Linux platforms.
const TICKS_PER_SECOND: f64 = 100.0;

/// A child process whose output goes to a log file.
///
/// Dropping it kills the process, and prints the end of its log if the thread is panicking.
pub struct Process {
    child: Child,
    log: PathBuf,
    /// Length of the log when the process started.
    log_offset: usize,
    /// Whether signals go to the child's process group.
    owns_group: bool,
}

impl Process {
    /// Starts the process and appends its stdout and stderr to `log`.
    pub fn start(command: &mut Command, log: &Path) -> Result<Process> {
        Process::start_logging_stderr(command.stdout(open_log(log)?), log)
    }

    /// Like `start`, but in a new process group. Ctrl-C does not reach the process, and `signal`
    /// also reaches its children, such as a server under `strace`.
    pub fn start_detached(command: &mut Command, log: &Path) -> Result<Process> {
        let mut process = Process::start(command.process_group(0), log)?;
        process.owns_group = true;
        Ok(process)
    }

    /// Like `start`, but leaves stdout as `command` has it.
    pub fn start_logging_stderr(command: &mut Command, log: &Path) -> Result<Process> {
        let file = open_log(log)?;
        let log_offset = file.metadata()?.len() as usize;
        let child = command.stderr(file).spawn();
        Ok(Process {
            child: child
                .with_context(|| format!("cannot start {}", command.get_program().display()))?,
            log: log.to_owned(),
            log_offset,
            owns_group: false,
        })
    }

    /// Returns everything that this process has logged.
    pub fn output(&self) -> String {
        let bytes = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(self.log_offset..).unwrap_or_default()).into_owned()
    }

    /// Waits until the output contains `text`. Panics on a timeout or if the process exits first.
    #[track_caller]
    pub fn await_output(&mut self, text: &str) {
        wait_for(&format!("the output contains {text:?}"), || {
            let status = self.exit_status();
            let found = self.output().contains(text);
            assert!(
                found || status.is_none(),
                "exited before printing {text:?}: {status:?}"
            );
            found
        });
    }

    /// Waits for the exit code, which is -1 after death by a signal. Panics on a timeout.
    #[track_caller]
    pub fn await_exit(&mut self) -> i32 {
        let status = until("the process exits", || self.exit_status());
        status.code().unwrap_or(-1)
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child
            .try_wait()
            .expect("only this guard reaps the child")
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let send = if self.owns_group {
            kill_process_group
        } else {
            kill_process
        };
        Ok(send(Pid::from_child(&self.child), signal)?)
    }

    /// Sets the soft limit on open files.
    pub fn limit_open_files(&self, limit: u64) -> Result<()> {
        let arguments = [format!("--pid={}", self.id()), format!("--nofile={limit}:")];
        crate::shell::read(Command::new("prlimit").args(arguments)).map(drop)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn has_exited(&mut self) -> bool {
        self.exit_status().is_some()
    }

    /// Returns the user and system CPU time consumed so far.
    pub fn cpu_seconds(&self) -> Result<f64> {
        cpu_seconds(&self.id().to_string())
    }

    pub fn resident_bytes(&self) -> Result<u64> {
        memory(self.id(), "VmRSS:")
    }

    /// Returns the peak resident memory.
    pub fn peak_bytes(&self) -> Result<u64> {
        memory(self.id(), "VmHWM:")
    }

    /// Counts open file descriptors: those for files with `extension`, and all others.
    pub fn open_fds(&self, extension: &str) -> Result<(usize, usize)> {
        let (mut matching, mut other) = (0, 0);
        for fd in fs::read_dir(format!("/proc/{}/fd", self.id()))? {
            // A descriptor that was closed concurrently has no target.
            let target = fd.and_then(|fd| fs::read_link(fd.path()));
            let target = target.unwrap_or_default();
            if target.extension().is_some_and(|actual| actual == extension) {
                matching += 1;
            } else {
                other += 1;
            }
        }
        Ok((matching, other))
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        if self.owns_group || !self.has_exited() {
            // This fails only if every process has already exited.
            drop(self.signal(Signal::KILL));
        }
        // The group ID may be reused from now on.
        self.owns_group = false;
        drop(self.child.wait());
    }
}

fn open_log(path: &Path) -> Result<fs::File> {
    Ok(fs::File::options().create(true).append(true).open(path)?)
}

/// Returns the last lines of a log.
pub fn tail(log: &str) -> String {
    let lines: Vec<_> = log.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// Returns the ID and command line of every process whose command line contains `dir`.
pub fn using(dir: &Path) -> Vec<(Pid, String)> {
    let entries = fs::read_dir("/proc").expect("/proc is mounted").flatten();
    let matching = entries.filter_map(|entry| {
        let id = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let line = fs::read_to_string(entry.path().join("cmdline")).ok()?;
        line.contains(dir.to_str()?).then_some((id, line))
    });
    matching.collect()
}

/// Reads a memory field of `proc_pid_status(5)`, in bytes.
pub fn memory(id: u32, field: &str) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{id}/status"))?;
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
    Ok(value
        .context("malformed /proc status file")?
        .trim()
        .parse::<u64>()?
        * 1024)
}

/// Raises this process's soft limit on open files to the hard limit.
pub fn raise_open_file_limit() -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("cannot raise the open file limit")
}

/// Returns the user and system CPU time consumed by this process.
pub fn own_cpu_seconds() -> Result<f64> {
    cpu_seconds("self")
}

/// In `/proc/PID/stat`, this field is followed by the system time.
const USER_TIME_FIELD: usize = 14;

fn cpu_seconds(process: &str) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The name in parentheses may contain any character. Field 3, the state, follows it.
    let rest = text
        .rsplit_once(')')
        .context("malformed /proc stat file")?
        .1;
    let mut fields = rest.split_ascii_whitespace().skip(USER_TIME_FIELD - 3);
    let mut ticks = 0.0;
    for _ in 0..2 {
        ticks += fields
            .next()
            .and_then(|field| field.parse::<f64>().ok())
            .context("malformed /proc stat file")?;
    }
    Ok(ticks / TICKS_PER_SECOND)
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- {}\n{}", self.log.display(), tail(&self.output()));
        }
        self.kill();
    }
}
