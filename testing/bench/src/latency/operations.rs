//! The operations whose latency is measured at one node.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{SinkExt, StreamExt, stream};
use hstore_harness::{launch, shell, tools};
use hstore_proto::etcdserverpb::LeaseKeepAliveRequest;
use hstore_proto::etcdserverpb::lease_client::LeaseClient;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::v3lockpb::lock_client::LockClient;
use hstore_proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::etcd::{self, Endpoint, in_time};
use crate::generator::{Load, Pace, Servers};
use crate::operation::{Dataset, Operation};
use crate::statistics::{median, millis};
use crate::system::System;

pub(super) const LABELS: &str =
    "get | get, 700/s | renewal | put | put, 700/s | lock hand-over | CLI put | event";

const RATE: u32 = 700;

/// Returns the lowest latency without clocks for each label. That of an event is a follower's.
pub(super) fn limits(round_trip: u32, sync: u32) -> [u32; 8] {
    let read = round_trip;
    let write = round_trip + sync;
    [
        read,
        read,
        read,
        write,
        write,
        write,
        write,
        round_trip / 2 + sync,
    ]
}

pub(super) struct Target<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) node: Endpoint,
    pub(super) leader: usize,
    pub(super) duration: Duration,
    pub(super) dir: &'a Path,
}

impl Target<'_> {
    /// Returns the median in milliseconds for each label.
    pub(super) async fn measure(&self) -> Result<Vec<f64>> {
        let servers = Servers {
            addresses: vec![self.node.address.clone()],
            ..self.cluster.servers()
        };
        let dataset = Dataset::new(100, 1024);
        let put = |number| dataset.put(number);
        servers
            .put_aged(dataset.keys, dataset.value_bytes, put)
            .await?;
        let drive = async |operation, pace| {
            let load = Load::new(operation, pace, dataset, self.duration);
            anyhow::Ok(millis(&servers.drive(load).await?.latency, 0.5))
        };
        let compacting = async {
            sleep(self.duration / 2).await;
            let leader = self.cluster.as_root(self.leader);
            etcd::compact(leader.clone(), etcd::revision(leader).await?).await
        };
        Ok(vec![
            drive(Operation::Get, Pace::Closed(1)).await?,
            drive(Operation::Get, Pace::Open(RATE)).await?,
            self.renewal().await?,
            drive(Operation::Put, Pace::Closed(1)).await?,
            futures::try_join!(drive(Operation::Put, Pace::Open(RATE)), compacting)?.0,
            self.lock_handover().await?,
            self.command_line().await?,
            self.event().await?,
        ])
    }

    /// Repeats `step`, which returns its own latency.
    async fn repeat(&self, mut step: impl AsyncFnMut() -> Result<Duration>) -> Result<f64> {
        let end = Instant::now() + self.duration;
        let mut times = Vec::new();
        while Instant::now() < end || times.len() < 3 {
            times.push(in_time(step()).await?.as_secs_f64() * 1000.0);
        }
        median(times).context("nothing was measured")
    }

    async fn grant(&self) -> Result<i64> {
        let mut client = LeaseClient::new(self.node.connect().await?);
        let granted = client
            .lease_grant(etcd::grant(Duration::from_hours(1), 0))
            .await?;
        Ok(granted.into_inner().id)
    }

    async fn renewal(&self) -> Result<f64> {
        let request = LeaseKeepAliveRequest {
            id: self.grant().await?,
        };
        let (mut requests, rx) = futures::channel::mpsc::channel(1);
        let mut client = LeaseClient::new(self.node.connect().await?);
        let mut responses = client
            .lease_keep_alive(stream::iter([request]).chain(rx))
            .await?
            .into_inner();
        responses.message().await?;
        self.repeat(async || {
            let start = Instant::now();
            requests.send(request).await?;
            ensure!(
                responses.message().await?.is_some_and(|it| it.ttl > 0),
                "the lease ended"
            );
            Ok(start.elapsed())
        })
        .await
    }

    /// Measures from the start of an unlock until the waiting client has the lock.
    async fn lock_handover(&self) -> Result<f64> {
        let client = LockClient::new(self.node.connect().await?);
        let lock = async |lease| {
            let name = format!("/registry/locks/{}", self.node.address).into();
            let granted = client.clone().lock(LockRequest { name, lease }).await?;
            anyhow::Ok((granted.into_inner().key, Instant::now()))
        };
        let mut leases = [self.grant().await?, self.grant().await?];
        let start = Instant::now();
        let (mut key, locked_at) = lock(leases[0]).await?;
        // A waiter writes its key and reads the queue.
        let queueing = 3 * (locked_at - start);
        self.repeat(async || {
            leases.reverse();
            let unlock = async {
                sleep(queueing).await;
                let start = Instant::now();
                client
                    .clone()
                    .unlock(UnlockRequest { key: key.clone() })
                    .await?;
                Ok(start)
            };
            let ((next, end), start) = futures::try_join!(lock(leases[0]), unlock)?;
            key = next;
            end.checked_duration_since(start)
                .context("two clients held the lock")
        })
        .await
    }

    /// Measures the whole process of `hstore-cli set` or `etcdctl put`.
    async fn command_line(&self) -> Result<f64> {
        let (program, flag, verb) = match self.cluster.system {
            System::Hstore => (shell::sibling_binary(super::CLI)?, "--host", "set"),
            _ => (tools::find("etcd", "etcdctl")?, "--endpoints", "put"),
        };
        self.repeat(async || {
            let mut command = launch::isolated(&program, self.dir);
            command.args(self.cluster.user_flags(["--cacert", "--cert", "--key"]));
            let url = self.cluster.url(&self.node.address);
            command.args([flag, &url, verb, "/registry/command", "1"]);
            let start = Instant::now();
            tokio::task::spawn_blocking(move || shell::read(&mut command)).await??;
            Ok(start.elapsed())
        })
        .await
    }

    /// Measures from the start of a put at the leader until its event arrives from this node.
    async fn event(&self) -> Result<f64> {
        let next = etcd::revision(self.node.clone()).await? + 1;
        let request = etcd::create_watch(etcd::watch(etcd::prefix_range("/registry/event/"), next));
        let requests = stream::iter([request]).chain(stream::pending());
        let mut events = WatchClient::new(self.node.connect().await?)
            .watch(requests)
            .await?
            .into_inner();
        events.message().await?;
        let mut leader = etcd::kv_client(self.cluster.servers().node(self.leader)).await?;
        self.repeat(async || {
            let start = Instant::now();
            let event = async { Ok((events.message().await?, start.elapsed())) };
            let (_put, (event, time)) =
                futures::try_join!(leader.put(etcd::put("/registry/event/key", "1")), event)?;
            ensure!(
                event.is_some_and(|it| it.events.len() == 1),
                "the watch delivered no event"
            );
            Ok(time)
        })
        .await
    }
}
