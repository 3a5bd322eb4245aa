//! Probes the node's host: reads the wall clock and measures disk sync latency.
//!
//! The probe writes only a temporary file. It never touches the node's data, and its errors never
//! stop the node.
//!
//! Invariants:
//! - One disk probe runs at a time, on a dedicated executor. Its result is cached for `CACHE_TTL`.
//! - A probe writes at most `BLOCKS` blocks and starts no sync after `PROBE_TIME_MAX`.
//! - A hung disk blocks only that executor. Callers wait at most `DISK_TIMEOUT`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use hstore_node::{Executor, Executors, WallClock as _};
use hstore_proto::hstore::v1::DiskExamination;
use hstore_runtime::SystemClock;
use hstore_storage::disk::{Disk, OpenMode, lacks_descriptors};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

/// The temporary file in the data directory. A leftover from a crash is overwritten.
const FILE: &str = "examine.tmp";

/// Bytes written before each sync, about the size of a small log entry.
const BLOCK_BYTES: usize = 4096;

/// Maximum number of syncs per probe.
const BLOCKS: usize = 10;

const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

const CACHE_TTL: Duration = Duration::from_secs(1);

const DISK_TIMEOUT: Duration = Duration::from_secs(4);

/// Reports the clock, connection limit and disk performance of a node's host.
#[derive(Clone)]
pub struct HostProbe {
    inner: Arc<Inner>,
}

struct Inner {
    disk: Arc<dyn Disk>,
    executors: Arc<dyn Executors>,
    /// Created lazily, because most nodes are never probed.
    executor: OnceLock<Executor>,
    data_dir: PathBuf,
    connections_max: usize,
    /// Has one permit, which a probe holds until its disk I/O completes.
    semaphore: Arc<Semaphore>,
    last: Mutex<Option<(Instant, DiskExamination)>>,
}

impl std::fmt::Debug for HostProbe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostProbe")
            .field("data_dir", &self.inner.data_dir)
            .finish_non_exhaustive()
    }
}

impl HostProbe {
    /// Creates a probe for `data_dir` on `disk`. `connections_max` is the node's client connection
    /// limit.
    pub fn new(
        disk: Arc<dyn Disk>,
        executors: Arc<dyn Executors>,
        data_dir: PathBuf,
        connections_max: usize,
    ) -> HostProbe {
        HostProbe {
            inner: Arc::new(Inner {
                disk,
                executors,
                executor: OnceLock::new(),
                data_dir,
                connections_max,
                semaphore: Arc::new(Semaphore::new(1)),
                last: Mutex::new(None),
            }),
        }
    }

    /// Returns the wall-clock time in microseconds since the Unix epoch.
    pub(crate) fn clock_us() -> u64 {
        SystemClock.since_epoch().as_micros() as u64
    }

    pub(crate) fn connections_max(&self) -> u64 {
        self.inner.connections_max as u64
    }

    /// Probes the disk, or returns the cached result of a recent probe.
    pub async fn disk(&self, deadline: Instant) -> DiskExamination {
        // Without a descriptor there is no measurement, and the disk is not to blame.
        if std::fs::File::open("/").is_err_and(|error| lacks_descriptors(&error)) {
            return DiskExamination::default();
        }
        let started_at = Instant::now();
        let deadline = deadline.min(started_at + DISK_TIMEOUT);
        let inner = &self.inner;
        let permit = Arc::clone(&inner.semaphore).acquire_owned();
        let Ok(permit) = timeout_at(deadline, permit).await else {
            return timed_out(started_at.elapsed());
        };
        if let Some(cached) = inner.cached() {
            return cached;
        }
        let open = || inner.executors.executor("examine");
        let executor = inner.executor.get_or_init(open).clone();
        let job = {
            let inner = Arc::clone(inner);
            move || {
                let result = inner.probe_disk();
                *inner.last.lock().unwrap_or_else(PoisonError::into_inner) =
                    Some((Instant::now(), result.clone()));
                drop(permit);
                result
            }
        };
        match timeout_at(deadline, executor.run(job)).await {
            Ok(Ok(result)) => result,
            Ok(Err(closed)) => failed(closed.to_string()),
            Err(_elapsed) => timed_out(started_at.elapsed()),
        }
    }
}

