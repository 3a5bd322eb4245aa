//! The task group through which a node spawns all its tasks.
//!
//! Invariants:
//! - Every task has a name and ends with the node.
//! - A task that panics stops the node.
//! - Every task has its own RNG, derived from the node's seed, so that runs are reproducible.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::seeded::Runtime;
use super::shutdown::Shutdown;
use crate::env::Gate;
use crate::error::StopReason;

/// The tasks of one node.
#[derive(Clone, Debug)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    shutdown: Shutdown,
    /// The state of the random sequence.
    counter: Arc<AtomicU64>,
    gate: Option<Gate>,
    /// The runtime that runs the tasks, regardless of the spawning thread.
    runtime: Handle,
}

impl Tasks {
    pub(crate) fn new(shutdown: Shutdown, seed: u64, gate: Option<Gate>) -> Tasks {
        Tasks {
            tracker: TaskTracker::new(),
            stop: CancellationToken::new(),
            shutdown,
            counter: Arc::new(AtomicU64::new(seed)),
            gate,
            runtime: Handle::current(),
        }
    }

    /// Spawns a task that may end by itself, such as one connection.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_with(name, false, Box::pin(task));
    }

    /// Spawns a task that stops the node if it exits.
    pub(crate) fn spawn_critical(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_with(name, true, Box::pin(task));
    }

    /// Takes a boxed future, because Tokio compiles its task machinery for each type of future.
    fn spawn_with(&self, name: &'static str, critical: bool, task: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        let shutdown = self.shutdown.clone();
        let supervised = async move {
            let task = AssertUnwindSafe(task).catch_unwind();
            tokio::select! {
                // Cancellation comes first, so that a busy task cannot delay it.
                biased;
                () = stop.cancelled() => {}
                result = task => match result {
                    Ok(()) if critical => {
                        shutdown.trigger(StopReason::Internal(format!("task {name} exited")));
                    }
                    Ok(()) => {}
                    Err(_panic) => {
                        shutdown.trigger(StopReason::Internal(format!("task {name} panicked")));
                    }
                },
            }
        };
        let task = Runtime::scope(self.random(), supervised);
        self.detach(Box::pin(self.tracker.track_future(task)));
    }

    /// Spawns the task that stops the others. It survives `stop`, and `join` does not wait for it.
    pub(crate) fn spawn_cleanup(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.detach(Box::pin(Runtime::scope(self.random(), task)));
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "all other code spawns through this task group"
    )]
    fn detach(&self, task: BoxFuture<'static, ()>) {
        let _detached = self.runtime.spawn(Gate::wrap(self.gate.clone(), task));
    }

    /// Runs a future from outside the group with an RNG derived from the node's seed.
    pub(crate) async fn seeded<T>(&self, future: impl Future<Output = T>) -> T {
        let future = Runtime::scope(self.random(), future);
        match &self.gate {
            Some(gate) => Box::pin(gate.clone().scope(future)).await,
            None => future.await,
        }
    }

    /// Returns a random number derived from the node's seed.
    pub(crate) fn random(&self) -> u64 {
        split_mix(self.counter.fetch_add(SPLIT_MIX_STEP, Ordering::Relaxed))
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Cancels every task.
    pub(crate) fn stop(&self) {
        self.tracker.close();
        self.stop.cancel();
    }

    /// Waits until every task has ended. Call `stop` first.
    pub(crate) async fn join(&self) {
        self.tracker.wait().await;
    }
}

/// The increment between consecutive inputs of [`split_mix`].
pub(crate) const SPLIT_MIX_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Turns a counter into a pseudorandom number with a bijective mixer (Steele et al., SplitMix).
pub(crate) fn split_mix(counter: u64) -> u64 {
    let mixed = (counter ^ (counter >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
