//! Sends the requests of workload clients to a learner, and counts those that it serves.
//!
//! Invariant: a counted request had no other node to fail over to.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use hstore_check::history::{Call, ClientId, Consistency, Grant, WatchMessage, WatchSpec};
use hstore_client::Client;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_workload::grpc::{ClusterClient, watcher};
use hstore_workload::kv::KvClient;
use hstore_workload::lease::{Lease, LeaseClient};
use hstore_workload::lock::LockClient;
use hstore_workload::{Response, SharedRecorder, Worker};
use rand::rngs::StdRng;

const WATCHER: ClientId = ClientId(7_000_000);
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(2);

/// A kind of successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Served {
    Write,
    LinearizableRead,
    WatchResponse,
    LeaseGrant,
    Renewal,
    Lock,
}

/// The node that `RoutedClient`s use instead of the whole cluster, if any. Clones share state.
#[derive(Clone, Default)]
pub(super) struct Route(Arc<Mutex<RouteState>>);

#[derive(Default)]
pub(super) struct RouteState {
    /// A client that never leaves that node.
    pub(super) pinned: Option<Client>,
    pub(super) served: BTreeMap<Served, u64>,
}

impl Route {
    pub(super) fn state(&self) -> MutexGuard<'_, RouteState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count_if(&self, is_served: bool, kind: Served) {
        if is_served {
            *self.state().served.entry(kind).or_default() += 1;
        }
    }

    /// Records a watch of all keys through `pinned`, until a compaction ends it.
    pub(super) async fn watch(&self, pinned: &Client, recorder: &SharedRecorder) -> Result<()> {
        let id = recorder.watch(WATCHER, WatchSpec::new(KeyRange::all()));
        recorder.open_stream(id, Revision(0));
        let watch = pinned.watch(KeyRange::all()).begin();
        let mut watch = watch.with_reconnect_timeout(RECONNECT_TIMEOUT);
        let revision = Revision(watch.ready().await?.0 - 1);
        let at = recorder.now();
        recorder.watch_message(id, WatchMessage::Created { at, revision });
        loop {
            let batch = match watch.next().await {
                // The history may be compacted while the node is cut off.
                Err(hstore_client::Error::Compacted { .. }) => return Ok(()),
                batch => batch?,
            };
            self.count_if(!batch.changes.is_empty(), Served::WatchResponse);
            let message = WatchMessage::Events {
                at: recorder.now(),
                revision: batch.revision,
                events: batch.changes.into_iter().map(watcher::event).collect(),
                more: false,
            };
            recorder.watch_message(id, message);
        }
    }
}

/// A workload client that follows a `Route`.
#[derive(Clone)]
pub(super) struct RoutedClient {
    pub(super) cluster: ClusterClient,
    pub(super) route: Route,
}

impl RoutedClient {
    /// Returns the client for the next request, and whether it is pinned.
    fn current(&self) -> (ClusterClient, bool) {
        let cluster = self.cluster.clone();
        match self.route.state().pinned.clone() {
            Some(client) => (ClusterClient { client, ..cluster }, true),
            None => (cluster, false),
        }
    }
}

impl KvClient for RoutedClient {
    async fn execute(&mut self, worker: &mut Worker, call: Call) -> Response {
        let kind = match &call {
            Call::Range {
                consistency: Consistency::Linearizable,
                ..
            } => Some(Served::LinearizableRead),
            call => call.may_write().then_some(Served::Write),
        };
        let (mut client, is_pinned) = self.current();
        let response = client.execute(worker, call).await;
        if let Some(kind) = kind {
            self.route.count_if(is_pinned && response.is_ok(), kind);
        }
        response
    }
}

impl LeaseClient for RoutedClient {
    const CLOCK_RESOLUTION: Duration = ClusterClient::CLOCK_RESOLUTION;

    async fn grant(&self, rng: &mut StdRng, suggested: Lease) -> Option<Lease> {
        let (client, is_pinned) = self.current();
        let lease = client.grant(rng, suggested).await?;
        self.route.count_if(is_pinned, Served::LeaseGrant);
        Some(lease)
    }

    async fn renew(&self, rng: &mut StdRng, lease: i64) -> Option<bool> {
        let (client, is_pinned) = self.current();
        let exists = client.renew(rng, lease).await?;
        self.route.count_if(is_pinned && exists, Served::Renewal);
        Some(exists)
    }

    async fn revoke(&self, rng: &mut StdRng, lease: i64) -> Option<bool> {
        self.current().0.revoke(rng, lease).await
    }

    async fn exists(&self, rng: &mut StdRng, lease: i64, with_keys: bool) -> Option<bool> {
        self.current().0.exists(rng, lease, with_keys).await
    }
}

impl LockClient for RoutedClient {
    async fn acquire(&mut self, worker: &mut Worker, lease: Lease, renews: bool) -> Option<Grant> {
        let (mut client, is_pinned) = self.current();
        let grant = client.acquire(worker, lease, renews).await?;
        self.route.count_if(is_pinned, Served::Lock);
        Some(grant)
    }

    async fn write(&mut self, worker: &mut Worker, grant: &Grant) -> Option<Reply> {
        self.current().0.write(worker, grant).await
    }

    async fn release(&mut self, worker: &mut Worker, grant: &Grant) {
        self.current().0.release(worker, grant).await;
    }
}