impl Inner {
    fn cached(&self) -> Option<DiskExamination> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let (probed_at, result) = last.as_ref()?;
        (probed_at.elapsed() < CACHE_TTL).then(|| result.clone())
    }

    fn probe_disk(&self) -> DiskExamination {
        let path = self.data_dir.join(FILE);
        let synced = self.measure_syncs(&path);
        // The file may not exist. If removal fails, the next probe overwrites it.
        let _ignored = self.disk.remove_file(&path);
        // Both are 0 if they are unknown.
        let free_bytes = self
            .disk
            .free_bytes(&self.data_dir)
            .ok()
            .filter(|it| *it < u64::MAX)
            .unwrap_or(0);
        let total_bytes = total_bytes(&self.data_dir);
        match synced {
            Ok(elapsed) => DiskExamination {
                sync_us: elapsed
                    .iter()
                    .map(|elapsed| elapsed.as_micros() as u64)
                    .collect(),
                free_bytes,
                total_bytes,
                problem: String::new(),
            },
            Err(error) => DiskExamination {
                free_bytes,
                total_bytes,
                ..failed(error.to_string())
            },
        }
    }

    /// Measures syncs of writes into preallocated space, which is how the WAL writes.
    fn measure_syncs(&self, path: &Path) -> io::Result<Vec<Duration>> {
        let file = self.disk.open(path, OpenMode::Create)?;
        file.allocate((BLOCKS * BLOCK_BYTES) as u64)?;
        file.sync_data()?;
        let started_at = Instant::now();
        let mut latencies = Vec::with_capacity(BLOCKS);
        while latencies.len() < BLOCKS
            && (latencies.is_empty() || started_at.elapsed() < PROBE_TIME_MAX)
        {
            let index = latencies.len();
            let block = [index as u8 + 1; BLOCK_BYTES];
            file.write_at((index * BLOCK_BYTES) as u64, &block)?;
            let sync_start = Instant::now();
            file.sync_data()?;
            latencies.push(sync_start.elapsed());
        }
        Ok(latencies)
    }
}

/// Returns the capacity of the file system, or 0 if it is unavailable.
fn total_bytes(data_dir: &Path) -> u64 {
    let stats = rustix::fs::statvfs(data_dir);
    stats.map_or(0, |stats| stats.f_blocks.saturating_mul(stats.f_frsize))
}

fn timed_out(waited: Duration) -> DiskExamination {
    failed(format!(
        "no sync completed within {:.1} s",
        waited.as_secs_f64()
    ))
}

fn failed(problem: String) -> DiskExamination {
    DiskExamination {
        problem,
        ..DiskExamination::default()
    }
}

#[cfg(test)]
mod tests {
    use hstore_node::{ExecutorClosed, InlineExecutors, Job};
    use hstore_storage::disk::memory::{Fault, MemoryDisk, Operation};

    use super::*;

    fn new_probe(disk: &MemoryDisk, executors: impl Executors + 'static) -> HostProbe {
        let data_dir = PathBuf::from("/data");
        disk.create_dir_all(&data_dir).unwrap();
        HostProbe::new(Arc::new(disk.clone()), Arc::new(executors), data_dir, 7)
    }

    fn deadline() -> Instant {
        Instant::now() + Duration::from_mins(1)
    }

    #[tokio::test(start_paused = true)]
    async fn probe_measures_syncs_removes_its_file_and_caches_result() {
        let disk = MemoryDisk::new();
        let probe = new_probe(&disk, InlineExecutors);
        let result = probe.disk(deadline()).await;
        assert_eq!((result.sync_us.len(), &result.problem[..]), (BLOCKS, ""));
        let syncs = disk.count(Operation::Sync);
        assert_eq!(syncs, BLOCKS as u64 + 1);
        assert!(disk.list(Path::new("/data")).unwrap().is_empty());

        assert_eq!(probe.disk(deadline()).await, result);
        assert_eq!(disk.count(Operation::Sync), syncs, "cache hit");
        tokio::time::advance(CACHE_TTL).await;
        probe.disk(deadline()).await;
        assert_eq!(disk.count(Operation::Sync), 2 * syncs, "cache expired");
        assert_eq!(probe.connections_max(), 7);
    }

    #[tokio::test]
    async fn probe_reports_sync_failure() {
        let disk = MemoryDisk::new();
        let probe = new_probe(&disk, InlineExecutors);
        disk.fail(Operation::Sync, 2, Fault::Broken);
        let result = probe.disk(deadline()).await;
        assert!(!result.problem.is_empty(), "{result:?}");
        assert!(result.sync_us.is_empty());
        assert!(disk.list(Path::new("/data")).unwrap().is_empty());
    }

    /// Queues jobs without running them, which simulates a hung disk.
    struct StalledExecutors(Arc<Mutex<Vec<Job>>>);

    impl Executors for StalledExecutors {
        fn executor(&self, _name: &'static str) -> Executor {
            let jobs = Arc::clone(&self.0);
            Executor::new(move |job| {
                jobs.lock().unwrap().push(job);
                Ok(())
            })
        }

        fn read(&self, _job: Job) -> Result<(), ExecutorClosed> {
            Err(ExecutorClosed)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hung_disk_blocks_one_probe_and_callers_time_out() {
        let disk = MemoryDisk::new();
        let jobs = Arc::new(Mutex::new(Vec::new()));
        let probe = new_probe(&disk, StalledExecutors(Arc::clone(&jobs)));
        for _ in 0..3 {
            let result = probe.disk(deadline()).await;
            assert_eq!(result.problem, "no sync completed within 4.0 s");
        }
        assert_eq!(jobs.lock().unwrap().len(), 1, "only one probe starts");
        let late = jobs.lock().unwrap().pop().unwrap();
        late();
        let result = probe.disk(deadline()).await;
        assert_eq!(result.problem, "", "a late result is cached");
    }
}
