//! Process-wide counters and histograms for `/metrics` and the node's runtime statistics.
//!
//! A process runs one node. This module covers its RPCs, traffic and disk I/O. The `/metrics`
//! handler reads Raft and store state directly from the node.
//!
//! Invariants:
//! - Recording takes a few relaxed atomic operations and never locks, allocates or blocks.
//! - The set of series is fixed at compile time or bounded by `PEERS_MAX`.
//! - Metrics never influence behavior.

mod disk;
mod histogram;
mod peers;
mod percentiles;
pub mod versions;

use std::sync::atomic::{AtomicU64, Ordering};

pub use disk::{MeteredDisk, disk_space};
pub use histogram::{Histogram, Snapshot};
pub use peers::{PEERS, PeerMeter, PeerRegistry};
pub use percentiles::Latencies;

/// WAL sync latency in seconds.
pub static LOG_SYNC: Histogram<14> = Histogram::new(DISK_BOUNDS);

/// Sync latency of all other files in seconds.
pub static FILE_SYNC: Histogram<14> = Histogram::new(DISK_BOUNDS);

/// Store flush duration in seconds.
pub static STORE_COMMIT: Histogram<14> = Histogram::new(DISK_BOUNDS);

/// The number of observed leader changes.
pub static LEADER_CHANGES: Counter = Counter::new();

/// The number of failed proposals from this node's clients.
pub static PROPOSALS_FAILED: Counter = Counter::new();

/// etcd's disk latency buckets, which double from 1 ms.
const DISK_BOUNDS: [f64; 14] = [
    0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096,
    8.192,
];

/// A monotonic counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Creates a counter at zero.
    pub const fn new() -> Counter {
        Counter(AtomicU64::new(0))
    }

    /// Increments the counter.
    #[inline]
    pub fn add_one(&self) {
        self.add(1);
    }

    /// Increases the counter by `amount`.
    #[inline]
    pub fn add(&self, amount: u64) {
        // Relaxed ordering suffices, because the counter guards no other memory.
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
