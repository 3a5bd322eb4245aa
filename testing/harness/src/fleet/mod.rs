//! A fleet of local server processes, each with its own addresses, disk and proxy ports.
//!
//! The fleet starts, signals and kills processes for tasks such as `chaos`. It inspects nodes only
//! for readiness and leadership.
//!
//! Invariants:
//! - Dropping a fleet removes its processes, mounts and directories, in that order.
//! - Nodes discover each other but no other nodes on the host.
//! - All ports are allocated dynamically.

mod certificates;
mod connection;
mod node;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use hstore_client::Tls;
use hstore_links::{Addresses, Proxy};
use hstore_proto::hstore::v1::NodeStatusResponse;
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard};

pub use crate::wait::{POLL_INTERVAL, eventually};
pub use certificates::USER;
pub use connection::NodeConnection;
pub use node::{Node, StartMode};

/// How long each node may take to become a voter.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Selects a server's command line and status RPC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flavor {
    #[default]
    Hstore,
    /// etcd, or a server that accepts its flags.
    Etcd,
}

#[derive(Clone, Debug, Default)]
pub struct FleetConfig {
    pub flavor: Flavor,
    /// Whether nodes log only errors, so that logging does not affect measurements.
    pub quiet: bool,
    /// Where to create the fleet's directory, instead of the system's temporary directory.
    pub parent: Option<PathBuf>,
    /// Path of the server binary.
    pub server: PathBuf,
    pub nodes: u32,
    /// Whether peer traffic goes through the proxy.
    pub proxied: bool,
    /// Whether each node gets its own file system image, which allows simulating power loss.
    pub images: bool,
    /// The clock-shifting library to preload into each node.
    pub preload: Option<PathBuf>,
    /// The user name and password that nodes join with.
    pub credentials: Option<(String, String)>,
}

impl FleetConfig {
    /// Describes hstore nodes without any means of fault injection.
    pub fn new(server: PathBuf, nodes: u32) -> FleetConfig {
        FleetConfig {
            server,
            nodes,
            ..FleetConfig::default()
        }
    }
}

/// The mutex gives one fault injection at a time exclusive control of the node.
pub type SharedNode = Arc<Mutex<Node>>;

pub struct Fleet {
    /// The nodes, ordered by number. Node 1 is at index 0.
    pub nodes: Vec<SharedNode>,
    /// A connection to each node, usable without locking the node.
    pub connections: Vec<NodeConnection>,
    /// The advertised client address of each node.
    pub endpoints: Vec<SocketAddr>,
    /// Injects network faults between the nodes.
    pub proxy: Proxy,
    tls: Option<Tls>,
    config: FleetConfig,
    dir: TempDir,
}

impl Fleet {
    /// Starts the nodes and waits until all are voters.
    pub async fn start(config: &FleetConfig) -> Result<Fleet> {
        let fleet = Fleet::prepare(config, false)?;
        for index in 0..fleet.nodes.len() {
            fleet.start_node(index)?;
            // hstore nodes join one at a time, whereas etcd nodes wait for each other.
            if config.flavor == Flavor::Hstore || index + 1 == fleet.nodes.len() {
                fleet.wait_until_healthy(index + 1).await?;
            }
            fleet.node(index).joined = true;
        }
        Ok(fleet)
    }

    /// Allocates addresses and disks, but starts no process. If `uses_tls`, the client and peer ports
    /// require mutual TLS.
    pub fn prepare(config: &FleetConfig, uses_tls: bool) -> Result<Fleet> {
        if config.preload.is_some() && crate::shell::is_static(&config.server).unwrap_or(false) {
            bail!(
                "cannot shift the clock of {}, which is linked statically; use a dynamically \
                 linked server, or leave out the clock faults",
                config.server.display()
            );
        }
        let parent = config.parent.clone().unwrap_or_else(std::env::temp_dir);
        let dir = TempDir::with_prefix_in("hstore-fleet-", parent)?;
        let tls = uses_tls.then(|| certificates::generate(dir.path()));
        let mut fleet = Fleet {
            nodes: Vec::new(),
            connections: Vec::new(),
            endpoints: Vec::new(),
            proxy: Proxy::new(),
            tls: tls.transpose()?,
            config: config.clone(),
            dir,
        };
        for _ in 0..config.nodes {
            fleet.add_node()?;
        }
        Ok(fleet)
    }

    /// Returns the configuration that clients of a TLS fleet need.
    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// Returns the paths of a TLS fleet's CA, and of the certificate and the key of [`USER`].
    pub fn user_files(&self) -> Option<[PathBuf; 3]> {
        self.tls()
            .map(|_| certificates::user_files(self.dir.path()))
    }

    /// Prepares one more node and returns its index.
    pub fn add_node(&mut self) -> Result<usize> {
        let number = self.nodes.len() as u32 + 1;
        let addresses = Addresses::take(number, self.config.proxied)?;
        self.proxy.add_node(number, &addresses)?;
        let mut node = Node::new(number, addresses, &self.config, self.dir.path())?;
        node.show_origin(&self.proxy);
        node.uses_tls = self.tls.is_some();
        self.nodes.push(Arc::new(Mutex::new(node)));
        self.connections
            .push(NodeConnection::with_tls(addresses.client, self.tls()));
        self.endpoints.push(addresses.client_told);
        Ok(self.nodes.len() - 1)
    }

