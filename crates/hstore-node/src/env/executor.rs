//! Executors for blocking work, so that runtime threads never wait for the disk.
//!
//! Invariants:
//! - An executor runs its jobs one at a time, in submission order.
//! - An accepted job runs even if its caller stops waiting.
//! - Jobs passed to [`Executors::read`] may run concurrently and in any order.

use std::sync::Arc;
use std::{fmt, io};

/// A unit of blocking work.
pub type Job = Box<dyn FnOnce() + Send>;

/// Provides executors: threads in the server, inline execution in the simulator.
pub trait Executors: Send + Sync {
    /// Creates a dedicated serial executor. It stops when its last clone is dropped.
    fn executor(&self, name: &'static str) -> Executor;

    /// Runs a disk read on the shared read pool, in no particular order. The job is queued if all
    /// threads are busy; the caller must bound that queue.
    fn read(&self, job: Job) -> Result<(), ExecutorClosed>;
}

/// A serial executor for blocking work. Its queue needs no bound because each user has a bounded
/// number of outstanding jobs.
#[derive(Clone)]
pub struct Executor {
    submit: Arc<dyn Fn(Job) -> Result<(), ExecutorClosed> + Send + Sync>,
}

impl Executor {
    /// Creates an executor from a function that submits a job.
    pub fn new(
        submit: impl Fn(Job) -> Result<(), ExecutorClosed> + Send + Sync + 'static,
    ) -> Executor {
        Executor {
            submit: Arc::new(submit),
        }
    }

    /// Submits a job without waiting for it.
    pub fn submit(&self, job: impl FnOnce() + Send + 'static) -> Result<(), ExecutorClosed> {
        (self.submit)(Box::new(job))
    }

    /// Runs a job and returns its result. The job still runs if this future is dropped.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ExecutorClosed> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.submit(move || {
            let _canceled = tx.send(job());
        })?;
        rx.await.map_err(|_closed| ExecutorClosed)
    }
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Executor").finish_non_exhaustive()
    }
}

/// The executor's thread has exited, or the job panicked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the executor is closed")]
pub struct ExecutorClosed;

impl From<ExecutorClosed> for io::Error {
    fn from(closed: ExecutorClosed) -> io::Error {
        io::Error::other(closed)
    }
}

/// Runs each job immediately on the calling thread. For the simulator, where the disk never blocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct InlineExecutors;

impl Executors for InlineExecutors {
    fn executor(&self, _name: &'static str) -> Executor {
        Executor::new(|job| {
            job();
            Ok(())
        })
    }

    fn read(&self, job: Job) -> Result<(), ExecutorClosed> {
        job();
        Ok(())
    }
}
