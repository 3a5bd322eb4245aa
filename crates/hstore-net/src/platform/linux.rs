//! Reads `/proc`. The kernel generates its files on demand, so this never blocks on a disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use rustix::time::ClockId;

use super::{Process, State, Usage};

/// The clock that never steps, and keeps running while the host is suspended.
pub const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// The unit of times in `proc_pid_stat(5)` on all supported architectures.
const TICK_MS: u64 = 10;

/// Returns the name of this host, which is empty if it is unknown.
pub fn host_name() -> String {
    read("/proc/sys/kernel/hostname")
}

/// Returns the ID of this installation of the system, which is empty if it has none.
pub fn machine_id() -> String {
    read("/etc/machine-id")
}

/// Returns the ID of the current boot, which is empty if it is unknown.
pub fn boot_id() -> String {
    read("/proc/sys/kernel/random/boot_id")
}

/// Returns the time of the boot in seconds since the Unix epoch.
pub fn boot_time() -> Option<u64> {
    let text = read("/proc/stat");
    let line = text.lines().find_map(|line| line.strip_prefix("btime "))?;
    line.trim().parse().ok()
}

/// Returns the host's memory in bytes according to `proc` under `root`.
pub fn total_memory(root: &Path) -> Option<u64> {
    parse_bytes(&read(root.join("proc/meminfo")), "MemTotal:")
}

/// Returns the process with this ID, if there is one.
pub fn process(id: u32) -> Option<Process> {
    let pid = Pid::from_raw(i32::try_from(id).ok()?)?;
    if let Ok(stat) = fs::read(format!("/proc/{id}/stat")) {
        return parse_process(&stat);
    }
    let has_proc = Path::new("/proc/self/stat").exists();
    let exists = !has_proc && matches!(test_kill_process(pid), Ok(()) | Err(Errno::PERM));
    exists.then_some(Process {
        parent: 0,
        state: State::Running,
        start: 0,
    })
}

/// Returns all processes by their IDs, or none if they cannot be listed.
pub fn processes() -> BTreeMap<u32, Process> {
    ids().filter_map(|id| Some((id, process(id)?))).collect()
}

/// Returns the processes that were started with this environment variable.
pub fn processes_with(variable: &str) -> BTreeSet<u32> {
    let prefix = format!("{variable}=");
    let has_variable = |id: &u32| {
        let environment = fs::read(format!("/proc/{id}/environ")).unwrap_or_default();
        let mut entries = environment.split(|byte| *byte == 0);
        entries.any(|entry| entry.starts_with(prefix.as_bytes()))
    };
    ids().filter(has_variable).collect()
}

/// Returns whether [`processes`] works. The IDs in the `/proc` of another PID namespace would name
/// unrelated processes.
pub fn can_list_processes() -> bool {
    fs::read_link("/proc/self").is_ok_and(|id| id.as_os_str() == &*std::process::id().to_string())
}

/// Returns the program that a process runs.
pub fn executable(id: u32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{id}/exe")).ok()
}

/// Returns the current usage of this process.
pub fn own_usage() -> Option<Usage> {
    let stat = fs::read("/proc/self/stat").ok()?;
    parse_usage(&stat, &read("/proc/self/status"))
}

/// Returns the number of open file descriptors. Linux 6.2 and later report it as the directory
/// size. Counting the entries instead takes milliseconds with many clients.
pub fn open_files() -> Option<u64> {
    let reported = fs::metadata("/proc/self/fd").ok()?.len();
    if reported > 0 {
        return Some(reported);
    }
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

/// Returns the address of a Unix socket that has no file.
pub fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

fn read(path: impl AsRef<Path>) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.trim().to_owned()
}

fn ids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").ok().filter(|_| can_list_processes());
    let entries = entries.into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns a field by its number in `proc_pid_stat(5)`.
fn field<T: std::str::FromStr>(stat: &[u8], number: usize) -> Option<T> {
    // Field 2 is the program's name in parentheses, and may contain anything.
    let rest = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    rest.split_whitespace().nth(number - 3)?.parse().ok()
}

fn parse_process(stat: &[u8]) -> Option<Process> {
    // The state is that of the main thread. Any other thread keeps the locks and the ports.
    let threads: u32 = field(stat, 20)?;
    Some(Process {
        state: match field(stat, 3)? {
            'T' | 't' => State::Stopped,
            'Z' | 'X' if threads <= 1 => State::Exited,
            _ => State::Running,
        },
        parent: field(stat, 4)?,
        start: field(stat, 22)?,
    })
}

fn parse_usage(stat: &[u8], status: &str) -> Option<Usage> {
    let time = |number| Some(Duration::from_millis(field::<u64>(stat, number)? * TICK_MS));
    Some(Usage {
        cpu: time(14)? + time(15)?,
        start: time(22)?,
        virtual_bytes: field(stat, 23)?,
        // `stat` counts resident pages, whose size depends on the kernel.
        resident_bytes: parse_bytes(status, "VmRSS:")?,
    })
}

fn parse_bytes(text: &str, label: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(label))?;
    let kib: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_has_exited_only_with_its_last_thread() {
        for (threads, expected) in [(3, State::Running), (1, State::Exited)] {
            let stat = format!("7 (a) Z 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 500 0 0");
            assert_eq!(parse_process(stat.as_bytes()).unwrap().state, expected);
        }
    }

    #[test]
    fn parses_command_name_with_parentheses() {
        let stat = b"7 (a) \xff) S 1 2 3 4 5 6 7 8 9 10 70 30 13 14 15 16 17 18 500 8192 2 19";
        let status = "VmHWM:\t 256 kB\nVmRSS:\t 128 kB\n";
        let expected = Usage {
            cpu: Duration::from_secs(1),
            start: Duration::from_secs(5),
            virtual_bytes: 8192,
            resident_bytes: 128 << 10,
        };
        assert_eq!(parse_usage(stat, status), Some(expected));
        assert_eq!(parse_usage(b"", status), None);
        assert_eq!(parse_usage(b"7 (a) S", status), None);
    }
}