    /// Starts a node for the first time, without waiting for it.
    pub fn start_node(&self, index: usize) -> Result<()> {
        let members = self.addresses();
        let mode = match index {
            0 => StartMode::Start,
            _ if self.tls.is_some() => StartMode::Join(members[0].peer),
            _ => StartMode::Join(members[0].client),
        };
        let mut node = self.node(index);
        node.members = members;
        node.start(&mode)
    }

    /// Locks a node that no other task holds. Concurrent tasks lock `nodes` instead.
    pub fn node(&self, index: usize) -> MutexGuard<'_, Node> {
        self.nodes[index]
            .try_lock()
            .expect("no other task holds the node")
    }

    /// Returns the addresses of all nodes, none of which may be locked.
    pub fn addresses(&self) -> Vec<Addresses> {
        (0..self.nodes.len())
            .map(|index| self.node(index).addresses)
            .collect()
    }

    /// Polls `check` every `interval` until it is true. Fails after `limit` or if a node exits.
    pub async fn wait_until(
        &self,
        condition: &str,
        limit: Duration,
        interval: Duration,
        check: impl AsyncFn() -> bool,
    ) -> Result<()> {
        let start = Instant::now();
        while !check().await {
            self.fail_if_exited().await?;
            if start.elapsed() > limit {
                bail!(
                    "timed out waiting until {condition}\n{}",
                    self.log_tails().await
                );
            }
            tokio::time::sleep(interval).await;
        }
        Ok(())
    }

    /// Waits until the first `count` nodes are voters and agree on the leader.
    pub async fn wait_until_healthy(&self, count: usize) -> Result<()> {
        let condition = format!("{count} voters agree on the leader");
        let check = async || self.are_healthy(count).await;
        self.wait_until(&condition, START_TIMEOUT, POLL_INTERVAL, check)
            .await
    }

    /// Prepares a node that the caller starts and owns. It bypasses the proxy.
    pub fn extra_node(&self, number: u32, config: &FleetConfig) -> Result<Node> {
        let addresses = Addresses::take(number, false)?;
        Node::new(number, addresses, config, self.dir.path())
    }

    /// Returns whether all nodes are voters and agree on the leader.
    pub async fn is_healthy(&self) -> bool {
        self.are_healthy(self.nodes.len()).await
    }

    /// Like `is_healthy`, for the first `count` nodes.
    pub async fn are_healthy(&self, count: usize) -> bool {
        let views = self.views(count).await.into_iter();
        let leaders: Option<Vec<u64>> = views
            .map(|view| Some(view.filter(|view| view.is_voter)?.leader))
            .collect();
        leaders.is_some_and(|leaders| leaders.iter().all(|id| *id != 0 && *id == leaders[0]))
    }

    async fn views(&self, count: usize) -> Vec<Option<connection::Leadership>> {
        let nodes = self.connections[..count].iter();
        futures::future::join_all(nodes.map(|node| node.leadership(self.config.flavor))).await
    }

    /// Requests the status of all nodes concurrently.
    pub async fn statuses(&self) -> Vec<Option<NodeStatusResponse>> {
        futures::future::join_all(self.connections.iter().map(NodeConnection::status)).await
    }

    /// Returns the index of the leader with the highest term.
    pub async fn leader(&self) -> Option<usize> {
        let views = self.views(self.nodes.len()).await.into_iter().enumerate();
        let leaders = views
            .filter_map(|(index, view)| Some((view.filter(|view| view.is_leader)?.term, index)));
        leaders.max().map(|(_, index)| index)
    }

    /// Waits until all nodes follow one leader, and returns its index.
    pub async fn healthy_leader(&self, limit: Duration) -> Result<usize> {
        eventually(limit, || async {
            let agreed = self.is_healthy().await;
            let leader = self.leader().await.filter(|_| agreed);
            leader.context("the nodes do not agree on a leader")
        })
        .await
    }

    async fn fail_if_exited(&self) -> Result<()> {
        for slot in &self.nodes {
            let mut node = slot.lock().await;
            if node.has_exited() {
                bail!("{} exited\n{}", node.name(), node.log_tail());
            }
        }
        Ok(())
    }

    /// Returns the last lines of every node's log.
    pub async fn log_tails(&self) -> String {
        let mut tails = Vec::new();
        for slot in &self.nodes {
            let node = slot.lock().await;
            tails.push(format!("--- {}\n{}", node.name(), node.log_tail()));
        }
        tails.join("\n")
    }

    /// Copies the node logs to `dir`.
    pub async fn save_logs(&self, dir: &Path) -> Result<()> {
        for slot in &self.nodes {
            let node = slot.lock().await;
            let name = format!("{}.log", node.name());
            std::fs::copy(node.log(), dir.join(&name))
                .with_context(|| format!("cannot copy {name} to {}", dir.display()))?;
        }
        Ok(())
    }
}
