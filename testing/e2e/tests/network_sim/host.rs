//! A simulated server host, whose disk outlives its processes. Each process obtains an identity,
//! starts the node and both listeners, and joins the cluster.
//!
//! Invariants:
//! - Each process gets a new copy of the disk, which its predecessor cannot write to.
//! - A node that stops on its own is recorded as a failure, with the reason.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use hstore_api::{Api, ApiConfig, ApiContext, HostProbe, Lifecycle, StartSettings};
use hstore_core::id::{ClusterId, Incarnation, NodeId};
use hstore_core::limits::Limits;
use hstore_node::{Env, Identity, Node, NodeConfig, Stage, WallClock};
use hstore_proto::hstore::v1::add_member_progress::Step;
use hstore_proto::hstore::v1::cluster_client::ClusterClient;
use hstore_proto::hstore::v1::{AddMemberRequest, AllocateNodeRequest, Member};
use hstore_runtime::peer::PeerTransport;
use hstore_sim::plan::Knobs;
use hstore_sim::world::{DiskLatency, Startup, data_dir};
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::engine::memory::MemorySource;
use hstore_tls::Port;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use crate::net::{LATENCY_MAX, LATENCY_MIN, Net};

pub(crate) const CLIENT_PORT: u16 = 2379;
pub(crate) const PEER_PORT: u16 = 2380;

/// Connection limit of the client port.
pub(crate) const CONNECTIONS_MAX: usize = 64;

const JOIN_RETRY_DELAY: Duration = Duration::from_millis(100);

const JOIN_STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The node names. The first node bootstraps the cluster.
pub(crate) const NODES: [&str; 3] = ["n1", "n2", "n3"];

struct State {
    disk: MemoryDisk,
    engines: Arc<MemorySource>,
    rng: StdRng,
    node: Option<Node>,
    is_member: bool,
    metrics: Option<RuntimeMetrics>,
    failures: Vec<String>,
}

/// A handle to a host. Clones share state.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) name: &'static str,
    net: Net,
    incarnation: Incarnation,
    state: Arc<Mutex<State>>,
}

struct SimClock;

impl WallClock for SimClock {
    fn since_epoch(&self) -> Duration {
        turmoil::since_epoch().unwrap_or_default()
    }
}

/// The simulation never stops a process through an RPC.
struct NoopLifecycle;

impl Lifecycle for NoopLifecycle {
    fn stop(&self, _graceful: bool) {}
    fn kill(&self) {}
    fn restart(&self) {}
}

