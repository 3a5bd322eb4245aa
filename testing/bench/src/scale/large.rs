//! Runs one node with far more data than memory: loads it, serves requests, compacts, takes a
//! backup, restarts as after a power loss and after SIGKILL, and verifies the data.
//!
//! Invariants:
//! - The node has default settings, and detects its memory limit as it would in a container.
//! - The run is refused or stopped before it fills the disk.
//! - A failed step fails the run, but after the load, the remaining steps are still measured.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, fadvise};
use sha2::{Digest as _, Sha256};

use super::activity::{compact, measure_during};
use super::objects::{self, Objects, PREFIX, Request, VALUE_BYTES};
use super::{Options, Phase, bulk};
use crate::cgroup::MemoryCgroup;
use crate::cluster::Cluster;
use crate::disk_usage::free_bytes;
use crate::etcd::{self, backup, prefix_range};
use crate::generator::LoadResult;
use crate::list::PAGE_KEYS;
use crate::markdown::LiveTable;
use crate::operation::{Dataset, Operation};
use crate::runner::Runner;
use crate::statistics::{millis, sample_during};
use crate::system::System;

const GB: f64 = 1e9;

/// The disk holds the data once. The rest is for its overhead and for updates.
const DISK_FACTOR: f64 = 1.25;

/// The space for the WAL and for rewrites, which does not depend on the data.
const WAL_BYTES: u64 = 256 << 20;

/// The run stops when less disk space than this is free.
const DISK_RESERVE_BYTES: u64 = 512 << 20;

const DISK_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Concurrent gets or updates, and concurrent lists.
const CLIENTS: usize = 64;
const LIST_CLIENTS: usize = 4;

/// At most one object in this many is updated, which bounds the disk use.
const UPDATE_DIVISOR: u64 = 50;

/// The number of random objects, and of updated ones, that are verified after the restart.
const SAMPLES: usize = 10_000;

/// The keys that are written during the compaction and the backup.
const BACKGROUND: Dataset = Dataset::new(1000, 256);

const LABELS: &str =
    "step | duration s | per second | p50 ms | p99 ms | RSS MiB | peak MiB | disk GB";

/// The size of the SHA-256 that ends a backup.
const DIGEST_BYTES: usize = 32;

/// Runs the measurement and returns a Markdown table.
pub(super) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let disk = DiskMonitor::new(&runner.binaries, options.data_gb)?;
    let cgroup = MemoryCgroup::create(u64::from(options.memory_mib) << 20)?;
    let mut run = Run {
        cluster: cgroup.start(System::Hstore, &runner.binaries).await?,
        objects: Objects::new((options.data_gb * GB) as u64),
        disk: &disk,
        table: LiveTable::new(LABELS),
    };
    let steps = run.all_steps(options, runner.duration);
    let result = sample_during(steps, DISK_POLL_INTERVAL, || disk.sample()).await;
    ensure!(
        !cgroup.has_oom_kills(),
        "the node exceeded its memory limit of {} MiB and was killed",
        options.memory_mib
    );
    result?;
    Ok(format!(
        "One node with {} GB ({} keys, {VALUE_BYTES}-byte values) and {} MiB of memory, including \
         the page cache; peak memory since the process started, peak disk use during the step\n\n{}",
        options.data_gb, run.objects.count, options.memory_mib, run.table.text
    ))
}

struct Run<'a> {
    cluster: Cluster,
    objects: Objects,
    disk: &'a DiskMonitor<'a>,
    /// One row for each completed step.
    table: LiveTable,
}

