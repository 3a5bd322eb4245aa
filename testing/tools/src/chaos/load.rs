//! Starts the workloads of a chaos run, each on its own keys.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use hstore_check::history::{ClientId, History, Lock, LogEntry};
use hstore_client::{Client, Read};
use hstore_core::concurrency;
use hstore_core::key::KeyRange;
use hstore_harness::fleet::NodeConnection;
use hstore_workload::grpc::watcher::{self, FinalWrites};
use hstore_workload::grpc::{ClusterClient, NodeClient};
use hstore_workload::kv::KvWorkload;
use hstore_workload::{SharedRecorder, Worker, auth, lease, lock};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::auth_admin::AuthAdmin;
use super::auth_user::RestrictedUser;
use super::learner_clients::{Route, RoutedClient};
use super::users::{self, Connector};

/// Keys of the key-value workload.
pub(super) const KEYS: [&str; 12] = [
    "a/0", "a/1", "a/2", "a/3", "b/0", "b/1", "b/2", "b/3", "c/0", "c/1", "c/2", "c/3",
];
/// One key for each lease client.
pub(super) const LEASED_KEYS: [&str; 3] = ["l/0", "l/1", "l/2"];
/// One lease ID for each lock client. Fixed IDs give fixed lock keys, whose log can be read back.
const LOCK_LEASES: [i64; 3] = [0x10c_0000, 0x10c_0001, 0x10c_0002];
const WATCHERS: u64 = 4;
const KV: KvWorkload = KvWorkload {
    keys: &KEYS,
    padding_bytes_max: 0,
    pause_ms_max: 10,
};

/// The first client ID of each workload. Key-value clients start at 1.
const FIRST_READER: u64 = 1_000_000;
const FIRST_LEASE_CLIENT: u64 = 2_000_000;
const FIRST_WATCHER: u64 = 3_000_000;
const FIRST_USER: u64 = 5_000_000;
const FIRST_LOCK_CLIENT: u64 = 6_000_000;

const REQUEST_TIMEOUT_MS: u64 = 3_000;
const READER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for all leases to expire in a healed cluster: the longest TTL, an election, and slack.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Upper bound on how late an abandoned write can take effect. Its timeout starts only when a node
/// reads the request, which a paused node does late.
pub(super) const IN_FLIGHT_NANOS_MAX: u64 = Duration::from_mins(2).as_nanos() as u64;

/// Returns every key that any workload writes.
pub(super) fn keys() -> Vec<Bytes> {
    let users = users::workload();
    let mut keys = vec![lock::FENCED_KEY.into()];
    keys.extend(KEYS.into_iter().chain(LEASED_KEYS).map(Bytes::from));
    keys.extend((0..users.key_count).map(|number| users.key(number)));
    keys.extend(LOCK_LEASES.map(|lease| concurrency::key(lock::NAME, lease)));
    keys
}

/// Returns a client that sends to one node, with the connection's token.
pub(super) fn pinned(node: &NodeConnection, id: ClientId, timeout: Duration) -> NodeClient {
    NodeClient {
        id,
        channel: node.channel(),
        metadata: node.request(()).into_parts().0,
        timeout,
    }
}

/// Returns a client that retries until the request timeout.
pub(super) fn connect(connector: &Connector) -> Result<Client> {
    let client = connector.workload_client()?.wait_for_ready();
    Ok(client.with_timeout(Duration::from_millis(REQUEST_TIMEOUT_MS)))
}

/// The inputs of all workloads.
pub(super) struct Load<'a> {
    pub(super) connector: &'a Connector,
    pub(super) route: &'a Route,
    pub(super) recorder: &'a SharedRecorder,
    pub(super) nodes: &'a [NodeConnection],
    pub(super) seed: u64,
}

