//! A simulated wall clock that can be skewed in either direction.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use hstore_node::WallClock;
use tokio::time::Instant;

/// The correct Unix time at the start of a run, in milliseconds.
const START_TIME_MS: i64 = 1_700_000_000_000;

/// The wall clock of one host. Clones share state.
#[derive(Clone, Debug)]
pub struct SimClock {
    started_at: Instant,
    skew_ms: Arc<AtomicI64>,
}

impl SimClock {
    /// Creates a clock without skew.
    pub fn new(started_at: Instant) -> SimClock {
        SimClock {
            started_at,
            skew_ms: Arc::default(),
        }
    }

    /// Shifts the clock by `by_ms` milliseconds.
    pub fn jump(&self, by_ms: i64) {
        self.skew_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Makes the clock `skew_ms` milliseconds fast.
    pub(crate) fn set_skew(&self, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    /// Returns the correct Unix time in milliseconds.
    pub(crate) fn true_ms(&self) -> u64 {
        START_TIME_MS.unsigned_abs() + self.started_at.elapsed().as_millis() as u64
    }
}

impl WallClock for SimClock {
    fn since_epoch(&self) -> Duration {
        let skew_ms = self.skew_ms.load(Ordering::Relaxed);
        Duration::from_millis(self.true_ms().saturating_add_signed(skew_ms))
    }
}
