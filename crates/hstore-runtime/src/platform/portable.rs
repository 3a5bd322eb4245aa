//! Safe assumptions for a system that reports less than Linux. The items are documented in `linux/`.
#![allow(
    clippy::unnecessary_wraps,
    reason = "the signatures are those of Linux"
)]

use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

/// The length of the longest path of a Unix socket.
pub const SOCKET_PATH_BYTES_MAX: usize = 103;

/// macOS reports no hard limit on open files, but may reject a soft limit above its `OPEN_MAX`.
const OPEN_MAX: u64 = 10_240;

pub(crate) fn memory_limit(_root: &Path) -> Option<u64> {
    None
}

pub(crate) fn mount_instance(_directory: &Path) -> Option<String> {
    None
}

/// POSIX's `nice` would slow down the whole process.
pub(crate) fn lower_thread_priority() {}

pub(crate) fn stalled() -> Duration {
    Duration::ZERO
}

/// Returns the value to which the open file limit can be raised, if there is a bound.
pub fn open_files_ceiling() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let safe = limit.maximum.unwrap_or(u64::MAX).min(OPEN_MAX);
    limit.current.map(|current| current.max(safe))
}

/// The volumes of an APFS container share their space.
pub fn may_share_space(_path: &Path) -> io::Result<bool> {
    Ok(true)
}
