//! `cargo xtask bench capacity` and `idle`: many leases and watches on one node, and the writes of
//! idle nodes.
//!
//! Invariant: a phase that fails or runs out of time is reported with its progress. If that happens
//! to hstore, the task fails.

mod clients;
mod light;

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::clients::{POLL_INTERVAL, close_watches, grant_leases, start_watches};
use self::light::LightClient;
use crate::cgroup::MemoryCgroup;
use crate::cluster::Cluster;
use crate::etcd;
use crate::markdown::LiveTable;
use crate::operation::all_keys;
use crate::runner::Runner;
use crate::statistics::{mib, millis};
use crate::system::System;
use crate::watch::Watchers;

/// The time between the last grant and the expiry. It exceeds the shortest TTL.
const EXPIRY_MARGIN: Duration = Duration::from_secs(4);

/// Lets the nodes finish writing the grants before they count as idle.
const SETTLE_TIME: Duration = Duration::from_secs(10);

const LABELS: &str = "Store | Size: | Phase | Done: | Seconds: | Resident MiB: | Peak MiB: | \
    Light p99, ms: | Light max, ms: | Result";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Numbers of leases, and of watches.
    #[arg(long, value_delimiter = ',', default_value = "100000,1000000", value_parser = size())]
    sizes: Vec<u64>,
    /// Memory limit of the node.
    #[arg(long, default_value_t = 4096)]
    memory_mib: u32,
    /// Time allowed for each phase [default: 15, plus 1 per 16,000 leases].
    #[arg(long = "seconds", value_name = "N")]
    seconds_max: Option<u32>,
}

#[derive(clap::Args)]
pub(crate) struct IdleOptions {
    /// Numbers of leases.
    #[arg(long, value_delimiter = ',', default_value = "20000", value_parser = size())]
    sizes: Vec<u64>,
}

fn size() -> clap::builder::RangedU64ValueParser {
    clap::value_parser!(u64).range(1..=100_000_000)
}

pub(crate) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let mut table = LiveTable::new(LABELS);
    let mut has_failed = false;
    for &size in &options.sizes {
        for &system in &runner.systems {
            let is_complete = measure_size(runner, options, system, size, &mut table).await?;
            has_failed |= system == System::Hstore && !is_complete;
        }
    }
    ensure!(!has_failed, "hstore did not complete every phase");
    Ok(table.text)
}

/// The bytes are those of the whole device, so nothing else may write to it.
pub(crate) async fn measure_idle(runner: &Runner, options: &IdleOptions) -> Result<String> {
    let mut table = LiveTable::new("Store | Leases: | MiB written in a minute:");
    for &leases in &options.sizes {
        for &system in &runner.systems {
            let cluster = runner.start(system, 3).await?;
            let written = || {
                cluster
                    .written_bytes()?
                    .context("the device has no write statistics")
            };
            let address = &cluster.addresses[0];
            let expiry = Instant::now() + Duration::from_hours(1);
            grant_leases(address, leases, expiry, &AtomicU64::new(0)).await?;
            sleep(SETTLE_TIME).await;
            let before = written()?;
            sleep(Duration::from_mins(1)).await;
            let written_mib = mib(written()? - before);
            let keys = etcd::count(address, all_keys()).await?;
            ensure!(keys == leases, "keys expired early");
            table.push(&format!("{system} | {leases} | {written_mib:.2}"));
        }
    }
    Ok(table.text)
}

