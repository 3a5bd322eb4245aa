//! An in-memory, single-node cluster that serves its client port on loopback.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_api::{Api, ApiConfig, ApiContext, HostProbe, Lifecycle, StartSettings, Takeover};
use hstore_core::auth::Principal;
use hstore_core::id::{ClusterId, Incarnation};
use hstore_core::limits::Limits;
use hstore_core::version::ClusterVersion;
use hstore_node::{
    Duplex, Env, Executors, Hello, Identity, InlineExecutors, Node, NodeConfig, PeerAddress,
    Transport, TransportError,
};
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::lease_client::LeaseClient;
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use hstore_proto::etcdserverpb::{CompactionRequest, DeleteRangeResponse};
use hstore_proto::hstore::v1;
use hstore_runtime::SystemClock;
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::engine::memory::MemorySource;
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use super::{TEST_TIMEOUT, delete_request, ok, put_request};

const CONNECTIONS_MAX: usize = 64;

/// Large enough that no limit is scaled down.
const MEMORY_BYTES: u64 = 2 << 30;

pub(crate) const CLUSTER: ClusterId = ClusterId(0xc1);

pub(crate) const LIMITS: Limits = Limits {
    request_bytes_max: 4096,
    key_bytes_max: 64,
    txn_operations_max: 8,
    txn_depth_max: 2,
};

/// A transport on which every peer is unreachable.
struct NoPeers;

impl Transport for NoPeers {
    fn connect(
        &self,
        to: PeerAddress,
        _hello: Hello,
    ) -> BoxFuture<'static, Result<Duplex, TransportError>> {
        let reason = format!("no peer at {}", to.address);
        async move { Err(TransportError::Unreachable { reason }) }.boxed()
    }
}

/// Records the requested lifecycle actions.
#[derive(Default)]
pub(crate) struct MockLifecycle {
    actions: Mutex<Vec<&'static str>>,
    pub(crate) takeover: Mutex<Option<Takeover>>,
}

impl MockLifecycle {
    fn record(&self, action: &'static str) {
        self.actions.lock().unwrap().push(action);
    }
}

impl Lifecycle for MockLifecycle {
    fn stop(&self, graceful: bool) {
        self.record(if graceful { "stop" } else { "stop now" });
    }

    fn kill(&self) {
        self.record("kill");
    }

    fn restart(&self) {
        self.record("restart");
    }

    fn takeover(&self) -> Option<Takeover> {
        self.takeover.lock().unwrap().clone()
    }
}

pub(crate) struct World {
    pub(crate) node: Node,
    /// The address of the client port.
    pub(crate) address: SocketAddr,
    pub(crate) channel: Channel,
    pub(crate) lifecycle: Arc<MockLifecycle>,
}

/// Starts a single-node cluster and serves its client port.
pub(crate) async fn world() -> World {
    world_with(|_config| {}).await
}

/// Like `world`, with a custom node configuration.
pub(crate) async fn world_with(configure: impl FnOnce(&mut NodeConfig)) -> World {
    world_on(Arc::new(InlineExecutors), configure).await
}

/// Like `world_with`, with custom executors.
pub(crate) async fn world_on(
    executors: Arc<dyn Executors>,
    configure: impl FnOnce(&mut NodeConfig),
) -> World {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let configure = |config: &mut NodeConfig| {
        config.client_address = address.to_string();
        configure(config);
    };
    let (context, lifecycle) = api_context_on(executors, configure).await;
    let node = context.node.clone();
    let closed = CancellationToken::new();
    let api = Api::new(context, ApiConfig::default(), CONNECTIONS_MAX);
    tokio::spawn(api.serve_clients(listener, hstore_tls::Port::Client, closed));
    tokio::spawn(api.run_background());
    let channel = Endpoint::from_shared(format!("http://{address}"))
        .unwrap()
        .connect()
        .await
        .unwrap();
    World {
        node,
        address,
        channel,
        lifecycle,
    }
}

/// Starts a node without a listener and waits until it is the leader.
pub(crate) async fn api_context_with(
    configure: impl FnOnce(&mut NodeConfig),
) -> (ApiContext, Arc<MockLifecycle>) {
    api_context_on(Arc::new(InlineExecutors), configure).await
}

async fn api_context_on(
    executors: Arc<dyn Executors>,
    configure: impl FnOnce(&mut NodeConfig),
) -> (ApiContext, Arc<MockLifecycle>) {
    let data_dir = Path::new("/data");
    let disk = Arc::new(MemoryDisk::new());
    Identity::bootstrap(CLUSTER, "test".to_owned(), Incarnation(7))
        .write(&*disk, data_dir)
        .unwrap();
    let mut config = NodeConfig::new(
        PathBuf::from(data_dir),
        "one".to_owned(),
        "127.0.0.1:12380".to_owned(),
        "127.0.0.1:12379".to_owned(),
    );
    configure(&mut config);
    let probed_disk = Arc::clone(&disk);
    let env = Env {
        transport: Arc::new(NoPeers),
        disk,
        executors,
        clock: Arc::new(SystemClock),
        engine: Arc::new(MemorySource::new()),
        seed: 1,
        gate: None,
    };
    let node = Node::start(config, env, None).await.unwrap();
    let mut state = node.leader_state();
    let elected = state.wait_for(|state| state.leader.is_some());
    drop(timeout(TEST_TIMEOUT, elected).await.unwrap().unwrap());

    let lifecycle = Arc::new(MockLifecycle::default());
    let context = ApiContext {
        node,
        limits: LIMITS,
        lifecycle: Arc::clone(&lifecycle) as Arc<dyn Lifecycle>,
        data_dir: "/data".to_owned(),
        settings: StartSettings::new(
            vec![("listen", "The client address")],
            Vec::new(),
            Some(MEMORY_BYTES),
        ),
        allowed_hosts: Vec::new(),
        host_probe: HostProbe::new(
            probed_disk,
            Arc::new(InlineExecutors),
            data_dir.to_owned(),
            CONNECTIONS_MAX,
        ),
    };
    (context, lifecycle)
}

impl World {
    pub(crate) fn lifecycle_actions(&self) -> Vec<&'static str> {
        self.lifecycle.actions.lock().unwrap().clone()
    }

    pub(crate) fn leases(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    pub(crate) fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    pub(crate) async fn set_option(&self, name: &str, value: &str) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        self.node
            .await_cluster_version(ClusterVersion::SUPPORTED, deadline)
            .await
            .unwrap();
        self.node
            .set_option(&Principal::Node, name, Some(value), deadline)
            .await
            .unwrap();
        super::eventually(|| self.node.options().get(name) == Some(value)).await;
    }

    /// Writes a key that is expected to be accepted.
    pub(crate) async fn put(&self, key: &str, value: &str) {
        ok(self.kv().put(put_request(key, value)).await);
    }

    pub(crate) async fn delete(&self, key: &str, end: &str) -> DeleteRangeResponse {
        ok(self.kv().delete_range(delete_request(key, end)).await)
    }

    pub(crate) async fn compact(&self, revision: i64) {
        let physical = false;
        let request = CompactionRequest { revision, physical };
        ok(self.kv().compact(request).await);
    }

    pub(crate) async fn stop(&self) {
        self.node.stop(Instant::now() + TEST_TIMEOUT).await;
    }

    pub(crate) fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }

    pub(crate) fn cluster(&self) -> v1::cluster_client::ClusterClient<Channel> {
        v1::cluster_client::ClusterClient::new(self.channel.clone())
    }
}
