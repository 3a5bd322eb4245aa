//! The node's interfaces to its environment, which let the same code run in production and in the
//! simulator.
//!
//! Invariants:
//! - The interfaces are only accessed through [`Env`].
//! - Time is measured with tokio's pausable clock. Neither consensus nor leases depend on
//!   [`WallClock`].
//! - All randomness derives from [`Env::seed`].

mod executor;
mod gate;
mod read_pool;
mod transport;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use hstore_storage::disk::Disk;
use hstore_storage::engine::EngineSource;

pub use executor::{Executor, ExecutorClosed, Executors, InlineExecutors, Job};
pub use gate::Gate;
pub(crate) use read_pool::ReadPool;
pub use transport::{
    Class, Duplex, FRAME_BYTES_MAX, FRAMES_IN_FLIGHT_MAX, Hello, HelloError, PeerAddress,
    Transport, TransportError,
};

/// The time of day on this host. It is one vote on the cluster's time.
pub trait WallClock: Send + Sync {
    /// Returns the time since the Unix epoch.
    fn since_epoch(&self) -> Duration;

    /// Reads a clock that never steps, and that keeps running while the host is suspended. Without
    /// one, a suspension counts as a step of the wall clock.
    fn since_boot(&self) -> Option<Duration> {
        None
    }
}

/// The external dependencies of a node.
#[derive(Clone)]
pub struct Env {
    /// The peer transport.
    pub transport: Arc<dyn Transport>,
    /// The disk that holds the log, the snapshot files and the identity.
    pub disk: Arc<dyn Disk>,
    /// The executors for blocking work.
    pub executors: Arc<dyn Executors>,
    /// The wall clock.
    pub clock: Arc<dyn WallClock>,
    /// The factory for storage engines.
    pub engine: Arc<dyn EngineSource>,
    /// The seed for all of the node's randomness.
    pub seed: u64,
    /// Suspends all of the node's tasks, to simulate a paused process.
    pub gate: Option<Gate>,
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env")
            .field("seed", &self.seed)
            .finish_non_exhaustive()
    }
}
