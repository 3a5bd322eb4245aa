//! Runs blocking work on OS threads: one per ordered executor, plus a small pool for reads.
//!
//! Invariants:
//! - The jobs of an executor run in order on one thread.
//! - An executor exits after its last handle is dropped and its last job has run.
//! - `ThreadExecutors::wait` succeeds only after all executors have exited, so nothing writes to
//!   the data directory after its lock is released.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use crate::telemetry::metrics::STORE_COMMIT;
use hstore_node::{Executor, ExecutorClosed, Executors, Job};

/// The size of the block read pool. Reads mostly wait for the disk, so it may exceed the CPU count.
const READERS: usize = 4;

/// The executor that flushes the store.
const FLUSH_EXECUTOR: &str = "flush";

/// The executors that run at a lower priority.
const BACKGROUND_EXECUTORS: [&str; 6] = [
    "backup",
    "compact",
    "old log",
    "scrub",
    "slow functions",
    "snapshot",
];

/// Runs the node's blocking work on dedicated threads.
pub struct ThreadExecutors {
    /// Submitters bound the queue length; see `hstore_node::Executors`.
    reads: Mutex<Option<Sender<Job>>>,
    running: Mutex<Vec<JoinHandle<()>>>,
}

impl ThreadExecutors {
    /// Starts the read pool.
    pub fn start() -> std::io::Result<Arc<ThreadExecutors>> {
        let (sender, receiver) = channel::<Job>();
        let receiver = Arc::new(Mutex::new(receiver));
        let mut running = Vec::new();
        for index in 0..READERS {
            let jobs = Arc::clone(&receiver);
            let name = format!("read-{index}");
            running.push(
                Builder::new()
                    .name(name)
                    .spawn(move || run_read_jobs(&jobs))?,
            );
        }
        Ok(Arc::new(ThreadExecutors {
            reads: Mutex::new(Some(sender)),
            running: Mutex::new(running),
        }))
    }

    /// Closes the read pool and waits for all threads to exit. Returns `false` on timeout.
    pub fn wait(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        drop(locked(&self.reads).take());
        let mut running = std::mem::take(&mut *locked(&self.running));
        while Instant::now() < deadline {
            running.retain(|thread| !thread.is_finished());
            if running.is_empty() {
                return true;
            }
            // `join` has no timeout. Polling is acceptable, because the process is about to exit.
            std::thread::park_timeout(Duration::from_millis(2));
        }
        running.iter().all(JoinHandle::is_finished)
    }
}

impl Executors for ThreadExecutors {
    fn executor(&self, name: &'static str) -> Executor {
        let (sender, receiver) = channel::<Job>();
        let spawned = Builder::new().name(name.to_owned()).spawn(move || {
            if BACKGROUND_EXECUTORS.contains(&name) {
                crate::platform::lower_thread_priority();
            }
            while let Ok(job) = receiver.recv() {
                let started_at = Instant::now();
                job();
                if name == FLUSH_EXECUTOR {
                    STORE_COMMIT.record(started_at.elapsed());
                }
            }
        });
        match spawned {
            Ok(thread) => locked(&self.running).push(thread),
            // The receiver was dropped with the closure, so every job fails with `ExecutorClosed`.
            Err(error) => tracing::error!(name, %error, "cannot spawn a thread"),
        }
        Executor::new(move |job| sender.send(job).map_err(|_closed| ExecutorClosed))
    }

    fn read(&self, job: Job) -> Result<(), ExecutorClosed> {
        let reads = locked(&self.reads);
        let sender = reads.as_ref().ok_or(ExecutorClosed)?;
        sender.send(job).map_err(|_closed| ExecutorClosed)
    }
}

fn run_read_jobs(jobs: &Mutex<Receiver<Job>>) {
    loop {
        let job = locked(jobs).recv();
        match job {
            Ok(job) => job(),
            Err(_closed) => return,
        }
    }
}

/// Ignores poisoning, because a panic on an executor aborts the process.
fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn executor_runs_jobs_in_order_and_returns_results() {
        let threads = ThreadExecutors::start().unwrap();
        let executor = threads.executor("log");
        let seen = Arc::new(Mutex::new(Vec::new()));
        for number in 0..100 {
            let seen = Arc::clone(&seen);
            executor
                .submit(move || seen.lock().unwrap().push(number))
                .unwrap();
        }
        assert_eq!(executor.run(|| 7).await, Ok(7));
        assert_eq!(*seen.lock().unwrap(), (0..100).collect::<Vec<_>>());
        drop(executor);
        assert!(threads.wait(Duration::from_secs(20)));
    }

    #[test]
    fn wait_times_out_while_executor_handle_exists() {
        let threads = ThreadExecutors::start().unwrap();
        let executor = threads.executor("log");
        assert!(!threads.wait(Duration::from_millis(20)));
        drop(executor);
    }

    #[test]
    fn reads_run_concurrently_and_fail_after_shutdown() {
        let threads = ThreadExecutors::start().unwrap();
        let barrier = Arc::new(std::sync::Barrier::new(READERS));
        let (done, wait) = channel();
        for _ in 0..READERS {
            let barrier = Arc::clone(&barrier);
            let done = done.clone();
            // The barrier opens only if all jobs run concurrently.
            let job = move || {
                barrier.wait();
                done.send(()).unwrap();
            };
            threads.read(Box::new(job)).unwrap();
        }
        for _ in 0..READERS {
            wait.recv_timeout(Duration::from_secs(20)).unwrap();
        }
        assert!(threads.wait(Duration::from_secs(20)));
        assert_eq!(threads.read(Box::new(|| ())), Err(ExecutorClosed));
    }
}