impl Load<'_> {
    /// Spawns all clients except the watchers. They run until `stop` is set.
    pub(super) fn spawn_clients(
        &self,
        kv_clients: u64,
        stop: &watch::Receiver<bool>,
    ) -> Result<JoinSet<()>> {
        let worker = |id| Worker::new(self.recorder, self.seed_of(id), stop.clone());
        let mut tasks = JoinSet::new();
        for id in 1..=kv_clients {
            let mut client = self.client(id, None)?;
            // Some timeouts are shorter than a failover, which produces unknown outcomes.
            client.cluster.timeout_ms = 200..=4_000;
            if id % 2 == 1 {
                // These keep writing through the voters while a learner is cut off.
                client.route = Route::default();
            }
            tasks.spawn(KV.run(worker(id), client));
        }
        // Clients fail over from unresponsive nodes. A pinned reader detects stale reads from a
        // node that has not noticed that it is partitioned.
        for (id, node) in (FIRST_READER..).zip(self.nodes) {
            tasks.spawn(KV.run_reader(worker(id), pinned(node, ClientId(id), READER_TIMEOUT)));
        }
        for (id, key) in (FIRST_LEASE_CLIENT..).zip(LEASED_KEYS) {
            let client = self.client(id, None)?;
            tasks.spawn(lease::run(worker(id), client.clone(), client, key.into()));
        }
        for (id, lease) in (FIRST_LOCK_CLIENT..).zip(LOCK_LEASES) {
            tasks.spawn(lock::run(worker(id), self.client(id, Some(lease))?));
        }
        if self.connector.auth_enabled() {
            tasks.spawn(users::workload().run(worker(0), AuthAdmin::new(self.connector)?));
            for (id, name) in (FIRST_USER..).zip(auth::USERS) {
                let user = RestrictedUser {
                    id: ClientId(id),
                    name,
                    nodes: self.nodes.to_vec(),
                    connector: self.connector.clone(),
                    worker: worker(id),
                };
                tasks.spawn(user.run());
            }
        }
        Ok(tasks)
    }

    /// Spawns the watchers. They run until they have received the final writes.
    pub(super) fn spawn_watchers(
        &self,
        final_writes: &watch::Receiver<FinalWrites>,
    ) -> Result<JoinSet<Result<()>>> {
        let mut tasks = JoinSet::new();
        for id in FIRST_WATCHER..FIRST_WATCHER + WATCHERS {
            let client = self.connector.workload_client()?;
            client.start_at(id as usize);
            tasks.spawn(watcher::run(
                ClientId(id),
                client,
                [&KEYS[..], &LEASED_KEYS].concat(),
                self.recorder.clone(),
                self.seed_of(id),
                final_writes.clone(),
            ));
        }
        Ok(tasks)
    }

    /// Returns the complete history, including the lock grants and the committed `log`.
    pub(super) fn finish(&self, log: Vec<LogEntry>) -> History {
        self.recorder.log(log);
        let mut history = self.recorder.finish();
        history.max_delay = Some(IN_FLIGHT_NANOS_MAX);
        history.locks.push(Lock {
            line: concurrency::queue_range(lock::NAME),
            protects: Some(lock::FENCED_KEY.into()),
            grants: self.recorder.lock_grants(),
        });
        history
    }

    fn seed_of(&self, id: u64) -> u64 {
        self.seed ^ (id + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn client(&self, id: u64, lease_id: Option<i64>) -> Result<RoutedClient> {
        let client = connect(self.connector)?;
        client.start_at(id as usize);
        let cluster = ClusterClient {
            id: ClientId(id),
            client,
            timeout_ms: REQUEST_TIMEOUT_MS..=REQUEST_TIMEOUT_MS,
            lease_id,
        };
        let route = self.route.clone();
        Ok(RoutedClient { cluster, route })
    }
}

/// Waits until all leases and their keys are gone. Renewals must have stopped.
pub(super) async fn wait_for_expiry(connector: &Connector) -> Result<()> {
    let timeout = Duration::from_millis(REQUEST_TIMEOUT_MS);
    let client = connector.workload_client()?.with_timeout(timeout);
    let remaining = || async {
        let leases = client.leases().await?;
        let mut remaining: Vec<String> = leases.iter().map(|id| format!("lease {id}")).collect();
        for key in LEASED_KEYS {
            let keys = KeyRange::One(key.into());
            if client.count(keys, Read::default()).await?.value > 0 {
                remaining.push(format!("key {key}"));
            }
        }
        Ok(remaining)
    };
    lease::wait_for_expiry(EXPIRY_TIMEOUT, remaining).await
}