impl Host {
    /// Creates a host with an empty disk. The first node also gets a bootstrap identity.
    pub(crate) fn new(name: &'static str, net: &Net, seed: u64) -> Host {
        let mut rng = StdRng::seed_from_u64(seed);
        let incarnation = Incarnation(rng.random::<u64>() | 1);
        let disk = MemoryDisk::new();
        let bootstraps = name == NODES[0];
        if bootstraps {
            let cluster = ClusterId(rng.random::<u64>() | 1);
            Identity::bootstrap(cluster, "sim".to_owned(), incarnation)
                .write(&disk, &data_dir())
                .expect("a new disk is writable");
        }
        Host {
            name,
            net: net.clone(),
            incarnation,
            state: Arc::new(Mutex::new(State {
                disk,
                engines: Arc::new(MemorySource::new()),
                rng,
                node: None,
                is_member: bootstraps,
                metrics: None,
                failures: Vec::new(),
            })),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn node(&self) -> Option<Node> {
        self.state().node.clone()
    }

    /// Returns whether the node has become a voter.
    pub(crate) fn is_member(&self) -> bool {
        self.state().is_member
    }

    /// Returns the number of live tasks in the process.
    pub(crate) fn tasks(&self) -> usize {
        let state = self.state();
        state
            .metrics
            .as_ref()
            .map_or(0, RuntimeMetrics::num_alive_tasks)
    }

    /// Returns the failures that were not injected.
    pub(crate) fn failures(&self) -> Vec<String> {
        self.state().failures.clone()
    }

    /// Prepares for a process kill, which preserves unsynced writes.
    pub(crate) fn on_kill(&self) {
        let mut state = self.state();
        state.disk = state.disk.kill();
        state.metrics = None;
        let node = state.node.take();
        drop(state);
        drop(node);
    }

    /// Prepares for a power loss, which may discard unsynced writes.
    pub(crate) fn on_power_loss(&self) {
        let mut state = self.state();
        let seed = state.rng.random();
        state.disk = state.disk.crash(seed);
        state.engines.crash_machine();
        state.metrics = None;
        let node = state.node.take();
        drop(state);
        drop(node);
    }

    /// Runs one process, and records its error if it fails.
    pub(crate) async fn run_process(self) -> turmoil::Result {
        if let Err(failure) = self.run().await {
            let failure = format!("{} at {:?}: {failure}", self.name, turmoil::sim_elapsed());
            self.state().failures.push(failure);
        }
        Ok(())
    }

    async fn run(&self) -> anyhow::Result<()> {
        let (disk, engines, seed) = {
            let mut state = self.state();
            state.metrics = Some(Handle::current().metrics());
            (
                state.disk.clone(),
                state.engines.clone(),
                state.rng.random::<u64>(),
            )
        };
        let identity = Identity::read(&disk, &data_dir())?;
        if identity.is_none_or(|identity| identity.stage == Stage::Unassigned) {
            self.allocate_id(&disk).await?;
        }
        let config = NodeConfig::new(
            data_dir(),
            self.name.to_owned(),
            format!("{}:{PEER_PORT}", self.name),
            format!("{}:{CLIENT_PORT}", self.name),
        );
        let startup = Startup::new(config, |config| Knobs::default().apply(config));
        let env = Env {
            transport: Arc::new(PeerTransport::through(self.net.dialer(self.name))),
            disk: Arc::new(disk),
            executors: DiskLatency::new(seed ^ 1).executors(),
            clock: Arc::new(SimClock),
            engine: engines,
            gate: None,
            seed,
        };
        let node = startup.start(env).await?;
        let peers = self.net.listen(self.name, PEER_PORT).await?;
        let clients = self.net.listen(self.name, CLIENT_PORT).await?;
        let context = ApiContext {
            node: node.clone(),
            limits: Limits::default(),
            lifecycle: Arc::new(NoopLifecycle),
            data_dir: "/data".to_owned(),
            settings: StartSettings::default(),
            allowed_hosts: Vec::new(),
            host_probe: HostProbe::new(
                Arc::new(self.state().disk.clone()),
                DiskLatency::new(seed ^ 2).executors(),
                data_dir(),
                CONNECTIONS_MAX,
            ),
        };
        let closed = CancellationToken::new();
        let config = ApiConfig {
            http_idle_timeout: Some(Duration::from_secs(30)),
            ..ApiConfig::default()
        };
        let api = Api::new(context, config, CONNECTIONS_MAX);
        tokio::spawn(api.serve_peers(peers, closed.clone()));
        tokio::spawn(api.serve_clients(clients, Port::Client, closed));
        tokio::spawn(api.run_background());
        self.state().node = Some(node.clone());
        if !self.is_member() {
            self.become_member(&node).await;
        }
        let reason = node.failed().await;
        anyhow::bail!("the node stopped unexpectedly: {reason}")
    }

    /// Obtains a node ID from the cluster and persists it.
    async fn allocate_id(&self, disk: &MemoryDisk) -> anyhow::Result<()> {
        let identity = Identity::unassigned(self.incarnation);
        let request = AllocateNodeRequest {
            incarnation: self.incarnation.0,
            name: self.name.to_owned(),
            cluster_name: String::new(),
            peer_address: String::new(),
        };
        loop {
            let mut cluster = ClusterClient::new(channel(&self.net, self.name, NODES[0])?);
            let call = cluster.allocate_node(request.clone());
            if let Ok(Ok(response)) = timeout(JOIN_STEP_TIMEOUT, call).await {
                let allocation = response.into_inner();
                let cluster = ClusterId(allocation.cluster_id);
                identity
                    .join(cluster, allocation.cluster_name, NodeId(allocation.node_id))
                    .write(disk, &data_dir())?;
                return Ok(());
            }
            sleep(JOIN_RETRY_DELAY).await;
        }
    }

    /// Adds the node to the cluster and waits until it is a voter.
    async fn become_member(&self, node: &Node) {
        let member = Member {
            node_id: node.status().node.0,
            name: self.name.to_owned(),
            peer_address: format!("{}:{PEER_PORT}", self.name),
            client_address: format!("{}:{CLIENT_PORT}", self.name),
            incarnation: self.incarnation.0,
            started_as: String::new(),
        };
        let request = AddMemberRequest {
            member: Some(member),
            moved: false,
        };
        loop {
            let call = async {
                let channel = channel(&self.net, self.name, NODES[0]).ok()?;
                let mut cluster = ClusterClient::new(channel);
                let mut steps = cluster.add_member(request.clone()).await.ok()?.into_inner();
                while let Ok(Some(progress)) = steps.message().await {
                    if matches!(progress.step, Some(Step::Voter(_))) {
                        return Some(());
                    }
                }
                None
            };
            if let Ok(Some(())) = timeout(JOIN_STEP_TIMEOUT, call).await {
                self.state().is_member = true;
                return;
            }
            sleep(JOIN_RETRY_DELAY).await;
        }
    }
}

/// Returns a lazily connected channel from host `from` to the client port of node `to`.
pub(crate) fn channel(net: &Net, from: &str, to: &str) -> anyhow::Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{to}:{CLIENT_PORT}"))?
        .connect_timeout(Duration::from_secs(1));
    let connector = hstore_client::Connector::new(net.dialer(from));
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Creates a simulation with one host for each node.
pub(crate) fn simulation<'s>(net: &Net, seed: u64) -> (turmoil::Sim<'s>, Vec<Host>) {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000))
        .simulation_duration(Duration::from_mins(10))
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(LATENCY_MIN)
        .max_message_latency(LATENCY_MAX)
        .tcp_capacity(1024)
        .enable_random_order()
        .build();
    let mut hosts = Vec::new();
    for (name, nth) in NODES.into_iter().zip(1..) {
        let host = Host::new(name, net, seed.wrapping_mul(31).wrapping_add(nth));
        hosts.push(host.clone());
        sim.host(name, move || host.clone().run_process());
    }
    (sim, hosts)
}
