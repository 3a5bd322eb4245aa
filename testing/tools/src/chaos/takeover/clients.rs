//! The recorded load of a round. It uses only etcd's API, and never retries a write.
//!
//! Each client stays with one member, so a member that has lost its quorum keeps receiving requests.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures::stream;
use hstore_check::history::{Call, ClientId, Consistency};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_core::range::Range;
use hstore_harness::fleet::eventually;
use hstore_proto::etcdserverpb::lease_client::LeaseClient as LeaseStub;
use hstore_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use hstore_workload::grpc::NodeClient;
use hstore_workload::kv::{self, KvClient, KvWorkload};
use hstore_workload::lease::{self, Lease, LeaseClient};
use hstore_workload::{Response, SharedRecorder, Worker};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::Channel;

use super::watcher::Watcher;
use super::{DEADLINE, divergence};
use crate::chaos::load::{KEYS, LEASED_KEYS, pinned};
use crate::chaos::nemesis::World;
use crate::chaos::users::Connector;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Gives about 30 requests per second in total.
const PAUSE_MS_MAX_PER_MEMBER: u64 = 60;
/// The revisions that the load must add after each step.
pub(super) const STEP_REVISIONS: u32 = 6;
/// etcd's minimum, so that leases expire during a round.
const SHORT_TTL_SECONDS: i64 = 2;
/// A lease that etcd grants and that must outlast the round.
const LONG_LEASE: LeaseGrantRequest = LeaseGrantRequest { id: 7, ttl: 3_600 };
const LONG_LEASE_KEY: &str = LEASED_KEYS[0];

/// The first client ID of each kind.
const FIRST_KV_CLIENT: u64 = 100;
const FIRST_LEASE_CLIENT: u64 = 200;
const FIRST_WATCHER: u64 = 300;
const FIRST_PROBE: u64 = 400;

/// Dropping it ends all its tasks.
pub(super) struct Clients {
    recorder: SharedRecorder,
    probes: Vec<NodeClient>,
    /// The last revision of each member's watcher, and then of one that moves between members.
    watched: Vec<watch::Receiver<Revision>>,
    reopen: Arc<Notify>,
    stop: watch::Sender<bool>,
    workers: JoinSet<()>,
    watchers: JoinSet<()>,
}

impl Clients {
    pub(super) async fn start(world: &World, seed: u64) -> Result<Clients> {
        let recorder = &world.recorder;
        let nodes = &world.fleet.connections;
        let connect = |(id, node)| pinned(node, ClientId(id), REQUEST_TIMEOUT);
        let mut clients = Clients {
            recorder: recorder.clone(),
            probes: (FIRST_PROBE..).zip(nodes).map(connect).collect(),
            watched: Vec::new(),
            reopen: Arc::default(),
            stop: watch::Sender::new(false),
            workers: JoinSet::new(),
            watchers: JoinSet::new(),
        };
        timeout(
            DEADLINE,
            LeaseStub::new(nodes[0].channel()).lease_grant(LONG_LEASE),
        )
        .await??;
        clients
            .put(0, LONG_LEASE_KEY, divergence::VALUE, LONG_LEASE.id)
            .await?;

        let mut rng = StdRng::seed_from_u64(seed);
        let mut worker = || Worker::new(recorder, rng.random(), clients.stop.subscribe());
        let workload = KvWorkload {
            keys: &KEYS,
            padding_bytes_max: 2_000,
            pause_ms_max: PAUSE_MS_MAX_PER_MEMBER * nodes.len() as u64,
        };
        for client in (FIRST_KV_CLIENT..).zip(nodes).map(connect) {
            clients
                .workers
                .spawn(workload.run(worker(), Reconnecting(client)));
        }
        for (client, &key) in (FIRST_LEASE_CLIENT..)
            .zip(nodes)
            .map(connect)
            .zip(&LEASED_KEYS[1..])
        {
            let leases = ShortLeases(LeaseStub::new(client.channel.clone()));
            clients
                .workers
                .spawn(lease::run(worker(), leases, client, key.into()));
        }
        for (id, members) in (FIRST_WATCHER..).zip(nodes.chunks(1).chain([&nodes[..]])) {
            let (watcher, watched) = Watcher::new(ClientId(id), recorder);
            clients.watched.push(watched);
            clients
                .watchers
                .spawn(watcher.run(members.to_vec(), Arc::clone(&clients.reopen)));
        }
        Ok(clients)
    }

    pub(super) fn reopen_watches(&self) {
        self.reopen.notify_waiters();
    }

    pub(super) async fn can_read(&self, index: usize) -> bool {
        let read = kv::read(KeyRange::all());
        self.probes[index]
            .record(&self.recorder, &read)
            .await
            .is_ok()
    }

    /// Checks that a member accepts a write, and delivers it to its watcher.
    pub(super) async fn check_member(&self, index: usize) -> Result<()> {
        let revision = self.put(index, KEYS[index], "", 0).await?;
        self.wait_for_event(index, revision).await
    }

    pub(super) async fn wait_for_progress(&self) -> Result<()> {
        let newest = || self.recorder.stats().newest.0;
        let target = newest() + i64::from(STEP_REVISIONS);
        eventually(DEADLINE, || async {
            ensure!(newest() >= target, "the load makes no progress");
            Ok(())
        })
        .await
    }

