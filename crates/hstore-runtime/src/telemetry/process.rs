//! Process statistics from the operating system. Unavailable values are `None`.
//!
//! Reading them never blocks on a disk.

use std::time::Duration;

use hstore_net::platform::{self, Usage};
use rustix::process::{Resource, getrlimit};

/// The CPU time and the memory of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    usage: Usage,
    /// The size of the virtual address space.
    pub virtual_bytes: u64,
}

impl Stat {
    /// Reads the current values, or returns `None` if the system does not report them.
    pub fn read() -> Option<Stat> {
        platform::own_usage().map(|usage| Stat {
            usage,
            virtual_bytes: usage.virtual_bytes,
        })
    }

    /// Returns the sum of user and system CPU time.
    pub fn cpu(&self) -> Duration {
        self.usage.cpu
    }

    /// Returns the process start time in seconds since boot.
    pub fn start_seconds(&self) -> f64 {
        self.usage.start.as_secs_f64()
    }

    /// Returns the resident set size.
    pub fn resident_bytes(&self) -> u64 {
        self.usage.resident_bytes
    }
}

/// Returns the number of open file descriptors.
pub fn open_files() -> Option<u64> {
    platform::open_files()
}

/// Returns the soft limit on open file descriptors.
pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}
