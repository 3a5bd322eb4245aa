//! Measures write latency while nodes take snapshots.
//!
//! Each node takes a snapshot when its log has grown by `--snapshot-log-bytes`. This module
//! grows the log between measurements and detects snapshots from the nodes' files.
//!
//! Invariant: latency is not measured while the log is being grown.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::request_op::Request as AnyRequest;
use hstore_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use hstore_proto::hstore::v1::NodeStatusRequest;
use hstore_proto::hstore::v1::node_client::NodeClient;
use tonic::transport::Channel;

use super::Phase;
use super::activity::{ActivityResult, kv_client};
use crate::generator::{Load, Servers, histogram};
use crate::operation::key;

/// Number and size of the transactions in one `grow_log` call.
const FILLER_TXNS: usize = 32;
const FILLER_BYTES: usize = 1 << 20;

/// Time limit for all nodes to take a snapshot.
const TIMEOUT: Duration = Duration::from_mins(15);

/// Records write latency during snapshots until every node has taken one.
pub(super) async fn measure(servers: &Servers, writes: Load) -> Result<ActivityResult> {
    let mut dirs = Vec::new();
    for address in &servers.addresses {
        dirs.push(snapshot_dir(address).await?);
    }
    let mut kv = kv_client(&servers.addresses[0]).await?;
    let (mut seconds, mut latency) = (0.0, histogram());
    let start = Instant::now();
    let before = files(&dirs);
    let (mut now, mut is_busy) = (before.clone(), false);
    while is_busy || !all_have_new_snapshot(&dirs, &before, &now) {
        ensure!(start.elapsed() < TIMEOUT, "timed out waiting for snapshots");
        if !is_busy {
            grow_log(&mut kv, &servers.pool).await?;
        }
        let written = servers.drive(writes).await?;
        let last = std::mem::replace(&mut now, files(&dirs));
        let was_busy = is_busy;
        is_busy = now != last || now.iter().any(|file| has_extension(file, "tmp"));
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

async fn snapshot_dir(address: &str) -> Result<PathBuf> {
    let mut node = NodeClient::connect(format!("http://{address}")).await?;
    let status = node.status(NodeStatusRequest {}).await?.into_inner();
    let process = status.process.context("the status has no data directory")?;
    Ok(Path::new(&process.data_folder).join("snapshots"))
}

/// Lists the snapshot files of all nodes, including incomplete ones.
fn files(dirs: &[PathBuf]) -> BTreeSet<PathBuf> {
    // The directory may not exist before the first snapshot.
    let dirs = dirs.iter().filter_map(|dir| fs::read_dir(dir).ok());
    let files = dirs.flatten().flatten();
    files.map(|file| file.path()).collect()
}

fn all_have_new_snapshot(
    dirs: &[PathBuf],
    before: &BTreeSet<PathBuf>,
    now: &BTreeSet<PathBuf>,
) -> bool {
    dirs.iter().all(|dir| {
        let mut new = now.difference(before);
        new.any(|file| file.starts_with(dir) && has_extension(file, "snap"))
    })
}

fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|actual| actual == extension)
}

/// Grows the log with no-op transactions, so that the store keeps its size.
async fn grow_log(kv: &mut KvClient<Channel>, pool: &Bytes) -> Result<()> {
    let put = PutRequest {
        key: key(0),
        value: pool.slice(..FILLER_BYTES),
        ..PutRequest::default()
    };
    let txn = TxnRequest {
        // The comparison always fails, because it requires an existing key to be absent.
        compare: vec![Compare {
            key: key(0),
            ..Compare::default()
        }],
        success: vec![RequestOp {
            request: Some(AnyRequest::RequestPut(put)),
        }],
        failure: Vec::new(),
    };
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
        let dirs = ["n1", "n2"].map(PathBuf::from);
        let all =
            |names: &[&str]| -> BTreeSet<PathBuf> { names.iter().map(PathBuf::from).collect() };
        let before = all(&["n1/1.snap", "n2/1.snap"]);
        let is_done = |names: &[&str]| all_have_new_snapshot(&dirs, &before, &all(names));
        assert!(!is_done(&["n1/1.snap", "n2/1.snap"]));
        assert!(!is_done(&["n1/2.snap", "n1/3.snap", "n2/1.snap"]));
        assert!(!is_done(&["n1/2.snap", "n2/1.snap", "n2/2.snap.tmp"]));
        assert!(is_done(&["n1/2.snap", "n2/1.snap", "n2/2.snap"]));
    }
}
