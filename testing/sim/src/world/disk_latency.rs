//! Executors that simulate disk latency by delaying or stalling jobs.
//!
//! Invariants:
//! 1. The jobs of one executor run in order.
//! 2. Waiting jobs resume when a stall ends.
//! 3. A job runs at a single instant. Only a disk fault can interrupt it (see
//!    `MemoryDisk::cut_power_after`).
//! 4. Each executor name has its own RNG, so that a job does not change the latency of the others.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hstore_node::{Executor, ExecutorClosed, Executors, Job};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::panics;
use crate::tail::Tail;

/// The maximum latency of a job on a healthy disk.
pub const JOB_MAX: Duration = Duration::from_micros(900);

const SYNCING_EXECUTORS: [&str; 6] = ["log", "old log", "flush", "snapshot", "compact", "identity"];

/// The queue capacity of an executor. Callers enforce much lower limits.
const JOBS_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Conditions {
    job_min: Duration,
    job_max: Duration,
    /// Whether the range applies only to the jobs that sync.
    is_for_syncs: bool,
    tail: Option<Tail>,
    /// The number of active stalls.
    stalls: u32,
    stalled_executor: Option<&'static str>,
}

const HEALTHY: Conditions = Conditions {
    job_min: Duration::ZERO,
    job_max: JOB_MAX,
    is_for_syncs: false,
    tail: None,
    stalls: 0,
    stalled_executor: None,
};

impl Conditions {
    /// Returns the conditions for the jobs of one executor.
    fn of(self, executor: &str) -> Conditions {
        if !self.is_for_syncs || SYNCING_EXECUTORS.contains(&executor) {
            return self;
        }
        Conditions {
            job_min: HEALTHY.job_min,
            job_max: HEALTHY.job_max,
            ..self
        }
    }
}

/// Controls the disk latency of one process. Clones share state.
#[derive(Clone)]
pub struct DiskLatency {
    conditions: Arc<watch::Sender<Conditions>>,
    seed: u64,
    rngs: Arc<Mutex<BTreeMap<&'static str, StdRng>>>,
    process_exited: Arc<AtomicBool>,
}

impl DiskLatency {
    /// Creates the latency of a healthy disk.
    pub fn new(seed: u64) -> DiskLatency {
        DiskLatency {
            conditions: Arc::new(watch::Sender::new(HEALTHY)),
            seed,
            rngs: Arc::default(),
            process_exited: Arc::default(),
        }
    }

    /// Sets the latency range of subsequent jobs.
    pub fn slow(&self, job_min: Duration, job_max: Duration) {
        self.conditions.send_modify(|current| {
            current.job_min = job_min;
            current.job_max = job_max;
            current.is_for_syncs = false;
        });
    }

    /// Like [`DiskLatency::slow`], but reads stay fast, as they do from the page cache.
    pub fn slow_syncs(&self, job_min: Duration, job_max: Duration) {
        self.slow(job_min, job_max);
        self.conditions
            .send_modify(|current| current.is_for_syncs = true);
    }

    /// Adds a random delay to subsequent jobs, until the process exits.
    pub fn add_tail(&self, tail: Tail) {
        self.conditions
            .send_modify(|current| current.tail = Some(tail));
    }

    /// Restores the healthy latency range.
    pub fn fast(&self) {
        self.slow(Duration::ZERO, JOB_MAX);
    }

    /// Prevents jobs from starting. Stalls nest.
    pub fn stall(&self) {
        self.conditions.send_modify(|current| current.stalls += 1);
    }

    /// Prevents the jobs of one executor from starting, until the process exits.
    pub fn stall_executor(&self, name: &'static str) {
        self.conditions
            .send_modify(|current| current.stalled_executor = Some(name));
    }

    /// Returns whether a stall is active.
    pub(super) fn is_stalled(&self) -> bool {
        self.conditions.borrow().stalls > 0
    }

    /// Ends one stall.
    pub fn resume(&self) {
        self.conditions
            .send_modify(|current| current.stalls = current.stalls.saturating_sub(1));
    }

    /// Marks the process as exited and clears all faults, so that no task waits for the disk
    /// forever.
    pub fn shut_down(&self) {
        self.process_exited.store(true, Ordering::Relaxed);
        self.conditions.send_replace(HEALTHY);
    }

    /// Returns executors subject to this latency, for a node in the current runtime.
    pub fn executors(&self) -> Arc<dyn Executors> {
        Arc::new(SlowExecutors {
            latency: self.clone(),
        })
    }

    fn random_latency(
        &self,
        executor: &'static str,
        sample: impl FnOnce(&mut StdRng) -> Duration,
    ) -> Duration {
        let mut rngs = self.rngs.lock().unwrap_or_else(PoisonError::into_inner);
        let rng = rngs.entry(executor).or_insert_with(|| {
            StdRng::seed_from_u64(self.seed ^ u64::from(crc32c::crc32c(executor.as_bytes())))
        });
        sample(rng)
    }

    fn run_job(&self, job: Job) {
        panics::run_job(!self.process_exited.load(Ordering::Relaxed), job);
    }

    /// Waits for one job's latency and for any stall to end.
    async fn delay(&self, executor: &'static str) {
        let current = self.conditions.borrow().of(executor);
        let mut pause = if current.job_max > current.job_min {
            self.random_latency(executor, |rng| {
                rng.random_range(current.job_min..current.job_max)
            })
        } else {
            current.job_min
        };
        if let Some(tail) = current.tail {
            pause += self.random_latency(executor, |rng| tail.sample(rng));
        }
        sleep(pause).await;
        let mut changes = self.conditions.subscribe();
        // Cannot fail: `self` owns the sender.
        let _resumed = changes
            .wait_for(|current| current.stalls == 0 && current.stalled_executor != Some(executor))
            .await;
    }
}

struct SlowExecutors {
    latency: DiskLatency,
}

impl Executors for SlowExecutors {
    fn executor(&self, name: &'static str) -> Executor {
        let (tx, mut rx) = mpsc::channel::<Job>(JOBS_MAX);
        let latency = self.latency.clone();
        tokio::spawn(async move {
            while let Some(job) = rx.recv().await {
                latency.delay(name).await;
                latency.run_job(job);
            }
        });
        Executor::new(move |job| tx.try_send(job).map_err(|_closed| ExecutorClosed))
    }

    fn read(&self, job: Job) -> Result<(), ExecutorClosed> {
        let healthy = {
            let current = self.latency.conditions.borrow().of("read");
            current.stalls == 0
                && current.job_max <= JOB_MAX
                && current.stalled_executor != Some("read")
        };
        if healthy {
            self.latency.run_job(job);
            return Ok(());
        }
        let latency = self.latency.clone();
        tokio::spawn(async move {
            latency.delay("read").await;
            latency.run_job(job);
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn jobs_of_one_executor_do_not_change_the_latency_of_another() {
        let latencies = async |has_other_jobs: bool| {
            let latency = DiskLatency::new(1);
            latency.slow(Duration::ZERO, Duration::from_secs(1));
            let [log, other] = ["log", "other"].map(|name| latency.executors().executor(name));
            let mut latencies = Vec::new();
            for _ in 0..8 {
                if has_other_jobs {
                    assert!(other.run(|| ()).await.is_ok());
                }
                let started_at = Instant::now();
                assert!(log.run(|| ()).await.is_ok());
                latencies.push(started_at.elapsed());
            }
            latencies
        };
        let alone = latencies(false).await;
        assert_eq!(alone, latencies(true).await);
        assert_ne!(alone[0], alone[1]);
    }
}
