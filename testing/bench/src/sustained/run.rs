//! Runs the workload on one store, and records its windows.
//!
//! Invariant: the load never pauses, and each put counts in the window in which it completes.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result};
use hstore_harness::process::own_cpu_seconds;
use tokio::time::{Instant, sleep_until};

use super::report::{Outcome, WINDOW_LABELS, Window};
use super::{NODES, maintenance, retained_bytes};
use crate::cluster::Cluster;
use crate::etcd::{self, in_time};
use crate::generator::{Load, Progress};
use crate::markdown;
use crate::runner::Runner;
use crate::statistics::{mib, millis};
use crate::system::System;

/// The length of a window, the interval between compactions, and the history that they keep.
const PERIOD: Duration = Duration::from_secs(15);

pub(super) async fn measure(runner: &Runner, system: System, load: Load) -> Result<Outcome> {
    let mut cluster = runner.start(system, NODES).await?;
    // The learner, which starts later.
    cluster.fleet.add_node()?;
    let loaded = cluster.load_aged(load.dataset).await;
    let servers = loaded.context("cannot load the keys")?;
    // Overwritten values do not count as retained data. The run compacts to `revision` itself.
    let revision = etcd::revision(servers.node(0)).await?;
    etcd::compact(cluster.as_root(0), revision - 1).await?;
    servers.warm_up(load.dataset).await?;
    cluster.wait_until_idle().await?;
    let run = Run {
        load,
        progress: Progress::default(),
        compacted_puts: Cell::new(0),
        initial_written_bytes: cluster.written_bytes()?,
        start: Instant::now(),
        cluster,
    };
    let outcome = Box::pin(run.measure()).await;
    let logs = run.cluster.fleet.log_tails().await;
    outcome.with_context(|| format!("the run failed\n{logs}"))
}

struct Run {
    load: Load,
    progress: Progress,
    /// The number of puts up to the compacted revision.
    compacted_puts: Cell<u64>,
    initial_written_bytes: Option<u64>,
    start: Instant,
    cluster: Cluster,
}

impl Run {
    async fn measure(&self) -> Result<Outcome> {
        let cluster = &self.cluster;
        let start = self.start;
        let duration = self.load.duration;
        let cpu_seconds = own_cpu_seconds()?;
        let activities = async {
            sleep_until(start + duration / 3).await;
            let snapshot = maintenance::snapshot(cluster, start).await?;
            sleep_until(start + duration / 2).await;
            let bytes = cluster.written_bytes_without_sync()?;
            let puts = self.puts();
            let join = maintenance::join(cluster, start).await?;
            let bytes = difference(cluster.written_bytes_without_sync()?, bytes);
            Ok((snapshot, join, bytes, self.puts() - puts))
        };
        let (windows, (snapshot, join, join_bytes, join_puts)) =
            tokio::try_join!(self.update(), Box::pin(activities))?;
        // The device's counter cannot tell the learner's writes from those of the voters.
        let written = difference(cluster.written_bytes()?, self.initial_written_bytes);
        let values = (self.puts() - join_puts) * (NODES * self.load.dataset.value_bytes) as u64;
        Ok(Outcome {
            windows,
            snapshot,
            join,
            write_amplification: difference(written, join_bytes)
                .map(|bytes| bytes as f64 / values as f64),
            generator_cores: (own_cpu_seconds()? - cpu_seconds) / duration.as_secs_f64(),
            restart_seconds: maintenance::restart(cluster).await?.as_secs_f64(),
        })
    }

    fn puts(&self) -> u64 {
        self.progress.lock().completed
    }

    /// Runs the load with its compactions.
    async fn update(&self) -> Result<Vec<Window>> {
        let load = self.cluster.servers().prepare(self.load).await?;
        let mut windows = Vec::new();
        let mut window = Window::default();
        print!("{}", markdown::table(WINDOW_LABELS, []));
        let sampling = async {
            for second in 1..u64::MAX {
                sleep_until(self.start + Duration::from_secs(second)).await;
                self.sample(&mut window)?;
                // The last window stays open for the outstanding responses.
                if second % PERIOD.as_secs() == 0 && second < self.load.duration.as_secs() {
                    self.close(std::mem::take(&mut window), &mut windows);
                }
            }
            anyhow::Ok(())
        };
        tokio::select! {
            result = load.with_progress(&self.progress).run() => drop(result?),
            result = sampling => result?,
            result = self.compact_periodically() => result?,
        }
        self.sample(&mut window)?;
        self.close(window, &mut windows);
        Ok(windows)
    }

    /// Raises the peaks of `window` to the current values.
    fn sample(&self, window: &mut Window) -> Result<()> {
        let retained = retained_bytes(self.load.dataset, self.puts() - self.compacted_puts.get());
        window.retained_mib = window.retained_mib.max(mib(retained));
        window.resident_mib = window.resident_mib.max(mib(self.cluster.resident_bytes()?));
        for index in 0..NODES {
            let usage = self.cluster.disk_usage(index)?;
            if mib(usage.values().sum()) > window.disk_mib() {
                window.disk = usage;
            }
        }
        Ok(())
    }

    fn close(&self, mut window: Window, windows: &mut Vec<Window>) {
        let (latency, errors) = self.progress.take_recent();
        window.end_seconds = self.start.elapsed().as_secs_f64();
        let seconds = window.end_seconds - windows.last().map_or(0.0, |last| last.end_seconds);
        window.rate = latency.len() as f64 / seconds;
        window.p99_9_ms = (!latency.is_empty()).then(|| millis(&latency, 0.999));
        window.errors = errors;
        println!("| {window} |");
        windows.push(window);
    }

    /// Compacts to the revision of one period earlier, as kube-apiserver does. Returns only an error.
    async fn compact_periodically(&self) -> Result<()> {
        let root = || self.cluster.as_root(0);
        let position = async || anyhow::Ok((etcd::revision(root()).await?, self.puts()));
        let mut previous = position().await?;
        let mut due = self.start;
        loop {
            due = Instant::now().max(due + PERIOD);
            sleep_until(due).await;
            let compaction = in_time(async {
                let (revision, puts) = std::mem::replace(&mut previous, position().await?);
                etcd::compact(root(), revision).await?;
                Ok(puts)
            });
            match compaction.await {
                Ok(puts) => self.compacted_puts.set(puts),
                Err(error) => {
                    eprintln!("a compaction failed: {error:#}");
                    self.progress.lock().errors += 1;
                }
            }
        }
    }
}

fn difference(after: Option<u64>, before: Option<u64>) -> Option<u64> {
    after?.checked_sub(before?)
}
