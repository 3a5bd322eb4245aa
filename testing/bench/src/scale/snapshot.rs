//! Measures write latency while nodes take snapshots.
//!
//! Each node takes a snapshot when its log has grown by `--snapshot-log-bytes`. This module
//! grows the log between measurements and detects snapshots from the nodes' files.
//!
//! Invariant: latency is not measured while the log is being grown.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use hstore_proto::etcdserverpb::Compare;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use tonic::transport::Channel;

use super::Phase;
use super::activity::ActivityResult;
use crate::cluster::Cluster;
use crate::etcd::{self, kv_client};
use crate::generator::Load;
use crate::operation::{key, value};
use crate::statistics::histogram;

/// Number and size of the transactions in one `grow_log` call.
const FILLER_TXNS: usize = 32;
const FILLER_BYTES: usize = 1 << 20;

/// Time limit for all nodes to take a snapshot.
const TIMEOUT: Duration = Duration::from_mins(15);

/// Records write latency during snapshots until every node has taken one.
pub(super) async fn measure(cluster: &Cluster, writes: Load) -> Result<ActivityResult> {
    let servers = cluster.servers();
    let files = || -> Result<Vec<_>> {
        let nodes = 0..cluster.addresses.len();
        nodes.map(|index| cluster.snapshot_files(index)).collect()
    };
    let mut kv = kv_client(&servers.addresses[0]).await?;
    let mut seconds = 0.0;
    let mut latency = histogram();
    let start = Instant::now();
    let before = files()?;
    let mut now = before.clone();
    let mut is_busy = false;
    while is_busy || !all_have_new_snapshot(&before, &now) {
        ensure!(start.elapsed() < TIMEOUT, "timed out waiting for snapshots");
        if !is_busy {
            grow_log(&mut kv).await?;
        }
        let written = servers.drive(writes).await?;
        let last = std::mem::replace(&mut now, files()?);
        let was_busy = is_busy;
        is_busy = now != last || now.iter().flatten().any(|file| has_extension(file, "tmp"));
        // Include one more interval after a snapshot, when the log that it covers is purged.
        if is_busy || was_busy {
            seconds += written.seconds;
            latency.add(written.latency)?;
        }
    }
    println!("  {}: {seconds:.1} s", Phase::Snapshot);
    Ok(ActivityResult {
        phase: Phase::Snapshot,
        duration: Duration::from_secs_f64(seconds),
        latency,
    })
}

fn all_have_new_snapshot(before: &[BTreeSet<PathBuf>], now: &[BTreeSet<PathBuf>]) -> bool {
    let mut new = now.iter().zip(before).map(|(now, old)| now.difference(old));
    new.all(|mut files| files.any(|file| has_extension(file, "snap")))
}

fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|actual| actual == extension)
}

/// Grows the log with no-op transactions, so that the store keeps its size.
async fn grow_log(kv: &mut KvClient<Channel>) -> Result<()> {
    // The comparison always fails, because it requires an existing key to be absent.
    let compare = Compare {
        key: key(0),
        ..Compare::default()
    };
    let txn = etcd::txn(Some(compare), [etcd::put(key(0), value(FILLER_BYTES, 0))]);
    for _ in 0..FILLER_TXNS {
        let response = kv.txn(txn.clone()).await?.into_inner();
        ensure!(
            !response.succeeded,
            "a no-op transaction modified the store"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_needs_a_new_complete_snapshot() {
        let files = |names: &str| names.split(' ').map(PathBuf::from).collect();
        let before = ["1.snap", "1.snap"].map(files);
        let is_done = |nodes: [&str; 2]| all_have_new_snapshot(&before, &nodes.map(files));
        assert!(!is_done(["1.snap", "1.snap"]));
        assert!(!is_done(["2.snap 3.snap", "1.snap"]));
        assert!(!is_done(["2.snap", "1.snap 2.snap.tmp"]));
        assert!(is_done(["2.snap", "1.snap 2.snap"]));
    }
}
