//! The task group through which a node spawns all its tasks.
//!
//! Invariants:
//! - Every task has a name and ends with the node.
//! - A task that panics stops the node.
//! - Every task has its own RNG, derived from the node's seed, so that runs are reproducible.
//! - Each name has its own random sequence, so that a new task does not change the seeds of others.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::seeded::Runtime;
use super::shutdown::Shutdown;
use crate::env::Gate;
use crate::error::StopReason;
use crate::sync::Mutex;

/// The tasks of one node.
#[derive(Clone, Debug)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    shutdown: Shutdown,
    seed: u64,
    /// The state of each name's random sequence. Names are literals, which bounds their number.
    counters: Arc<Mutex<BTreeMap<&'static str, u64>>>,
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
            seed,
            counters: Arc::default(),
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
        let task = Runtime::scope(self.random(name), supervised);
        self.detach(Box::pin(self.tracker.track_future(task)));
    }

    /// Spawns the task that stops the others. It survives `stop`, and `join` does not wait for it.
    pub(crate) fn spawn_cleanup(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.detach(Box::pin(Runtime::scope(self.random("cleanup"), task)));
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "all other code spawns through this task group"
    )]
    fn detach(&self, task: BoxFuture<'static, ()>) {
        let _detached = self.runtime.spawn(Gate::wrap(self.gate.clone(), task));
    }

    /// Runs a future from outside the group with an RNG derived from the node's seed.
    pub(crate) async fn seeded<T>(&self, name: &'static str, future: impl Future<Output = T>) -> T {
        let future = Runtime::scope(self.random(name), future);
        match &self.gate {
            Some(gate) => Box::pin(gate.clone().scope(future)).await,
            None => future.await,
        }
    }

    /// Returns the next number of the sequence `name`, which depends only on the node's seed, the
    /// name and the number of earlier calls with that name.
    ///
    /// Every step is a bijection. A sequence therefore never repeats a number, and nodes with
    /// different seeds get different numbers at the same position. IDs rely on both.
    pub(crate) fn random(&self, name: &'static str) -> u64 {
        let mut counters = self.counters.lock();
        let counter = counters
            .entry(name)
            .or_insert_with(|| hash_name(split_mix(self.seed), name));
        *counter = counter.wrapping_add(SPLIT_MIX_STEP);
        split_mix(*counter)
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

/// Mixes `name` into `seed`. The result is the same in every process.
pub(crate) fn hash_name(seed: u64, name: &str) -> u64 {
    let mix = |hash: u64, byte: u8| split_mix(hash ^ u64::from(byte));
    name.bytes().fold(seed, mix)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft_rt::AsyncRuntime as _;
    use rand::RngExt as _;
    use tokio::sync::oneshot;

    use super::*;

    fn tasks(seed: u64) -> Tasks {
        Tasks::new(Shutdown::default(), seed, None)
    }

    /// Spawns a task, and returns the first number of its RNG.
    async fn first_number(tasks: &Tasks, name: &'static str) -> u64 {
        let (tx, rx) = oneshot::channel();
        tasks.spawn(name, async move {
            tx.send(Runtime::thread_rng().random()).unwrap();
        });
        rx.await.unwrap()
    }

    #[tokio::test]
    async fn added_task_does_not_change_the_random_numbers_of_others() {
        let numbers = async |has_added_task: bool| {
            let tasks = tasks(7);
            let mut numbers = Vec::new();
            for _ in 0..3 {
                if has_added_task {
                    first_number(&tasks, "added").await;
                    tasks.random("added jitter");
                }
                numbers.push(first_number(&tasks, "session").await);
                numbers.push(tasks.random("jitter"));
                let draw = async { Runtime::thread_rng().random() };
                numbers.push(tasks.seeded("transfer", draw).await);
            }
            numbers
        };
        assert_eq!(numbers(false).await, numbers(true).await);
    }

    #[tokio::test]
    async fn tasks_differ_by_seed_name_and_position() {
        let mut numbers = BTreeSet::new();
        for seed in 0..8 {
            let tasks = tasks(seed);
            for name in ["a", "b", "ab", "ba"].repeat(8) {
                let number = first_number(&tasks.clone(), name).await;
                assert!(numbers.insert(number), "seed {seed}, task {name}");
            }
        }
    }
}