impl Run<'_> {
    async fn all_steps(&mut self, options: &Options, duration: Duration) -> Result<()> {
        let servers = self.cluster.servers();
        let count = self.objects.count;
        let address = &servers.addresses[0];

        let start = Instant::now();
        let put = move |number| objects::put(count, number, false);
        let loading = bulk::write(&servers, 0..count, VALUE_BYTES, put);
        loading.await.context("load")?;
        self.record("load", start.elapsed(), None)?;

        let mut failures = 0;
        let mut report = |result: Result<()>| {
            if let Err(error) = result {
                println!("failed: {error:#}");
                failures += 1;
            }
        };
        let updates_max = (count / UPDATE_DIVISOR) as usize;
        let list = format!("list a page of {PAGE_KEYS}");
        for (seed, name, request, clients, requests_max) in [
            (1, "get", Request::Get, CLIENTS, usize::MAX),
            (2, "update", Request::Update, CLIENTS, updates_max),
            (3, list.as_str(), Request::List, LIST_CLIENTS, usize::MAX),
        ] {
            if options.lists_only && !matches!(request, Request::List) {
                continue;
            }
            let numbers = self.objects.random(seed).take(requests_max);
            let name = format!("{name}, {clients} clients");
            let serving = self.serve(&name, (request, clients), numbers, duration);
            if options.lists_only {
                return serving.await;
            }
            report(serving.await);
        }

        let name = "compaction, with puts";
        report(self.during_puts(name, options, compact(address)).await);
        self.cluster.wait_until_idle().await?;
        let mut digest = DigestSink::default();
        let saving = backup(address, &mut digest);
        let saving = self.during_puts("backup, with puts", options, saving);
        report(saving.await);
        report(digest.verify(count * VALUE_BYTES as u64));

        let restart = self.cluster.rebuild(true, |data, _| lose_power(data));
        let (offline, total) = restart.await.context("restart")?;
        let restart = total.saturating_sub(offline);
        self.record("restart after a power loss", restart, None)?;
        let restart = self.cluster.restart().await.context("restart")?;
        self.record("restart after SIGKILL", restart, None)?;
        report(self.verify().await);
        ensure!(failures == 0, "{failures} steps failed");
        Ok(())
    }

    /// Checks the number of objects, and the values of a sample.
    async fn verify(&mut self) -> Result<()> {
        let found = etcd::count(&self.cluster.addresses[0], prefix_range(PREFIX)).await?;
        let count = self.objects.count;
        ensure!(found == count, "found {found} of {count} objects");
        let updated = self.objects.updated.clone();
        let step = updated.len().div_ceil(SAMPLES).max(1);
        let numbers = self.objects.random(4).take(SAMPLES);
        let numbers = numbers.chain(updated.into_iter().step_by(step));
        let gets = (Request::Get, CLIENTS);
        self.serve("verify a sample", gets, numbers, Duration::MAX)
            .await
    }

    async fn serve(
        &mut self,
        name: &str,
        requests: (Request, usize),
        numbers: impl Iterator<Item = u64>,
        duration: Duration,
    ) -> Result<()> {
        let address = &self.cluster.addresses[0];
        let result = self.objects.drive(address, requests, numbers, duration);
        let result = result.await.with_context(|| name.to_owned())?;
        self.record(name, Duration::from_secs_f64(result.seconds), Some(&result))
    }

    /// Measures `activity`, and the latency of puts meanwhile.
    async fn during_puts(
        &mut self,
        name: &str,
        options: &Options,
        activity: impl Future<Output = Result<Duration>>,
    ) -> Result<()> {
        let puts = options.load(Operation::Put, BACKGROUND);
        let servers = self.cluster.servers();
        let start = Instant::now();
        let result = measure_during(&servers, puts, Phase::Large, Box::pin(activity)).await;
        let result = result.with_context(|| name.to_owned())?;
        let puts = LoadResult::new(start, result.latency);
        self.record(name, result.duration, Some(&puts))
    }

    /// Adds a row to the table.
    fn record(&mut self, name: &str, time: Duration, requests: Option<&LoadResult>) -> Result<()> {
        let requests = requests.map_or("- | - | -".to_owned(), |result| {
            let [p50, p99] = [0.5, 0.99].map(|quantile| millis(&result.latency, quantile));
            format!("{:.0} | {p50:.2} | {p99:.2}", result.rate())
        });
        self.table.push(&format!(
            "{name} | {:.1} | {requests} | {} | {} | {:.1}",
            time.as_secs_f64(),
            self.cluster.resident_bytes()? >> 20,
            self.cluster.peak_bytes()? >> 20,
            self.disk.take_peak_bytes()? as f64 / GB
        ));
        Ok(())
    }
}

