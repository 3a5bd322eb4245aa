//! A simulated host with its disk, storage engines, address and clock.

use std::sync::Arc;

use hstore_core::id::{Incarnation, NodeId};
use hstore_node::{Gate, Node};
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::engine::memory::MemorySource;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::sync::watch;

use super::clock::SimClock;
use super::disk_latency::DiskLatency;

/// A simulated host.
///
/// Invariants:
/// 1. `node` is `Some` exactly while a started node has power.
/// 2. Every process start and exit increments `generation`, so tasks can detect that their process
///    has ended.
pub(super) struct Host {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) disk: MemoryDisk,
    pub(super) engines: Arc<MemorySource>,
    pub(super) node: Option<Node>,
    pub(super) id: NodeId,
    pub(super) is_replica: bool,
    /// Set if the host has less memory than the others.
    pub(super) index_bytes_max: Option<usize>,
    pub(super) incarnation: Incarnation,
    pub(super) latency: DiskLatency,
    pub(super) clock: SimClock,
    /// Pauses the tasks of the current process.
    pub(super) gate: Gate,
    pub(super) generation: Arc<watch::Sender<u64>>,
    /// The number of active pauses.
    pub(super) paused: Arc<watch::Sender<u32>>,
    pub(super) starts: u64,
    /// Seeds this host's processes and power losses, whatever happens to the other hosts.
    pub(super) rng: StdRng,
}

impl Host {
    pub(super) fn new(number: usize, incarnation: Incarnation, seed: u64, clock: SimClock) -> Host {
        Host {
            name: format!("n{number}"),
            address: format!("n{number}:1"),
            disk: MemoryDisk::new(),
            engines: Arc::new(MemorySource::new()),
            node: None,
            is_replica: false,
            index_bytes_max: None,
            id: NodeId(0),
            incarnation,
            latency: DiskLatency::new(seed),
            clock,
            gate: Gate::default(),
            generation: Arc::new(watch::Sender::new(0)),
            paused: Arc::new(watch::Sender::new(0)),
            starts: 0,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    pub(super) fn next_generation(&mut self) -> u64 {
        self.generation.send_modify(|generation| *generation += 1);
        *self.generation.borrow()
    }
}
