//! The wall clock of this host.

use std::time::Duration;

use hstore_net::clock;
use hstore_node::WallClock;

/// The operating system's wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl WallClock for SystemClock {
    fn since_epoch(&self) -> Duration {
        clock::host_time()
    }

    fn since_boot(&self) -> Option<Duration> {
        Some(clock::since_boot())
    }
}
