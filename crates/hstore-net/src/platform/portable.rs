//! Asks `sysinfo`. The functions are documented in `linux.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::ClockId;
use sysinfo::{
    MemoryRefreshKind, Pid, ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System,
    UpdateKind,
};

use super::{Process, SocketOwner, State, Usage};

/// Unlike Linux's, this clock of macOS keeps running during sleep.
pub const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Returns the name of this host, which is empty if it is unknown.
pub fn host_name() -> String {
    System::host_name().unwrap_or_default()
}

/// Returns [`SocketOwner::Unsupported`].
pub fn socket_owner(
    _local: std::net::SocketAddr,
    _remote: std::net::SocketAddr,
) -> io::Result<SocketOwner> {
    Ok(SocketOwner::Unsupported)
}

/// Returns the ID of this installation of the system, which is empty if it has none.
pub fn machine_id() -> String {
    String::new()
}

/// Start times are dates here, which do not repeat after a reboot, so all boots can share an ID.
pub fn boot_id() -> String {
    "any".to_owned()
}

/// Returns the time of the boot in seconds since the Unix epoch.
pub fn boot_time() -> Option<u64> {
    System::boot_time().ok()
}

/// Returns the host's memory in bytes.
pub fn total_memory(_root: &Path) -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
    Some(system.total_memory()).filter(|bytes| *bytes > 0)
}

/// Returns the process with this ID, if there is one.
pub fn process(id: u32) -> Option<Process> {
    inspect(id, ProcessRefreshKind::nothing(), |it| Some(convert(it)))
}

/// Returns all processes by their IDs, or none if they cannot be listed.
pub fn processes() -> BTreeMap<u32, Process> {
    let system = load(ProcessesToUpdate::All, ProcessRefreshKind::nothing());
    let all = system.iter().flat_map(System::processes);
    all.map(|(id, it)| (id.as_u32(), convert(it))).collect()
}

/// macOS hides the environment of most programs that come with it.
pub fn processes_with(variable: &str) -> BTreeSet<u32> {
    let details = ProcessRefreshKind::nothing().with_environ(UpdateKind::Always);
    let system = load(ProcessesToUpdate::All, details);
    let prefix = format!("{variable}=");
    let all = system.iter().flat_map(|it| it.processes().values());
    let found = all.filter(|process| {
        let mut entries = process.environ().iter();
        entries.any(|entry| entry.as_encoded_bytes().starts_with(prefix.as_bytes()))
    });
    found.map(|process| process.pid().as_u32()).collect()
}

/// Returns the program that a process runs.
pub fn executable(id: u32) -> Option<PathBuf> {
    let details = ProcessRefreshKind::nothing().with_exe(UpdateKind::Always);
    // macOS reports the path by which the program was started, which may be a link.
    inspect(id, details, |process| process.exe()?.canonicalize().ok())
}

/// Returns the current usage of this process.
pub fn own_usage() -> Option<Usage> {
    let details = ProcessRefreshKind::nothing().with_cpu().with_memory();
    inspect(std::process::id(), details, |process| {
        Some(Usage {
            cpu: Duration::from_millis(process.accumulated_cpu_time()),
            start: Duration::from_secs(process.start_time().saturating_sub(boot_time()?)),
            virtual_bytes: process.virtual_memory(),
            resident_bytes: process.memory(),
        })
    })
}

/// Returns the number of open file descriptors.
pub fn open_files() -> Option<u64> {
    Some(std::fs::read_dir("/dev/fd").ok()?.count() as u64)
}

/// Fails, because only Linux has Unix sockets without a file.
pub fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    let message = "only Linux has abstract socket names";
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

fn load(which: ProcessesToUpdate<'_>, details: ProcessRefreshKind) -> Option<System> {
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(which, true, details.without_tasks());
    Some(system)
}

fn inspect<T>(
    id: u32,
    details: ProcessRefreshKind,
    read: impl FnOnce(&sysinfo::Process) -> Option<T>,
) -> Option<T> {
    // To `kill`, the other numbers mean groups of processes.
    i32::try_from(id).ok().filter(|id| *id > 0)?;
    let id = Pid::from_u32(id);
    read(load(ProcessesToUpdate::Some(&[id]), details)?.process(id)?)
}

fn convert(process: &sysinfo::Process) -> Process {
    Process {
        parent: process.parent().map_or(0, Pid::as_u32),
        state: match process.status() {
            ProcessStatus::Stop | ProcessStatus::Tracing => State::Stopped,
            ProcessStatus::Zombie | ProcessStatus::Dead => State::Exited,
            _ => State::Running,
        },
        start: process.start_time(),
    }
}
