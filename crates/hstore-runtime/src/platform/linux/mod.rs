//! Linux's cgroups, pressure information, mounts and thread priorities.

mod cgroup;
mod mount;

use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

pub(crate) use self::cgroup::memory_limit;
pub(crate) use self::mount::mount_instance;

/// The length limit of a Unix socket's path.
pub const SOCKET_PATH_BYTES_MAX: usize = 107;

const PRESSURE_FILES: [&str; 2] = ["/proc/pressure/cpu", "/proc/pressure/memory"];

/// The `statfs` types of btrfs, ZFS, bcachefs and overlayfs, which share space between devices.
const POOLED_TYPES: [u32; 4] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e, 0x794c_7630];

/// The nice increment of background executors. While a node joins three others on two CPUs, it
/// lowers p99 write latency from about 35 ms to 20 ms. The flush executor is excluded, because
/// requests eventually wait for it.
const BACKGROUND_NICE: i32 = 5;

/// Lowers the priority of the calling thread alone. On failure, the thread keeps its priority.
pub(crate) fn lower_thread_priority() {
    let _value = rustix::process::nice(BACKGROUND_NICE);
}

/// Returns the total time for which tasks have waited for CPU or memory, or zero if it is unknown.
pub(crate) fn stalled() -> Duration {
    let read = |path| parse_total(&std::fs::read_to_string(path).ok()?);
    PRESSURE_FILES.into_iter().filter_map(read).sum()
}

/// Returns the highest soft limit on open files that this process may set, if there is one.
pub fn open_files_ceiling() -> Option<u64> {
    getrlimit(Resource::Nofile).maximum
}

/// Returns whether the file system of `path` may share its free space with other devices.
pub fn may_share_space(path: &Path) -> io::Result<bool> {
    Ok(POOLED_TYPES.contains(&(rustix::fs::statfs(path)?.f_type as u32)))
}

fn parse_total(text: &str) -> Option<Duration> {
    let (_averages, micros) = text.lines().next()?.split_once("total=")?;
    micros.parse().ok().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use hstore_node::Executors as _;

    use super::*;

    #[tokio::test]
    async fn background_executors_have_lower_priority() {
        let threads = crate::ThreadExecutors::start().unwrap();
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let log = threads.executor("log").run(nice).await.unwrap();
        let snapshot = threads.executor("snapshot").run(nice).await.unwrap();
        assert_eq!(snapshot, (log + BACKGROUND_NICE).min(19));
    }

    #[test]
    fn stall_time_is_that_of_some_tasks() {
        let text = "some avg10=0.00 total=2000\nfull avg10=0.00 total=1\n";
        assert_eq!(parse_total(text), Some(Duration::from_millis(2)));
    }
}