/// Appends a row for each phase to `table`, and returns whether every phase completed.
async fn measure_size(
    runner: &Runner,
    options: &Options,
    system: System,
    size: u64,
    table: &mut LiveTable,
) -> Result<bool> {
    let cgroup = MemoryCgroup::create(u64::from(options.memory_mib) << 20)?;
    let cluster = cgroup.start(system, &runner.binaries).await?;
    let limit = Duration::from_secs(options.seconds_max.map_or(15 + size / 16_000, u64::from));
    let mut run = Run {
        cluster: &cluster,
        cgroup: &cgroup,
        table,
        size,
        limit,
        is_complete: true,
    };
    let mut watchers = Watchers::default();
    let address = &cluster.addresses[0];
    let counts = Arc::clone(&watchers.counts);

    let create = async {
        start_watches(&mut watchers, address, size).await?;
        watchers
            .wait_for(&counts.created, size, POLL_INTERVAL)
            .await
    };
    run.phase("Create watches", &counts.created, create).await?;

    let expiry = Instant::now() + limit + EXPIRY_MARGIN;
    let granted = AtomicU64::new(0);
    let grant = async {
        grant_leases(address, size, expiry, &granted).await?;
        watchers.wait_for(&counts.puts, size, POLL_INTERVAL).await
    };
    run.phase("Grant leases, put keys", &granted, grant).await?;
    if cgroup.has_oom_kills() {
        return Ok(false);
    }

    // TTLs are rounded down to seconds.
    let first_expiry = expiry - Duration::from_secs(1);
    let hold = async {
        sleep_until(first_expiry - Duration::from_secs(1)).await;
        let is_early = counts.deletes.load(Relaxed) > 0 && Instant::now() < first_expiry;
        ensure!(!is_early, "keys expired early");
        sleep_until(first_expiry).await;
        Ok(())
    };
    run.limit = limit + EXPIRY_MARGIN;
    run.phase("Hold", &counts.puts, hold).await?;
    run.limit = limit;

    let expire = async {
        let puts = counts.puts.load(Relaxed);
        watchers
            .wait_for(&counts.deletes, puts, POLL_INTERVAL)
            .await?;
        let keys = etcd::count(address, all_keys()).await?;
        ensure!(keys == 0, "{keys} keys remain");
        Ok(())
    };
    run.phase("Expire together", &counts.deletes, expire)
        .await?;

    let closed = AtomicU64::new(0);
    let close = close_watches(watchers, address, &closed);
    run.phase("Disconnect watchers", &closed, close).await?;
    Ok(run.is_complete)
}

struct Run<'a> {
    cluster: &'a Cluster,
    cgroup: &'a MemoryCgroup,
    table: &'a mut LiveTable,
    size: u64,
    limit: Duration,
    is_complete: bool,
}

impl Run<'_> {
    /// Runs `work` beside a light client and records its row, unless the node was killed earlier.
    async fn phase(
        &mut self,
        name: &str,
        done: &AtomicU64,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        if !self.is_complete && self.cgroup.has_oom_kills() {
            return Ok(());
        }
        let light = LightClient::start(&self.cluster.addresses[0]);
        let start = Instant::now();
        let result = timeout(self.limit, work).await.context("out of time");
        let seconds = start.elapsed().as_secs_f64();
        let done = done.load(Relaxed);
        let (latency, failures) = light.finish().await?;
        let result = result.and_then(|result| result);
        self.is_complete &= result.is_ok() && failures == 0;
        let mut result = match result {
            _ if self.cgroup.has_oom_kills() => "killed at its memory limit".to_owned(),
            Ok(()) => "ok".to_owned(),
            Err(error) => error.to_string(),
        };
        if failures > 0 {
            write!(result, "; {failures} light requests failed")?;
        }
        let [resident, peak] = [self.cluster.resident_bytes(), self.cluster.peak_bytes()]
            .map(|bytes| bytes.map_or_else(|_| "-".to_owned(), |it| (it >> 20).to_string()));
        let [p99, max] = [0.99, 1.0].map(|quantile| millis(&latency, quantile));
        self.table.push(&format!(
            "{} | {} | {name} | {done} | {seconds:.1} | {resident} | {peak} | {p99:.1} | {max:.1} | \
             {result}",
            self.cluster.system, self.size
        ));
        Ok(())
    }
}
