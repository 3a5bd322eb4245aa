//! A single-threaded cluster on a virtual clock that advances only when all tasks are idle.
//!
//! Invariants:
//! 1. All randomness derives from the seed and each seed runs in a fresh process, so runs are
//!    exactly reproducible.
//! 2. A host that has lost power sends no responses and writes nothing to its disk.
//! 3. A node ID is never reused by another data directory.

mod clock;
mod disk_latency;
mod host;
mod panics;
mod startup;
mod wait;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::id::{ClusterId, Incarnation, NodeId};
use hstore_core::membership::Member;
use hstore_core::settings::NodeType;
use hstore_node::{
    Env, Gate, Identity, JoinProgress, Node, NodeConfig, NodeError, Role, StartError, StopReason,
};
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::engine::memory::MemorySource;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

pub use self::clock::SimClock;
pub use self::disk_latency::{DiskLatency, JOB_MAX};
use self::host::Host;
pub use self::startup::Startup;
pub use self::wait::{
    TIMEOUT, data_dir, put, read_all, soon, until, wait_stopped, within, write, write_by,
};
use crate::coverage::Count;
use crate::net::Net;
use crate::trace::Trace;

/// Time for the tasks of a terminated process to notice and exit.
const TEARDOWN_DELAY: Duration = Duration::from_millis(5);

/// A hook that adjusts the configuration of each starting node.
pub type Settings = Arc<dyn Fn(&mut NodeConfig) + Send + Sync>;

struct State {
    rng: StdRng,
    started_at: Instant,
    hosts: Vec<Host>,
    config_hook: Settings,
    /// Whether nodes use adaptive failover even with explicit timing.
    has_adaptive_failover: bool,
    replace_voter_after: Option<Duration>,
    /// The election timeout of the node that started last.
    election_timeout: Duration,
    /// The times at which processes exited or failed to start.
    exits: Vec<Instant>,
}

/// The hosts and network of one simulation. Clones share state.
#[derive(Clone)]
pub struct World {
    /// The network between the hosts.
    pub net: Net,
    /// The event trace.
    pub trace: Trace,
    state: Arc<Mutex<State>>,
}

/// Runs `scenario` in a new world and runtime, retaining the trace.
pub fn run<T>(seed: u64, scenario: impl AsyncFnOnce(World) -> T) -> T {
    run_with(seed, true, scenario)
}

/// Like [`run`], but retains the trace lines only if `keep_trace` is set.
pub fn run_with<T>(seed: u64, keep_trace: bool, scenario: impl AsyncFnOnce(World) -> T) -> T {
    panics::start_recording();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // `RUSTFLAGS` replaces this flag, except under `cargo xtask`. Runs are then valid, but differ.
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = builder
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without I/O needs no system resources");
    runtime.block_on(async { scenario(World::new(seed, keep_trace)).await })
}

