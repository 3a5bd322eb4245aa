//! A running cluster of a benchmarked system, with its startup, recovery and resource measurements.
//!
//! Every wait has a timeout, because a third-party system may hang.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use hstore_client::Tls;
use hstore_harness::fleet::{Flavor, Fleet, FleetConfig, NodeConnection, StartMode};
use hstore_harness::process::Process;
use hstore_harness::wait::{TIMEOUT, eventually};
use hstore_links::{Addresses, LinkFault, between};
use hstore_proto::etcdserverpb::MemberAddRequest;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use tokio::time::{sleep, timeout};

use super::disk_usage::{self, Usage};
use super::etcd::{self, Endpoint, revision};
use super::generator::Servers;
use super::layout::{LINK_DELAY, Layout};
use super::operation::Dataset;
use super::security::{self, PROBE_KEY, Security};
use super::system::System;

/// Index of the written-sectors field in a block device's statistics, and the sector size (Linux,
/// `Documentation/block/stat.rst`).
const WRITTEN_SECTORS: usize = 6;
const SECTOR_BYTES: u64 = 512;

const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Timeout for steps whose duration grows with the amount of data.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_mins(15);

/// The resolution of the startup and recovery times.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A cluster is idle when it uses less than `IDLE_CORES` during `IDLE_INTERVAL`.
const IDLE_CORES: f64 = 0.2;
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Cluster {
    pub(super) system: System,
    /// The client address of each node.
    pub(super) addresses: Vec<String>,
    /// Time from the first process start to the first acknowledged write.
    pub(super) first_write: Duration,
    /// Time from the first process start until all nodes are voters.
    pub(super) all_voters: Duration,
    /// The certificate of the measured clients.
    client_tls: Option<Tls>,
    pub(super) fleet: Fleet,
}

impl Cluster {
    /// Starts an empty cluster with its data under `binaries`, and waits until all nodes are
    /// voters. Every node gets the further `flags`.
    pub(super) async fn start(
        system: System,
        layout: Layout,
        security: Security,
        flags: &[String],
        binaries: &Path,
    ) -> Result<Cluster> {
        let is_hstore = system == System::Hstore;
        let config = FleetConfig {
            flavor: if is_hstore {
                Flavor::Hstore
            } else {
                Flavor::Etcd
            },
            proxied: layout.is_delayed,
            quiet: true,
            parent: Some(binaries.to_owned()),
            ..FleetConfig::new(system.program(binaries), layout.nodes as u32)
        };
        let fleet = Fleet::prepare(&config, security != Security::Plaintext)?;
        (0..layout.nodes).for_each(|index| fleet.node(index).flags = flags.to_vec());
        if layout.is_delayed {
            // Looking up each connection's origin would add to the startup and recovery times.
            (0..layout.nodes).for_each(|index| fleet.node(index).hide_origin());
            // Node 0 stands for an unknown origin. Clients connect directly, so they are not delayed.
            let all: Vec<_> = (0..=layout.nodes as u32).collect();
            fleet
                .proxy
                .links()
                .add_rule(between(&all, &all), LinkFault::Delay(LINK_DELAY));
        }
        let members = fleet.addresses();
        let mut cluster = Cluster {
            system,
            addresses: members.iter().map(|node| node.client.to_string()).collect(),
            first_write: Duration::ZERO,
            all_voters: Duration::ZERO,
            client_tls: fleet.tls().cloned(),
            fleet,
        };
        let fleet = &cluster.fleet;
        let start = Instant::now();
        // The first hstore node accepts writes alone, and the others join one at a time.
        let initial = if is_hstore { 1 } else { layout.nodes };
        (0..initial).try_for_each(|index| fleet.start_node(index))?;
        cluster.wait_for_write(START_TIMEOUT).await?;
        cluster.first_write = start.elapsed();
        cluster.wait_for_voters(initial, START_TIMEOUT).await?;
        for index in initial..layout.nodes {
            fleet.start_node(index)?;
            cluster.wait_for_voters(index + 1, START_TIMEOUT).await?;
        }
        cluster.all_voters = start.elapsed();
        if security == Security::Authenticated {
            let user = security::enable_authentication(&cluster).await;
            cluster.client_tls = Some(user.context("cannot enable authentication")?);
        }
        Ok(cluster)
    }

    /// Returns the target of the load generator.
    pub(super) fn servers(&self) -> Servers {
        Servers {
            token: None,
            addresses: self.addresses.clone(),
            tls: self.client_tls.clone(),
        }
    }

    /// Returns the endpoint for the maintenance calls that only root may make.
    pub(super) fn as_root(&self, index: usize) -> Endpoint {
        Endpoint {
            address: self.addresses[index].clone(),
            tls: self.fleet.tls().cloned(),
        }
    }