    /// Stops all clients except the watchers.
    pub(super) async fn stop_workers(&mut self) -> Result<()> {
        self.stop.send_replace(true);
        while let Some(joined) = self.workers.join_next().await {
            joined?;
        }
        Ok(())
    }

    /// Checks that the long lease still has its TTL and its key, and revokes it.
    pub(super) async fn end_long_lease(&self, connector: &Connector) -> Result<()> {
        let read = kv::read(KeyRange::One(LONG_LEASE_KEY.into()));
        let (_, reply) = eventually(DEADLINE, || self.probes[0].send(read.clone())).await?;
        let has_key = matches!(reply, Reply::Range(range) if !range.records.is_empty());
        ensure!(has_key, "the key of etcd's lease is lost");
        let client = connector.workload_client()?;
        let ttl = client.renew_lease(LONG_LEASE.id).await?;
        let expected = Duration::from_secs(LONG_LEASE.ttl.unsigned_abs());
        ensure!(
            ttl == Some(expected),
            "etcd's lease was renewed for {ttl:?}"
        );
        eventually(DEADLINE, || async {
            // An attempt that timed out may have succeeded.
            if client.renew_lease(LONG_LEASE.id).await?.is_some() {
                client.revoke_lease(LONG_LEASE.id).await?;
            }
            anyhow::Ok(())
        })
        .await
    }

    /// Waits until every watcher has received every revision.
    pub(super) async fn drain_watchers(&self) -> Result<()> {
        for index in 0..self.watched.len() {
            self.wait_for_event(index, self.recorder.stats().newest)
                .await?;
        }
        Ok(())
    }

    async fn wait_for_event(&self, index: usize, revision: Revision) -> Result<()> {
        let mut watched = self.watched[index].clone();
        let received = timeout(DEADLINE, watched.wait_for(|last| *last >= revision)).await;
        received
            .ok()
            .and_then(Result::ok)
            .map(drop)
            .with_context(|| {
                format!(
                    "watch_liveness: watch {} did not receive revision {revision}",
                    index + 1
                )
            })
    }

    /// Writes a unique value that starts with `prefix`.
    async fn put(
        &self,
        index: usize,
        key: &'static str,
        prefix: &str,
        lease: i64,
    ) -> Result<Revision> {
        eventually(DEADLINE, || async {
            let mut put = kv::put(key, format!("{prefix}{}", self.recorder.unique_value()));
            put.lease = lease;
            let response = self.probes[index]
                .record(&self.recorder, &Call::Put(put))
                .await;
            Ok(response.map_err(|code| anyhow!("cannot write: {code}"))?.0)
        })
        .await
    }
}

/// Waits after an error until the member responds. Each write to a closed port would count as
/// unknown, and too many of those leave the search undecided.
struct Reconnecting(NodeClient);

impl KvClient for Reconnecting {
    async fn execute(&mut self, worker: &mut Worker, call: Call) -> Response {
        let response = self.0.execute(worker, call).await;
        let probe = || Call::Range {
            range: Range::new(KeyRange::One(LONG_LEASE_KEY.into())),
            consistency: Consistency::Serializable,
        };
        while response.is_err() && !worker.is_stopped() && self.0.send(probe()).await.is_err() {
            worker.pause(20..150).await;
        }
        response
    }
}

struct ShortLeases(LeaseStub<Channel>);

impl LeaseClient for ShortLeases {
    const CLOCK_RESOLUTION: Duration = Duration::from_millis(1);

    async fn grant(&self, _rng: &mut StdRng, Lease { id, .. }: Lease) -> Option<Lease> {
        let request = LeaseGrantRequest {
            id,
            ttl: SHORT_TTL_SECONDS,
        };
        let response = timeout(REQUEST_TIMEOUT, self.0.clone().lease_grant(request)).await;
        let ttl = Duration::from_secs(response.ok()?.ok()?.get_ref().ttl.unsigned_abs());
        Some(Lease { id, ttl })
    }

    async fn renew(&self, _rng: &mut StdRng, id: i64) -> Option<bool> {
        let requests = stream::iter([LeaseKeepAliveRequest { id }]);
        let renewal = async {
            let mut responses = self.0.clone().lease_keep_alive(requests).await?;
            responses.get_mut().message().await
        };
        Some(timeout(REQUEST_TIMEOUT, renewal).await.ok()?.ok()??.ttl > 0)
    }

    async fn revoke(&self, _rng: &mut StdRng, id: i64) -> Option<bool> {
        let request = LeaseRevokeRequest { id };
        match timeout(REQUEST_TIMEOUT, self.0.clone().lease_revoke(request))
            .await
            .ok()?
        {
            Ok(_response) => Some(true),
            Err(status) => (status.code() == Code::NotFound).then_some(false),
        }
    }

    async fn exists(&self, _rng: &mut StdRng, id: i64, keys: bool) -> Option<bool> {
        let request = LeaseTimeToLiveRequest { id, keys };
        let response = timeout(REQUEST_TIMEOUT, self.0.clone().lease_time_to_live(request)).await;
        let exists = response.ok()?.ok()?.get_ref().granted_ttl > 0;
        // etcd's leader may apply a revocation after the follower that has acknowledged it.
        (!exists).then_some(false)
    }
}