/// Discards what a node cannot use after a power loss: its engine and the page cache.
fn lose_power(data: &Path) -> Result<()> {
    fs::remove_dir_all(data.join("store"))?;
    for dir in ["wal", "snapshots", "snapshots/segments"] {
        for entry in fs::read_dir(data.join(dir))? {
            fadvise(fs::File::open(entry?.path())?, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}

/// Measures disk use as the loss of free space.
struct DiskMonitor<'a> {
    dir: &'a Path,
    initial_free_bytes: u64,
    peak_bytes: AtomicU64,
}

impl<'a> DiskMonitor<'a> {
    /// Fails unless the file system of `dir` has space for a run with `data_gb` of data.
    fn new(dir: &'a Path, data_gb: f64) -> Result<DiskMonitor<'a>> {
        let free_bytes = free_bytes(dir)?;
        let free_gb = free_bytes as f64 / GB;
        let needed_gb = data_gb * DISK_FACTOR + (WAL_BYTES + DISK_RESERVE_BYTES) as f64 / GB;
        ensure!(
            free_gb >= needed_gb,
            "{} has {free_gb:.1} GB free, but {data_gb} GB of data need {needed_gb:.1} GB; free \
             some space or lower --data-gb",
            dir.display()
        );
        Ok(DiskMonitor {
            dir,
            initial_free_bytes: free_bytes,
            peak_bytes: AtomicU64::new(0),
        })
    }

    fn sample(&self) -> Result<()> {
        let free_bytes = free_bytes(self.dir)?;
        ensure!(free_bytes > DISK_RESERVE_BYTES, "the disk is almost full");
        let used_bytes = self.initial_free_bytes.saturating_sub(free_bytes);
        self.peak_bytes.fetch_max(used_bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the peak disk use since the last call.
    fn take_peak_bytes(&self) -> Result<u64> {
        self.sample()?;
        Ok(self.peak_bytes.swap(0, Ordering::Relaxed))
    }
}

/// Hashes a backup without storing it.
#[derive(Default)]
struct DigestSink {
    hasher: Sha256,
    hashed_bytes: u64,
    /// The last bytes received, which may be the digest.
    tail: Vec<u8>,
}

impl DigestSink {
    /// Checks that the backup ends with its digest, and is at least as large as the values.
    fn verify(self, value_bytes: u64) -> Result<()> {
        let bytes = self.hashed_bytes;
        ensure!(bytes >= value_bytes, "the backup has only {bytes} bytes");
        let is_intact = self.hasher.finalize()[..] == self.tail[..];
        ensure!(is_intact, "the backup does not match its digest");
        Ok(())
    }
}

impl Write for DigestSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.tail.extend_from_slice(bytes);
        let len = self.tail.len().saturating_sub(DIGEST_BYTES);
        self.hasher.update(&self.tail[..len]);
        self.hashed_bytes += len as u64;
        self.tail.drain(..len);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_or_short_backup_is_an_error() {
        let verify = |backup: &[u8], value_bytes| {
            let mut sink = DigestSink::default();
            for chunk in backup.chunks(7) {
                sink.write_all(chunk).unwrap();
            }
            sink.verify(value_bytes).is_ok()
        };
        let mut backup = [&[1; 100][..], &Sha256::digest([1; 100])[..]].concat();
        assert!(verify(&backup, 100));
        assert!(!verify(&backup, 101));
        backup[99] = 2;
        assert!(!verify(&backup, 100));
    }

    #[test]
    fn run_is_refused_without_enough_disk_space() {
        let dir = tempfile::tempdir().unwrap();
        let error = DiskMonitor::new(dir.path(), 1e9).err().unwrap();
        assert!(error.to_string().contains("lower --data-gb"), "{error}");
    }
}
