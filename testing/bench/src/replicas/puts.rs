//! Sends puts while the history is compacted and the nodes take snapshots.
//!
//! Invariant: a run has no result unless it includes a compaction and a snapshot on the leader.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use hstore_harness::wait::{TIMEOUT, eventually};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::etcd;
use crate::generator::{Load, Progress, Servers};
use crate::rounds::{Figure, figure, total};
use crate::statistics::{millis, sample_during};

/// hstore starts at most one snapshot in this time.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(2);

pub(super) struct Puts {
    /// The index of the leader at the start.
    pub(super) leader: usize,
    pub(super) seconds: f64,
    latency: Histogram<u64>,
    errors: u64,
    elections: u64,
    compactions: u32,
    snapshots: usize,
}

impl Puts {
    /// Returns the number of acknowledged puts.
    pub(super) fn count(&self) -> u64 {
        self.latency.len()
    }

    /// Returns `figures` together with those that every table has.
    pub(super) fn figures(&self, figures: &[Figure]) -> Vec<Figure> {
        let speed = [
            figure("puts /s", 0, self.count() as f64 / self.seconds),
            figure("put p50, ms", 1, millis(&self.latency, 0.5)),
            figure("put p99, ms", 1, millis(&self.latency, 0.99)),
        ];
        let totals = [
            total("compactions", self.compactions.into()),
            total("snapshots", self.snapshots as u64),
            total("errors", self.errors),
            total("elections", self.elections),
        ];
        [&speed, figures, &totals].concat()
    }
}

/// Repeats `load`, with one compaction each time, until the leader has taken a snapshot.
pub(super) async fn run(
    cluster: &Cluster,
    servers: &Servers,
    load: Load,
    periods_min: u32,
) -> Result<Puts> {
    let leader = cluster.leader().await?;
    let term = || {
        eventually(TIMEOUT, || async {
            let status = cluster.fleet.connections[leader].etcd_status().await;
            Ok(status.context("the leader does not respond")?.raft_term)
        })
    };
    let snapshots = || {
        let mut files = cluster.snapshot_files(leader)?;
        files.retain(|file| file.extension().is_some_and(|it| it == "snap"));
        anyhow::Ok(files)
    };
    let first_term = term().await?;
    let old = snapshots()?;
    let new = RefCell::new(BTreeSet::new());
    let progress = Progress::default();
    let start = Instant::now();
    let mut seconds = 0.0;
    let mut compactions = 0;
    let writing = async {
        while compactions < periods_min || new.borrow().is_empty() {
            ensure!(
                compactions < periods_min || start.elapsed() < SNAPSHOT_TIMEOUT,
                "the leader took no snapshot"
            );
            let puts = servers.prepare(load).await?.with_progress(&progress).run();
            let compaction = compact(&cluster.addresses[leader], load.duration);
            seconds += tokio::try_join!(puts, compaction)?.0.seconds;
            compactions += 1;
        }
        Ok(())
    };
    let observe = || {
        new.borrow_mut().extend(&snapshots()? - &old);
        Ok(())
    };
    sample_during(writing, POLL_INTERVAL, observe).await?;
    let (latency, errors) = progress.take_recent();
    ensure!(!latency.is_empty(), "every put was rejected");
    let elections = term().await? - first_term;
    Ok(Puts {
        leader,
        seconds,
        latency,
        errors,
        elections,
        compactions,
        snapshots: new.into_inner().len(),
    })
}

/// Keeps half a period of history, so that a watcher with a small lag is not canceled.
async fn compact(address: &str, period: Duration) -> Result<()> {
    sleep(period / 4).await;
    let revision = eventually(TIMEOUT, || etcd::revision(address)).await?;
    sleep(period / 2).await;
    let compaction = timeout(TIMEOUT, etcd::compact(address, revision));
    compaction.await?.context("the compaction failed")
}