    /// Writes every key, waits until the nodes are idle, and returns the load generator's target.
    pub(super) async fn load(&self, dataset: Dataset) -> Result<Servers> {
        let servers = self.servers();
        let loading = timeout(LONG_TIMEOUT, servers.load(dataset));
        loading.await.context("timed out loading the keys")??;
        self.wait_until_idle().await?;
        Ok(servers)
    }

    /// Like `load`, but ages the keys.
    pub(super) async fn load_aged(&self, dataset: Dataset) -> Result<Servers> {
        let servers = self.servers();
        let put = |number| dataset.put(number);
        let loading = servers.put_aged(dataset.keys, dataset.value_bytes, put);
        let loading = timeout(LONG_TIMEOUT, loading);
        loading.await.context("timed out loading the keys")??;
        self.wait_until_idle().await?;
        Ok(servers)
    }

    /// Returns the total CPU time of all nodes.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        Ok(self.sample(Process::cpu_seconds)?.sum())
    }

    /// Waits for background work to end, so that it does not affect the next measurement. Gives up
    /// after `IDLE_TIMEOUT`, because such work is then part of the system's cost.
    pub(super) async fn wait_until_idle(&self) -> Result<()> {
        let start = Instant::now();
        while start.elapsed() < IDLE_TIMEOUT {
            let before = self.cpu_seconds()?;
            sleep(IDLE_INTERVAL).await;
            if self.cpu_seconds()? - before < IDLE_CORES * IDLE_INTERVAL.as_secs_f64() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the bytes that any process has written to the device holding the data directories,
    /// or `None` if it has no statistics. Per-process counters are unusable: rewriting a page
    /// counts its whole folio, which inflated one measurement 53-fold.
    pub(super) fn written_bytes(&self) -> Result<Option<u64>> {
        rustix::fs::syncfs(File::open(self.fleet.node(0).disk.path())?)?;
        self.written_bytes_without_sync()
    }

    /// Like `written_bytes`, but omits dirty pages, and so does not disturb a running load.
    pub(super) fn written_bytes_without_sync(&self) -> Result<Option<u64>> {
        let device = self.fleet.node(0).disk.path().metadata()?.dev();
        let major = rustix::fs::major(device);
        let minor = rustix::fs::minor(device);
        let Ok(text) = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")) else {
            return Ok(None);
        };
        let sectors = text.split_ascii_whitespace().nth(WRITTEN_SECTORS);
        let sectors: u64 = sectors
            .context("malformed block device statistics")?
            .parse()?;
        Ok(Some(sectors * SECTOR_BYTES))
    }

    /// Returns the disk space that a node's data occupies.
    pub(super) fn disk_usage(&self, index: usize) -> Result<Usage> {
        let node = self.fleet.node(index);
        let process = node.process().context("a node is not running")?;
        disk_usage::measure(&node.data(), process.id())
    }

    /// Lists the files in a node's snapshot directory, including incomplete ones.
    pub(super) fn snapshot_files(&self, index: usize) -> Result<BTreeSet<PathBuf>> {
        let dir = match self.system {
            System::Hstore => "snapshots",
            _ => "member/snap",
        };
        disk_usage::list(&self.fleet.node(index).data().join(dir))
    }

    /// Kills and restarts all nodes. Returns the time from restart to the first acknowledged write.
    pub(super) async fn restart(&mut self) -> Result<Duration> {
        let nodes = self.addresses.len();
        (0..nodes).for_each(|index| self.fleet.node(index).kill());
        let start = Instant::now();
        (0..nodes).try_for_each(|index| self.fleet.node(index).start(&StartMode::Start))?;
        self.wait_for_write(LONG_TIMEOUT).await?;
        let time = start.elapsed();
        self.wait_for_voters(nodes, LONG_TIMEOUT).await?;
        Ok(time)
    }

    /// Kills the only node, lets `rebuild` replace or change its data directory, and starts it again.
    /// Returns the duration of `rebuild`, and the time from its start to the first acknowledged
    /// write. Unless `keeps_data` is set, the directory is deleted first.
    pub(super) async fn rebuild(
        &mut self,
        keeps_data: bool,
        rebuild: impl FnOnce(&Path, Addresses) -> Result<()>,
    ) -> Result<(Duration, Duration)> {
        let (data, addresses) = {
            let mut node = self.fleet.node(0);
            node.kill();
            if !keeps_data {
                node.wipe()?;
            }
            // Earlier steps must not leave writeback to this one.
            rustix::fs::syncfs(File::open(node.disk.path())?)?;
            (node.data(), node.addresses)
        };
        let start = Instant::now();
        rebuild(&data, addresses)?;
        let offline = start.elapsed();
        self.fleet.node(0).start(&StartMode::Start)?;
        self.wait_for_write(LONG_TIMEOUT).await?;
        Ok((offline, start.elapsed()))
    }

    /// Adds an hstore node and returns the time it takes to become a voter.
    pub(super) async fn join(&mut self) -> Result<Duration> {
        let index = self.add_node()?;
        let start = Instant::now();
        self.fleet.start_node(index)?;
        self.wait_for_voters(index + 1, LONG_TIMEOUT).await?;
        Ok(start.elapsed())
    }

    /// Adds an hstore replica with further flags, and waits until it has caught up.
    pub(super) async fn join_replica(&mut self, flags: &[String]) -> Result<()> {
        let index = self.add_node()?;
        if self.fleet.tls().is_some() {
            // With authentication, a certificate from the clients' CA admits only an announced peer.
            let request = MemberAddRequest {
                peer_ur_ls: vec![self.url(self.fleet.addresses()[index].peer_told)],
                is_learner: true,
            };
            let mut client = ClusterClient::new(self.as_root(0).connect().await?);
            timeout(TIMEOUT, client.member_add(request)).await??;
        }
        self.fleet.node(index).flags = [flags, &["--replica".to_owned()]].concat();
        self.fleet.start_node(index)?;
        self.wait_for_replica(index).await
    }

    /// Waits until a node is a learner and serves a linearizable read.
    pub(super) async fn wait_for_replica(&self, index: usize) -> Result<()> {
        let check = async || {
            let status = self.fleet.connections[index].etcd_status().await;
            let read = timeout(TIMEOUT, revision(self.servers().node(index)));
            status.is_some_and(|status| status.is_learner) && matches!(read.await, Ok(Ok(_)))
        };
        let interval = 10 * POLL_INTERVAL;
        self.fleet
            .wait_until("the replica serves", START_TIMEOUT, interval, check)
            .await
    }

    fn add_node(&mut self) -> Result<usize> {
        let index = self.fleet.add_node()?;
        self.addresses
            .push(self.fleet.addresses()[index].client.to_string());
        Ok(index)
    }

    /// Waits for a leader, and returns its index.
    pub(super) async fn leader(&self) -> Result<usize> {
        let find = || async { self.fleet.leader().await.context("there is no leader") };
        eventually(TIMEOUT, find).await
    }

    /// Returns the resident memory of the largest node.
    pub(super) fn resident_bytes(&self) -> Result<u64> {
        Ok(self.sample(Process::resident_bytes)?.max().unwrap_or(0))
    }

    /// Returns the peak resident memory of any node.
    pub(super) fn peak_bytes(&self) -> Result<u64> {
        Ok(self.sample(Process::peak_bytes)?.max().unwrap_or(0))
    }

    /// Returns `metric` of every node.
    pub(super) fn sample<T>(
        &self,
        metric: fn(&Process) -> Result<T>,
    ) -> Result<impl Iterator<Item = T>> {
        let nodes = (0..self.addresses.len()).map(|index| self.fleet.node(index));
        let values = nodes.map(|node| metric(node.process().context("a node is not running")?));
        Ok(values.collect::<Result<Vec<_>>>()?.into_iter())
    }

    /// Kills the leader and returns the time until another node acknowledges a new write.
    pub(super) async fn kill_leader(self) -> Result<Duration> {
        let leader = self.fleet.healthy_leader(START_TIMEOUT).await?;
        let mut others = self.addresses.clone();
        let address = others.remove(leader);
        // Warm up the connections of a surviving node.
        for _ in 0..50 {
            if !self.try_put(&others[0], Duration::from_secs(5)).await {
                bail!("a write failed before the leader at {address} was killed");
            }
        }
        let start = Instant::now();
        self.fleet.node(leader).kill();
        while start.elapsed() < START_TIMEOUT {
            for other in &others {
                if self.try_put(other, Duration::from_millis(500)).await {
                    return Ok(start.elapsed());
                }
            }
        }
        bail!("no write was acknowledged after the leader was killed")
    }

    async fn wait_for_write(&self, limit: Duration) -> Result<()> {
        let check = async || {
            self.try_put(&self.addresses[0], Duration::from_secs(1))
                .await
        };
        self.fleet
            .wait_until("a write succeeds", limit, POLL_INTERVAL, check)
            .await
    }

    async fn wait_for_voters(&self, voters: usize, limit: Duration) -> Result<()> {
        // Poll only the newest node until it is a voter, to keep load off the measured nodes.
        let check = async || {
            let status = self.fleet.connections[voters - 1].etcd_status().await;
            status.is_some_and(|status| status.leader != 0 && !status.is_learner)
                && self.fleet.are_healthy(voters).await
        };
        self.fleet
            .wait_until("all nodes are voters", limit, POLL_INTERVAL, check)
            .await
    }

    /// Returns whether a write on a new connection is acknowledged in time.
    async fn try_put(&self, address: &str, deadline: Duration) -> bool {
        let address = address.parse().expect("the fleet has socket addresses");
        let connection = NodeConnection::with_tls(address, self.client_tls.as_ref());
        let mut kv = KvClient::new(connection.channel());
        let attempt = timeout(deadline, kv.put(etcd::put(PROBE_KEY, "1")));
        matches!(attempt.await, Ok(Ok(_)))
    }
}
