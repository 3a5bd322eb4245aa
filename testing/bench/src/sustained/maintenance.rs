//! Times a snapshot, a join and a restart, with the same requests for both stores.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::StartMode;
use hstore_harness::wait::{TIMEOUT, eventually};
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use hstore_proto::etcdserverpb::{MemberAddRequest, MemberListRequest, MemberRemoveRequest};
use tokio::time::{Instant, sleep, timeout};

use super::report::Activity;
use super::{NODES, POLL_INTERVAL};
use crate::cluster::{Cluster, LONG_TIMEOUT};
use crate::etcd::{self, backup};
use crate::operation::key;
use crate::statistics::{mib, sample_during};
use crate::system::System;

/// The index of the joining node.
const LEARNER: usize = NODES;

/// A learner has caught up when it reaches the leader's revision within this time.
const LAG_MAX: Duration = Duration::from_secs(1);

/// Streams a snapshot from the leader and discards it. The load began at `origin`.
pub(super) async fn snapshot(cluster: &Cluster, origin: Instant) -> Result<Activity> {
    let leader = cluster.leader().await?;
    let streaming = backup(cluster.as_root(leader), std::io::sink());
    observe("snapshot", cluster, leader, origin, streaming).await
}

/// Adds a learner, waits until it has caught up, and removes it. The load began at `origin`.
pub(super) async fn join(cluster: &Cluster, origin: Instant) -> Result<Activity> {
    let fleet = &cluster.fleet;
    let leader = cluster.leader().await?;
    let client = || ClusterClient::new(fleet.connections[leader].channel());
    // A change that timed out may have been applied, so the member list decides.
    let find_learner = || async {
        let list = client().member_list(MemberListRequest::default()).await?;
        let mut members = list.into_inner().members.into_iter();
        anyhow::Ok(members.find(|it| it.is_learner).map(|it| it.id))
    };
    let add = || async {
        if find_learner().await?.is_none() {
            let request = MemberAddRequest {
                peer_ur_ls: vec![cluster.url(fleet.addresses()[LEARNER].peer_told)],
                is_learner: true,
            };
            client().member_add(request).await?;
        }
        // A new etcd member exits if the peer that it asks has not applied the change.
        for index in 0..NODES {
            read(cluster, index).await?;
        }
        Ok(())
    };
    eventually(TIMEOUT, add)
        .await
        .context("cannot add the learner")?;
    if cluster.system == System::Etcd {
        fleet.node(LEARNER).flags = vec!["--initial-cluster-state=existing".to_owned()];
    }
    let catching_up = catch_up(cluster, leader);
    let activity = observe("join", cluster, leader, origin, catching_up).await?;
    let remove = || async {
        if let Some(id) = find_learner().await? {
            client().member_remove(MemberRemoveRequest { id }).await?;
        }
        Ok(())
    };
    eventually(TIMEOUT, remove)
        .await
        .context("cannot remove the learner")?;
    let mut learner = fleet.node(LEARNER);
    learner.kill();
    learner.wipe()?;
    Ok(activity)
}

async fn catch_up(cluster: &Cluster, leader: usize) -> Result<()> {
    let fleet = &cluster.fleet;
    fleet.start_node(LEARNER)?;
    let revision = async |index: usize| {
        let status = fleet.connections[index].etcd_status().await?;
        Some(status.header?.revision)
    };
    let check = async || {
        let target = revision(leader).await;
        let reaching = async {
            while revision(LEARNER).await < target {
                sleep(POLL_INTERVAL).await;
            }
        };
        target.is_some() && timeout(LAG_MAX, reaching).await.is_ok()
    };
    fleet
        .wait_until("the learner catches up", LONG_TIMEOUT, POLL_INTERVAL, check)
        .await
}

/// Kills a follower. Returns the time from its restart until it serves a linearizable read.
pub(super) async fn restart(cluster: &Cluster) -> Result<Duration> {
    let fleet = &cluster.fleet;
    let follower = (cluster.leader().await? + 1) % NODES;
    fleet.node(follower).kill();
    let start = Instant::now();
    fleet.node(follower).start(&StartMode::Start)?;
    let check = async || matches!(timeout(LAG_MAX, read(cluster, follower)).await, Ok(Ok(())));
    let interval = POLL_INTERVAL / 10;
    fleet
        .wait_until("the killed node serves", LONG_TIMEOUT, interval, check)
        .await?;
    Ok(start.elapsed())
}

async fn read(cluster: &Cluster, index: usize) -> Result<()> {
    let response = etcd::read(cluster.servers().node(index), etcd::get(key(0))).await?;
    ensure!(response.kvs.len() == 1, "a key is missing");
    Ok(())
}

/// Runs `work`, and samples the disk use of the node that serves it.
async fn observe<T>(
    name: &str,
    cluster: &Cluster,
    node: usize,
    origin: Instant,
    work: impl Future<Output = Result<T>>,
) -> Result<Activity> {
    let disk_bytes = || anyhow::Ok(cluster.disk_usage(node)?.values().sum::<u64>());
    let before = disk_bytes()?;
    let start = Instant::now();
    let mut peak = before;
    let sample = || disk_bytes().map(|bytes| peak = peak.max(bytes));
    let work = async { timeout(LONG_TIMEOUT, work).await.context("timed out")? };
    let result = sample_during(work, 2 * POLL_INTERVAL, sample).await;
    result.with_context(|| format!("the {name} failed"))?;
    let seconds = start.elapsed().as_secs_f64();
    let growth_mib = mib(peak - before);
    eprintln!("{name}: {seconds:.1} s; the leader's disk use grew by {growth_mib:.0} MiB");
    Ok(Activity {
        start_seconds: start.duration_since(origin).as_secs_f64(),
        seconds,
        growth_mib,
    })
}
