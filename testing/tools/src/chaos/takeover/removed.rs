//! A member that etcd removed before the round, and that a fleet-wide update starts with hstore.
//!
//! The flags of the other members still list it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::{Fleet, SharedNode, eventually};
use hstore_proto::etcdserverpb::MemberRemoveRequest;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use tokio::time::timeout;
use tonic::Code;

use super::DEADLINE;
use super::clients::REQUEST_TIMEOUT;

pub(super) struct RemovedMember {
    pub(super) node: SharedNode,
    files: BTreeMap<PathBuf, (i64, i64)>,
}

impl RemovedMember {
    /// Removes the last member from etcd and from the fleet.
    pub(super) async fn take(fleet: &mut Fleet, is_down: bool) -> Result<RemovedMember> {
        let last = fleet.nodes.len() - 1;
        fleet.wait_until_healthy(last + 1).await?;
        let node = fleet.nodes.remove(last);
        let connection = fleet.connections.remove(last);
        fleet.endpoints.truncate(last);
        let header = eventually(DEADLINE, || async {
            let status = connection.etcd_status().await;
            status.and_then(|status| status.header).context("no status")
        });
        let id = header.await?.member_id;
        if is_down {
            node.lock().await.stop_within(DEADLINE).await?;
        }
        // etcd refuses to remove a running member until all have been connected for 5 s.
        eventually(DEADLINE, || async {
            let mut client = ClusterClient::new(fleet.connections[0].channel());
            match timeout(
                REQUEST_TIMEOUT,
                client.member_remove(MemberRemoveRequest { id }),
            )
            .await?
            {
                Err(status) if status.code() != Code::NotFound => Err(anyhow::Error::from(status)),
                _ => Ok(()),
            }
        })
        .await?;
        let is_stopped = is_down || node.lock().await.exits_within(DEADLINE).await;
        ensure!(is_stopped, "the removed etcd member keeps running");
        // The removed member may have been the leader.
        fleet.healthy_leader(DEADLINE).await?;
        let files = modification_times(&node.lock().await.data())?;
        Ok(RemovedMember { node, files })
    }

    /// Checks that hstore exits, names the cause and leaves the directory unchanged.
    pub(super) async fn check_refused(&self) -> Result<()> {
        let mut node = self.node.lock().await;
        let has_exited = node.exits_within(DEADLINE).await;
        let log = node.log_tail();
        ensure!(
            has_exited && log.contains("was removed from"),
            "hstore did not refuse the removed member's directory\n{log}"
        );
        let before = &self.files;
        let after = modification_times(&node.data())?;
        ensure!(
            *before == after,
            "the removed member's files changed\nfrom {before:?}\nto {after:?}"
        );
        Ok(())
    }
}

/// Omits the lock file, which hstore creates before it reads the directory.
fn modification_times(dir: &Path) -> Result<BTreeMap<PathBuf, (i64, i64)>> {
    let mut times = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            times.extend(modification_times(&path)?);
        } else if !path.ends_with("LOCK") {
            let file = path.metadata()?;
            times.insert(path, (file.mtime(), file.mtime_nsec()));
        }
    }
    Ok(times)
}