impl World {
    fn new(seed: u64, keep_trace: bool) -> World {
        World {
            net: Net::new(seed ^ 0x6e65_7400),
            trace: Trace::new(keep_trace),
            state: Arc::new(Mutex::new(State {
                rng: StdRng::seed_from_u64(seed),
                started_at: Instant::now(),
                hosts: Vec::new(),
                config_hook: Arc::new(|_config| {}),
                has_adaptive_failover: false,
                replace_voter_after: None,
                election_timeout: Duration::ZERO,
                exits: Vec::new(),
            })),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the next number from the world's RNG.
    pub fn random(&self) -> u64 {
        self.state().rng.random()
    }

    /// Sets the configuration hook for all nodes started from now on.
    pub fn configure(&self, hook: impl Fn(&mut NodeConfig) + Send + Sync + 'static) {
        self.state().config_hook = Arc::new(hook);
    }

    /// Lets all nodes started from now on replace a dead voter with a learner after `delay`.
    pub fn replace_voters_after(&self, delay: Duration) {
        self.state().replace_voter_after = Some(delay);
    }

    /// Lets all nodes started from now on replace a silent leader early. Without this call, only
    /// nodes with the default timing do, as in the server.
    pub fn enable_adaptive_failover(&self) {
        self.state().has_adaptive_failover = true;
    }

    /// Returns the election timeout of the nodes, which all have the same one in a plan.
    pub(crate) fn election_timeout(&self) -> Duration {
        self.state().election_timeout
    }

    /// Adds a host with an empty disk and returns its index.
    pub fn add_host(&self) -> usize {
        let incarnation = Incarnation(self.random() | 1);
        let seed = self.random();
        let mut state = self.state();
        let number = state.hosts.len();
        let clock = SimClock::new(state.started_at);
        state
            .hosts
            .push(Host::new(number, incarnation, seed, clock));
        number
    }

    /// Makes the host's node a replica from its next start.
    pub fn make_replica(&self, index: usize) {
        self.state().hosts[index].is_replica = true;
    }

    /// From its next start, gives the host a quarter of the memory, and this budget for its index.
    pub fn shrink_memory(&self, index: usize, index_bytes_max: usize) {
        self.state().hosts[index].index_bytes_max = Some(index_bytes_max);
    }

    /// Returns the number of hosts.
    pub fn host_count(&self) -> usize {
        self.state().hosts.len()
    }

    /// Returns a host's peer address.
    pub fn address(&self, index: usize) -> String {
        self.state().hosts[index].address.clone()
    }

    /// Returns the peer addresses of all hosts.
    pub fn addresses(&self) -> Vec<String> {
        let state = self.state();
        let addresses = state.hosts.iter().map(|host| host.address.clone());
        addresses.collect()
    }

    /// Returns the ID of the host's current or most recent node.
    pub fn id(&self, index: usize) -> NodeId {
        self.state().hosts[index].id
    }

    /// Returns the host's node, if it is running.
    pub fn node(&self, index: usize) -> Option<Node> {
        self.state().hosts[index].node.clone()
    }

    /// Returns a host's disk.
    pub fn disk(&self, index: usize) -> MemoryDisk {
        self.state().hosts[index].disk.clone()
    }

    /// Returns the storage engines of the host's current process.
    pub(crate) fn engines(&self, index: usize) -> Arc<MemorySource> {
        self.state().hosts[index].engines.clone()
    }

    /// Returns the disk latency control of the host's current process.
    pub fn disk_latency(&self, index: usize) -> DiskLatency {
        self.state().hosts[index].latency.clone()
    }

    /// Returns a host's wall clock.
    pub fn clock(&self, index: usize) -> SimClock {
        self.state().hosts[index].clock.clone()
    }

    /// Returns the number of times the host's node was started.
    pub fn starts(&self, index: usize) -> u64 {
        self.state().hosts[index].starts
    }

    /// Returns the host's process generation, which increases whenever a process starts or ends.
    pub fn generation(&self, index: usize) -> u64 {
        *self.state().hosts[index].generation.borrow()
    }

    /// Sets the node name for the host's next start.
    pub fn rename(&self, index: usize, name: &str) {
        name.clone_into(&mut self.state().hosts[index].name);
    }

    /// Sets the peer address for the host's next start.
    pub fn move_to(&self, index: usize, address: &str) {
        address.clone_into(&mut self.state().hosts[index].address);
    }

    /// Replaces the host's disk with an empty one. The node keeps its name.
    pub fn wipe(&self, index: usize) {
        let incarnation = Incarnation(self.random() | 1);
        let mut state = self.state();
        let host = &mut state.hosts[index];
        host.next_generation();
        host.disk = MemoryDisk::new();
        host.engines = Arc::new(MemorySource::new());
        host.incarnation = incarnation;
    }

    /// Gives a stopped node another disk, such as an earlier copy of its own, and no working store.
    pub fn swap_disk(&self, index: usize, disk: MemoryDisk) {
        let mut state = self.state();
        state.hosts[index].disk = disk;
        state.hosts[index].engines = Arc::new(MemorySource::new());
    }

    /// Starts the node of a host that has an identity. Panics on failure.
    pub async fn start(&self, index: usize) -> Node {
        self.try_start(index).await.expect("the node should start")
    }

    /// Tries to start a host's node. Fails if the host loses power during startup.
    pub async fn try_start(&self, index: usize) -> Result<Node, StartError> {
        let (startup, env, generation, mut generations) = {
            let mut state = self.state();
            let state = &mut *state;
            let host = &mut state.hosts[index];
            let generation = host.next_generation();
            host.starts += 1;
            let seed: u64 = host.rng.random();
            host.latency = DiskLatency::new(seed ^ 1);
            host.gate = Gate::default();
            let config = NodeConfig::new(
                data_dir(),
                host.name.clone(),
                host.address.clone(),
                format!("{}:2", host.name),
            );
            let mut startup = Startup::new(config, &*state.config_hook);
            startup.has_adaptive_failover |= state.has_adaptive_failover;
            startup.replace_voter_after = state.replace_voter_after;
            startup.options.is_replica = host.is_replica;
            if let Some(bytes) = host.index_bytes_max {
                startup = startup.with_less_memory(bytes);
            }
            state.election_timeout = startup.options.election_min;
            let env = Env {
                transport: self.net.transport(&host.address, generation),
                disk: Arc::new(host.disk.clone()),
                executors: host.latency.executors(),
                clock: Arc::new(host.clock.clone()),
                engine: host.engines.clone(),
                seed,
                gate: Some(host.gate.clone()),
            };
            self.net.power_on(&host.address, generation);
            (startup, env, generation, host.generation.subscribe())
        };
        let power_lost = || StartError::Internal("the host lost power".to_owned());
        let record_exit = |_error: &StartError| self.state().exits.push(Instant::now());
        let node = tokio::select! {
            biased;
            _ended = generations.wait_for(|now| *now != generation) => return Err(power_lost()),
            started = startup.start(env) => started.inspect_err(record_exit)?,
        };
        let mut state = self.state();
        let host = &mut state.hosts[index];
        if *host.generation.borrow() != generation {
            node.abort();
            return Err(power_lost());
        }
        self.net.listen(&host.address, node.clone());
        host.node = Some(node.clone());
        Ok(node)
    }

    /// Writes the identity of a new cluster's first node to a host's disk.
    pub fn prepare_bootstrap(&self, index: usize) {
        let cluster = ClusterId(self.random() | 1);
        let mut state = self.state();
        let host = &mut state.hosts[index];
        host.id = NodeId(1);
        Identity::bootstrap(cluster, "sim".to_owned(), host.incarnation)
            .write(&host.disk, &data_dir())
            .expect("writing to a new disk cannot fail");
    }

    /// Bootstraps a single-node cluster.
    pub async fn bootstrap(&self) -> Node {
        let index = self.add_host();
        self.prepare_bootstrap(index);
        let node = self.start(index).await;
        self.wait_leader().await;
        node
    }

    /// Returns the membership record for a host.
    pub fn member(&self, index: usize) -> Member {
        let state = self.state();
        let host = &state.hosts[index];
        Member {
            name: host.name.clone(),
            started_as: None,
            peer_address: host.address.clone(),
            client_address: format!("{}:2", host.name),
            incarnation: host.incarnation,
        }
    }

    /// Allocates a node ID through `peer` and persists it on the host. Repeated calls return the
    /// same ID.
    pub async fn allocate(
        &self,
        index: usize,
        peer: &Node,
        deadline: Instant,
    ) -> Result<NodeId, NodeError> {
        let (incarnation, address) = {
            let state = self.state();
            let host = &state.hosts[index];
            (host.incarnation, host.address.clone())
        };
        let allocation = peer
            .allocate(&Principal::Node, incarnation, &address, deadline)
            .await?;
        let mut state = self.state();
        let host = &mut state.hosts[index];
        if host.id == allocation.node || host.incarnation != incarnation {
            return Ok(allocation.node);
        }
        Identity::unassigned(incarnation)
            .join(allocation.cluster, allocation.cluster_name, allocation.node)
            .write(&host.disk, &data_dir())
            .map_err(|_error| NodeError::Invalid("cannot write the identity"))?;
        host.id = allocation.node;
        Ok(allocation.node)
    }

    /// Returns whether the host's data directory has been assigned a node ID.
    pub fn has_id(&self, index: usize) -> bool {
        let state = self.state();
        let host = &state.hosts[index];
        let identity = Identity::read(&host.disk, &data_dir());
        let joined = |identity: Identity| {
            (identity.node, identity.incarnation) == (host.id, host.incarnation)
        };
        identity.ok().flatten().is_some_and(joined)
    }

    /// Adopts the ID in the host's data directory, which changes when a node replaces itself.
    pub(crate) fn reload_identity(&self, index: usize) {
        let host = &mut self.state().hosts[index];
        if let Ok(Some(identity)) = Identity::read(&host.disk, &data_dir()) {
            host.id = identity.node;
            host.incarnation = identity.incarnation;
        }
    }

    /// Joins a host through `peer` and waits until it is a voter.
    pub async fn join(&self, index: usize, peer: &Node) -> Node {
        let first = self.allocate(index, peer, soon()).await;
        let again = self.allocate(index, peer, soon()).await;
        assert!(first.is_ok(), "{first:?}");
        assert_eq!(first, again, "ID allocation must be idempotent");
        let node = self.start(index).await;
        let added = self.add_member(index, peer, soon()).await;
        assert_eq!(added, Ok(()));
        node
    }

    /// Adds a host's node to the membership and waits until it is a voter, or a learner that is
    /// configured to stay one.
    pub async fn add_member(
        &self,
        index: usize,
        peer: &Node,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let mut events = peer.add_member(self.id(index), self.member(index), deadline);
        let mut last = None;
        while let Some(event) = events.recv().await {
            self.trace.record(&format!("join {index}: {event:?}"));
            last = Some(event?);
        }
        // The operator may demote a new voter before its join has reported the promotion.
        let is_demoted = peer.settings().node_type(self.id(index)) == Some(NodeType::Learner);
        let stays_learner = is_demoted || self.state().hosts[index].is_replica;
        match last {
            Some(JoinProgress::Voter) => Ok(()),
            Some(JoinProgress::AwaitingPromotion) if stays_learner => Ok(()),
            _ => Err(NodeError::ShuttingDown),
        }
    }

    /// Gives one host the highest leader priority. The cluster must be healthy.
    pub(crate) async fn prefer_leader(&self, index: usize) {
        let node = &self.running()[0];
        let priority = format!("{}=1", self.member(index).name);
        let set = node.set_option(&Principal::Node, "leader-priority", Some(&priority), soon());
        set.await.expect("a healthy cluster accepts an option");
    }

    /// Gives each direction of each link its own latency, and each disk its own speed.
    pub(crate) fn make_unequal(&self) {
        let pick = |choices: [u64; 4]| Duration::from_millis(choices[self.random() as usize % 4]);
        for (host, from) in self.addresses().into_iter().enumerate() {
            for to in self.addresses() {
                self.net.set_latency(from.clone(), to, pick([0, 2, 10, 40]));
            }
            let job_time = pick([0, 0, 2, 10]);
            if !job_time.is_zero() {
                self.disk_latency(host).slow(job_time / 2, job_time);
            }
        }
    }

    /// Turns off the commits of followers for the whole cluster.
    pub async fn disable_follower_commit(&self) {
        let node = &self.running()[0];
        let set = node.set_option(
            &Principal::Node,
            hstore_node::FOLLOWER_COMMIT,
            Some("off"),
            soon(),
        );
        set.await.expect("a healthy cluster accepts an option");
    }

    /// Starts a cluster of `size` voters.
    pub async fn cluster(&self, size: usize) -> Vec<Node> {
        let mut nodes = vec![self.bootstrap().await];
        while nodes.len() < size {
            let index = self.add_host();
            let peer = nodes[nodes.len() - 1].clone();
            nodes.push(self.join(index, &peer).await);
        }
        nodes
    }

    /// Cuts a host's power. Unsynced writes may be lost.
    pub async fn crash(&self, index: usize) {
        self.cut_power(index);
        sleep(TEARDOWN_DELAY).await;
    }

    /// Like [`Self::crash`], but does not wait for the process's tasks to exit.
    pub fn cut_power(&self, index: usize) {
        self.net.cut_power(&self.address(index));
        self.terminate(index, |host| {
            let seed: u64 = host.rng.random();
            host.disk = host.disk.crash(seed);
            host.engines.lose_power(seed ^ 0x656e_6769);
        });
        self.trace.record(&format!("crash {index}"));
    }

    /// Kills a host's process. Unsynced writes survive.
    pub async fn kill(&self, index: usize) {
        self.kill_now(index);
        sleep(TEARDOWN_DELAY).await;
    }

    /// Like [`Self::kill`], but does not wait for the process's tasks to exit.
    pub fn kill_now(&self, index: usize) {
        self.terminate(index, |host| host.disk = host.disk.kill());
        self.trace.record(&format!("kill {index}"));
    }

    /// Detaches a node that has stopped by itself from its host.
    pub fn leave(&self, index: usize) {
        let mut state = self.state();
        let host = &mut state.hosts[index];
        self.net.power_off(&host.address);
        host.node = None;
    }

    fn terminate(&self, index: usize, update_disk: impl FnOnce(&mut Host)) {
        let mut state = self.state();
        state.exits.push(Instant::now());
        let host = &mut state.hosts[index];
        host.next_generation();
        self.net.power_off(&host.address);
        // Replace the disk first, so the old process cannot write to the new one's files.
        host.engines = Arc::new(host.engines.kill());
        update_disk(host);
        if let Some(node) = host.node.take() {
            node.abort();
        }
        host.latency.shut_down();
        host.paused.send_replace(0);
        // The remaining tasks must be polled in order to exit.
        host.gate.open();
    }

    /// Pauses a host's process, including its tasks, timers, frames, disk jobs and requests. Pauses
    /// nest.
    pub fn pause(&self, index: usize) {
        let state = self.state();
        let host = &state.hosts[index];
        host.paused.send_modify(|count| *count += 1);
        host.gate.close();
        host.latency.stall();
        self.net.pause(&host.address);
    }

    /// Undoes one pause, unless the process generation has changed.
    pub fn resume(&self, index: usize, generation: u64) {
        let state = self.state();
        let host = &state.hosts[index];
        if *host.generation.borrow() != generation {
            return;
        }
        host.paused
            .send_modify(|count| *count = count.saturating_sub(1));
        host.latency.resume();
        if *host.paused.borrow() == 0 {
            host.gate.open();
            self.net.resume(&host.address);
        }
    }

    /// Waits while a host is paused. Clients call this before sending a request and before
    /// receiving the response.
    pub async fn wait_unpaused(&self, index: usize) {
        let mut paused = self.state().hosts[index].paused.subscribe();
        // Cannot fail: the host owns the sender and is never removed.
        let _resumed = paused.wait_for(|count| *count == 0).await;
    }

    /// Returns whether the host is down or paused, or a fault may keep it from its peers. A node
    /// whose disk hangs refuses the leader's heartbeats.
    pub(crate) fn may_be_unreachable(&self, index: usize) -> bool {
        let is_stalled = self.disk_latency(index).is_stalled();
        let state = self.state();
        let host = &state.hosts[index];
        host.node.is_none() || *host.paused.borrow() > 0 || is_stalled || self.net.has_faults()
    }

    /// Waits until the process of the given generation has ended.
    pub async fn wait_exit(&self, index: usize, generation: u64) {
        let mut generations = self.state().hosts[index].generation.subscribe();
        // Cannot fail: the host owns the sender and is never removed.
        let _exited = generations.wait_for(|now| *now != generation).await;
    }

    /// Returns the running nodes.
    pub fn running(&self) -> Vec<Node> {
        let state = self.state();
        let nodes = state.hosts.iter().filter_map(|host| host.node.clone());
        nodes.collect()
    }

    /// Returns the indexes of the hosts with a running node.
    pub fn running_hosts(&self) -> Vec<usize> {
        let state = self.state();
        let hosts = state.hosts.iter().enumerate();
        hosts
            .filter(|(_index, host)| host.node.is_some())
            .map(|(index, _host)| index)
            .collect()
    }

    /// Returns the host of a leader that has a quorum, if any.
    pub fn leader(&self) -> Option<usize> {
        let state = self.state();
        state.hosts.iter().position(|host| {
            host.node.as_ref().is_some_and(|node| {
                let leader_state = node.leader_state();
                let leader_state = leader_state.borrow();
                leader_state.role == Role::Leader && leader_state.quorum
            })
        })
    }

    /// Waits for a leader that has a quorum and returns its host.
    pub async fn wait_leader(&self) -> usize {
        until("a leader is elected", || self.leader_by_status()).await
    }

    fn leader_by_status(&self) -> Option<usize> {
        let state = self.state();
        state.hosts.iter().position(|host| {
            host.node.as_ref().is_some_and(|node| {
                let leader_state = node.status().leader_state;
                leader_state.role == Role::Leader && leader_state.quorum
            })
        })
    }

    /// Waits until all running nodes have applied the same entries, and asserts that their state
    /// hashes match.
    pub async fn settle(&self) {
        let nodes = self.running();
        let progress = |node: &Node| {
            let status = node.status();
            let applied = status.applied.map(|id| id.index);
            (applied, status.last, status.store.state_hash)
        };
        let states = until("all nodes have applied the same entries", || {
            let states: Vec<_> = nodes.iter().map(progress).collect();
            let last = states[0].1;
            let same = states
                .iter()
                .all(|state| (state.0, state.1) == (last, last));
            same.then_some(states)
        })
        .await;
        assert!(
            states.iter().all(|state| *state == states[0]),
            "replicas differ: {states:?}"
        );
        self.trace.record(&format!("settled {:?}", states[0]));
    }

    /// Asserts that a linearizable read on every node includes the expected pairs.
    pub async fn check(&self, expected: &BTreeMap<Bytes, Bytes>) {
        for node in self.running() {
            let actual = read_all(&node).await;
            for (key, value) in expected {
                assert_eq!(actual.get(key), Some(value), "{key:?} on {node:?}");
            }
        }
    }

    /// Returns the panics that no process exit explains. Each would have terminated a real server.
    pub fn panics(&self) -> Vec<String> {
        let state = self.state();
        panics::unexplained(state.started_at, &state.exits)
    }

    /// Counts the process exits. One is unchecked if a panic was attributed to its teardown.
    pub(crate) fn exit_count(&self) -> Count {
        let exits = &self.state().exits;
        Count::new(panics::exits_with_panic(exits) as u64, exits.len() as u64)
    }

    /// Returns the reason that a host's node stopped, if it has.
    pub fn stop_reason(&self, index: usize) -> Option<StopReason> {
        use futures::FutureExt;
        let node = self.node(index)?;
        node.failed().now_or_never()
    }
}
