//! Sends puts while the history is compacted and the nodes take snapshots.
//!
//! Invariant: a run has no result unless it includes a compaction and a snapshot on the leader.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use hstore_harness::wait::{TIMEOUT, eventually};
use hstore_proto::etcdserverpb::CompactionRequest;
use tokio::time::{sleep, timeout};

use super::Members;
use super::report::{Figure, Sample};
use crate::cluster::Cluster;
use crate::disk_usage;
use crate::generator::{Load, Progress, Servers};
use crate::scale::activity::{kv_client, revision};
use crate::system::System;

/// hstore starts at most one snapshot in this time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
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
    pub(super) fn sample(&self, figures: &[Figure]) -> Sample {
        let millis = |quantile| self.latency.value_at_quantile(quantile) as f64 / 1000.0;
        let speed = [
            ("puts /s", 0, self.count() as f64 / self.seconds),
            ("put p50, ms", 1, millis(0.5)),
            ("put p99, ms", 1, millis(0.99)),
        ];
        Sample {
            figures: [&speed, figures].concat(),
            counts: vec![
                ("compactions", self.compactions.into()),
                ("snapshots", self.snapshots as u64),
                ("errors", self.errors),
                ("elections", self.elections),
            ],
        }
    }
}

/// Repeats `load`, with one compaction each time, until the leader has taken a snapshot.
pub(super) async fn run(
    cluster: &Cluster,
    members: Members,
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
    let dir = cluster
        .fleet
        .node(leader)
        .data()
        .join(match members.system {
            System::Hstore => "snapshots",
            _ => "member/snap",
        });
    let (first_term, old) = (term().await?, snapshot_files(&dir)?);
    let (new, progress) = (RefCell::new(BTreeSet::new()), Progress::default());
    let (start, mut seconds, mut compactions) = (Instant::now(), 0.0, 0);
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
        new.borrow_mut().extend(&snapshot_files(&dir)? - &old);
        Ok(())
    };
    poll_during(Box::pin(writing), observe).await?;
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

/// Calls `observe` at intervals until `work` completes.
pub(super) async fn poll_during<T>(
    mut work: impl Future<Output = Result<T>> + Unpin,
    mut observe: impl FnMut() -> Result<()>,
) -> Result<T> {
    loop {
        let result = timeout(POLL_INTERVAL, &mut work).await;
        observe()?;
        if let Ok(result) = result {
            return result;
        }
    }
}

/// Keeps half a period of history, so that a watcher with a small lag is not canceled.
async fn compact(address: &str, period: Duration) -> Result<()> {
    sleep(period / 4).await;
    let revision = eventually(TIMEOUT, || revision(address)).await?;
    sleep(period / 2).await;
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    let mut client = kv_client(address).await?;
    timeout(TIMEOUT, client.compact(request))
        .await?
        .context("the compaction failed")?;
    Ok(())
}

fn snapshot_files(dir: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut files = disk_usage::list(dir)?;
    files.retain(|file| file.extension().is_some_and(|it| it == "snap"));
    Ok(files)
}
