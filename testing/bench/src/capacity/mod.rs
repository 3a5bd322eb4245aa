//! `cargo xtask bench-capacity`: many leases and watches on one node, and the writes of idle nodes.
//!
//! Invariant: a phase that fails or runs out of time is reported with its progress. If that happens
//! to hstore, the task fails.

mod clients;
mod light;

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::clients::{Counts, Watchers, count_keys, grant_leases};
use self::light::LightClient;
use crate::cluster::Cluster;
use crate::layout::Layout;
use crate::scale::cgroup::MemoryCgroup;
use crate::setup::Comparison;
use crate::system::System;

const MIB: f64 = 1024.0 * 1024.0;

/// The time between the last grant and the expiry. It exceeds the shortest TTL.
const EXPIRY_MARGIN: Duration = Duration::from_secs(4);

/// Lets the nodes finish writing the grants before they count as idle.
const SETTLE_TIME: Duration = Duration::from_secs(10);

const HEADER: &str = "\
| Store | Size | Phase | Done | Seconds | Resident MiB | Peak MiB | Light p99, ms | Light max, ms | Result |
| --- | ---: | --- | ---: | ---: | ---: | ---: | ---: | ---: | --- |
";

/// Options of `bench-capacity`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Numbers of leases, and of watches [default: 100000,1000000, or 20000 with --idle].
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    sizes: Vec<u64>,
    /// Measure instead the bytes that three idle nodes with leases write in a minute.
    #[arg(long)]
    idle: bool,
    /// Memory limit of the node.
    #[arg(long, default_value_t = 4096, conflicts_with = "idle")]
    memory_mib: u32,
    /// Time allowed for each phase [default: 15, plus 1 per 16,000 leases].
    #[arg(long, conflicts_with = "idle")]
    seconds: Option<u32>,
    #[command(flatten)]
    comparison: Comparison,
}

/// Runs the benchmark and publishes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let (section, header, sizes): (_, _, &[u64]) = if options.idle {
        let header = "| Store | Leases | MiB written in a minute |\n| --- | ---: | ---: |\n";
        ("idle", header, &[20_000])
    } else {
        ("capacity", HEADER, &[100_000, 1_000_000])
    };
    let sizes = if options.sizes.is_empty() {
        sizes
    } else {
        &options.sizes
    };
    let list: Vec<_> = sizes.iter().map(u64::to_string).collect();
    let mut task = format!("bench-capacity --sizes {}", list.join(","));
    if options.idle {
        task += " --idle";
    } else {
        write!(task, " --memory-mib {}", options.memory_mib)?;
    }
    if let Some(seconds) = options.seconds {
        write!(task, " --seconds {seconds}")?;
    }
    let comparison = &options.comparison;
    comparison.publish(section, &task, async |systems, binaries| {
        let mut table = format!("\n{header}");
        print!("{table}");
        let mut has_failed = false;
        for &size in sizes {
            for &system in systems {
                if options.idle {
                    table += &measure_idle(system, size, binaries).await?;
                } else {
                    let is_complete = measure(system, size, options, binaries, &mut table).await?;
                    has_failed |= system == System::Hstore && !is_complete;
                }
            }
        }
        ensure!(!has_failed, "hstore did not complete every phase");
        Ok(table)
    })
}

/// The bytes are those of the whole device, so nothing else may write to it.
async fn measure_idle(system: System, leases: u64, binaries: &Path) -> Result<String> {
    let cluster = Cluster::start(system, Layout::local(3), false, binaries).await?;
    let written = || {
        cluster
            .written_bytes()?
            .context("the device has no write statistics")
    };
    let (expiry, granted) = (Instant::now() + Duration::from_hours(1), AtomicU64::new(0));
    grant_leases(&cluster.addresses[0], leases, expiry, &granted).await?;
    sleep(SETTLE_TIME).await;
    let before = written()?;
    sleep(Duration::from_mins(1)).await;
    let mib = (written()? - before) as f64 / MIB;
    ensure!(
        count_keys(&cluster.addresses[0]).await? == leases,
        "keys expired early"
    );
    Ok(format!("| {} | {leases} | {mib:.2} |\n", system.name()))
}

/// Appends a row for each phase to `table`, and returns whether every phase completed.
async fn measure(
    system: System,
    size: u64,
    options: &Options,
    binaries: &Path,
    table: &mut String,
) -> Result<bool> {
    let cgroup = MemoryCgroup::create(u64::from(options.memory_mib) << 20)?;
    let dir = TempDir::with_prefix_in("capacity-", binaries)?;
    cgroup.write_launcher(&system.program(dir.path()), &system.program(binaries))?;
    let cluster = Cluster::start(system, Layout::local(1), false, dir.path()).await?;
    let limit = Duration::from_secs(options.seconds.map_or(15 + size / 16_000, u64::from));
    let label = format!("{} | {size}", system.name());
    let mut run = Run {
        cluster: &cluster,
        cgroup: &cgroup,
        table,
        label,
        limit,
        is_complete: true,
    };
    let (address, counts) = (&cluster.addresses[0], Arc::new(Counts::default()));

    let mut watchers = Watchers::start(address, size, &counts);
    let create = watchers.wait_for(&counts.created, size);
    run.phase("Create watches", &counts.created, create).await?;

    let (expiry, granted) = (Instant::now() + limit + EXPIRY_MARGIN, AtomicU64::new(0));
    let grant = async {
        grant_leases(address, size, expiry, &granted).await?;
        watchers.wait_for(&counts.puts, size).await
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
        watchers
            .wait_for(&counts.deletes, counts.puts.load(Relaxed))
            .await?;
        let keys = count_keys(address).await?;
        ensure!(keys == 0, "{keys} keys remain");
        Ok(())
    };
    run.phase("Expire together", &counts.deletes, expire)
        .await?;

    let closed = AtomicU64::new(0);
    run.phase(
        "Disconnect watchers",
        &closed,
        watchers.close(address, &closed),
    )
    .await?;
    Ok(run.is_complete)
}

struct Run<'a> {
    cluster: &'a Cluster,
    cgroup: &'a MemoryCgroup,
    table: &'a mut String,
    label: String,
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
        let (light, start) = (
            LightClient::start(&self.cluster.addresses[0]),
            Instant::now(),
        );
        let result = timeout(self.limit, work).await.context("out of time");
        let (seconds, done) = (start.elapsed().as_secs_f64(), done.load(Relaxed));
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
        let [p99, max] = [latency.value_at_quantile(0.99), latency.max()].map(|us| us as f64 / 1e3);
        let row = format!(
            "| {} | {name} | {done} | {seconds:.1} | {resident} | {peak} | {p99:.1} | {max:.1} | {result} |",
            self.label
        );
        println!("{row}");
        Ok(writeln!(self.table, "{row}")?)
    }
}
