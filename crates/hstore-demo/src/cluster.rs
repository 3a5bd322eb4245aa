//! The demo cluster: its node processes, its network and fault injection into both.
//!
//! Invariants:
//! - `shutdown` leaves no process or directory behind. If the demo is killed first, the reaper
//!   cleans up.
//! - The nodes discover each other, but no other node on this host.
//! - Only one action operates on a node at a time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use hstore_client::AdminClient;
use hstore_core::error::ErrorCode;
use hstore_core::error::IoContext as _;
use hstore_links::{Addresses, NodeNumber, Proxy, between};
use hstore_term::output::role_name;
use hstore_term::{CommandError, command_error};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use super::control_socket::ControlSender;
use super::network::{LinkMode, Network};
use super::process::{LaunchConfig, NodeProcess, ProcessState};
use super::reaper;
use super::slow_disk::DiskMode;
use super::view::{ClusterView, NodeView, RaftStatus};

/// Time for the first node to become leader, and extra time for each joining node to become a
/// voter.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_mins(1);
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of concurrent joins. Membership changes are serialized, but node startup overlaps.
const JOIN_BATCH: usize = 3;
/// Maximum restarts per batch of nodes that failed to join.
const JOIN_RETRIES_MAX: u32 = 5;
/// Timeout for connecting and for status requests, before scaling by `timeout_scale`.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Status polling interval, before scaling by `timeout_scale`.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Slightly longer than the node's own graceful shutdown timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(13);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);
const REAPER_TIMEOUT: Duration = Duration::from_secs(25);

/// A local cluster whose nodes are numbered from 1.
pub(super) struct DemoCluster {
    processes: Vec<Mutex<NodeProcess>>,
    clients: Vec<AdminClient>,
    addresses: Vec<Addresses>,
    network: Network,
    view: watch::Sender<ClusterView>,
    round: AtomicU64,
    reaper: Mutex<Reaper>,
    // Declared after the processes, so that its ports outlive them.
    _proxy: Proxy,
    directory: std::sync::Mutex<Option<TempDir>>,
}

struct Reaper {
    control: Option<ControlSender>,
    child: Child,
}

impl DemoCluster {
    /// Allocates the directory and ports and starts the reaper, but not the nodes.
    pub(super) fn build(nodes: u8) -> Result<DemoCluster, CommandError> {
        let io_error = |error: std::io::Error| {
            CommandError::from_io("cannot create the demo directory", &error)
        };
        let directory = tempfile::Builder::new()
            .prefix(reaper::DIR_PREFIX)
            .tempdir();
        let directory = directory.map_err(io_error)?;
        std::fs::write(directory.path().join(reaper::MARKER_FILE), "").map_err(io_error)?;
        let config = LaunchConfig {
            directory: directory.path().to_owned(),
            flags: settings(nodes),
        };
        let mut proxy = Proxy::with_filter(crate::owner::is_owners);
        proxy.origins().expect_greetings();
        let mut processes = Vec::new();
        let mut clients = Vec::new();
        let mut all = Vec::new();
        for number in 1..=nodes {
            let node = NodeNumber::from(number);
            let bind_error =
                |error: std::io::Error| CommandError::new(ErrorCode::PortInUse, error.to_string());
            let addresses = Addresses::take_on_localhost().map_err(bind_error)?;
            proxy.add_node(node, &addresses).map_err(bind_error)?;
            processes.push(Mutex::new(NodeProcess::new(
                number,
                addresses,
                config.clone(),
            )));
            let time_limit = STATUS_TIMEOUT * timeout_scale(nodes);
            clients.push(AdminClient::lazy(
                addresses.client,
                &addresses.client.to_string(),
                None,
                time_limit,
            )?);
            all.push(addresses);
        }
        Ok(DemoCluster {
            processes,
            clients,
            addresses: all,
            network: Network::new(Arc::clone(proxy.links())),
            view: watch::Sender::new(ClusterView::default()),
            round: AtomicU64::new(1),
            reaper: Mutex::new(Reaper::start(&directory)?),
            _proxy: proxy,
            directory: std::sync::Mutex::new(Some(directory)),
        })
    }

    /// Bootstraps the first node, joins the others in batches and waits until all are voters.
    pub(super) async fn start_all(&self, report: impl Fn(&str)) -> Result<(), CommandError> {
        self.start(1).await?;
        self.wait_for_voters(1, BOOTSTRAP_TIMEOUT, &report).await?;
        let rest: Vec<u8> = (2..=self.size()).collect();
        for batch in rest.chunks(JOIN_BATCH) {
            for number in batch {
                self.start(*number).await?;
            }
            let last = batch.last().copied().unwrap_or(1);
            let time_limit = JOIN_TIMEOUT * batch.len() as u32 + BOOTSTRAP_TIMEOUT;
            self.wait_for_voters(usize::from(last), time_limit, &report)
                .await?;
        }
        Ok(())
    }

    async fn wait_for_voters(
        &self,
        voters: usize,
        time_limit: Duration,
        report: impl Fn(&str),
    ) -> Result<(), CommandError> {
        let started_at = Instant::now();
        let mut reported = self.view.borrow().voters();
        let mut retries = 0;
        loop {
            let view = self.poll_nodes().await;
            let current = view.voters();
            if current > reported && self.size() > 5 {
                reported = current;
                report(&format!("{current} of {} nodes are voters", self.size()));
            }
            let all = voters == usize::from(self.size());
            if current >= voters
                && view.has_leader()
                && (!all || view.is_healthy() && self.has_final_voters().await)
            {
                return Ok(());
            }
            for (process, number) in self.processes.iter().zip(1..) {
                let mut guard = process.lock().await;
                if !guard.was_started() || guard.state() != ProcessState::Dead {
                    continue;
                }
                // A join can be rejected on a busy host. Restarting the node resumes it.
                retries += 1;
                if retries > JOIN_RETRIES_MAX {
                    return Err(startup_error(
                        &format!("{} exited", guard.name()),
                        &guard.log_tail(),
                    ));
                }
                drop(guard);
                self.start(number).await?;
            }
            if started_at.elapsed() > time_limit {
                let tail = self.processes[voters - 1].lock().await.log_tail();
                let message = format!("timed out after {time_limit:?} waiting for {voters} voters");
                return Err(startup_error(&message, &tail));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether the nodes that joined last have left the joint configuration. They already
    /// report as voters in it, but the loss of one of two earlier voters would end the quorum.
    async fn has_final_voters(&self) -> bool {
        let newest = self.clients.iter().rev().take(JOIN_BATCH);
        let descriptions = join_all(newest.map(AdminClient::describe)).await;
        descriptions
            .iter()
            .all(|it| it.as_ref().is_ok_and(|it| !it.joint))
    }

    pub(super) fn size(&self) -> u8 {
        self.processes.len() as u8
    }

    /// Returns the advertised client addresses.
    pub(super) fn hosts(&self) -> Vec<String> {
        let hosts = self.addresses.iter();
        hosts.map(|node| node.client_told.to_string()).collect()
    }

    /// Returns the client address that a node listens on, which bypasses the proxy.
    pub(super) fn listen_address(&self, number: u8) -> Option<std::net::SocketAddr> {
        let index = usize::from(number).checked_sub(1)?;
        Some(self.addresses.get(index)?.client)
    }

    pub(super) fn network(&self) -> &Network {
        &self.network
    }

    pub(super) fn client(&self, number: u8) -> Option<&AdminClient> {
        self.clients.get(usize::from(number).checked_sub(1)?)
    }

    /// Subscribes to the polled cluster status.
    pub(super) fn view(&self) -> watch::Receiver<ClusterView> {
        self.view.subscribe()
    }

    /// Returns the number of the next polling round, whose view is no older than this call.
    pub(super) fn next_round(&self) -> u64 {
        self.round.load(Ordering::Relaxed)
    }

    /// Polls the nodes periodically until the future is dropped.
    pub(super) async fn monitor(&self) {
        let interval = POLL_INTERVAL * timeout_scale(self.size());
        loop {
            self.poll_nodes().await;
            sleep(interval).await;
        }
    }

    /// Polls all nodes concurrently and publishes the result.
    async fn poll_nodes(&self) -> ClusterView {
        let polls = self.processes.iter().zip(&self.clients).zip(1..);
        let polls = polls.map(|((process, client), number)| async move {
            let (state, disk, name) = {
                let mut process = process.lock().await;
                (process.state(), process.disk(), process.name())
            };
            let status = match state {
                ProcessState::Running => client.status().await.ok().map(raft_status),
                ProcessState::Dead | ProcessState::Paused => None,
            };
            NodeView {
                number,
                name,
                client: self.addresses[usize::from(number) - 1]
                    .client_told
                    .to_string(),
                state,
                disk,
                status,
            }
        });
        let round = self.round.fetch_add(1, Ordering::Relaxed);
        let view = ClusterView {
            round,
            nodes: join_all(polls).await,
        };
        self.view.send_replace(view.clone());
        view
    }

    /// Starts a stopped node and registers its process with the reaper.
    pub(super) async fn start(&self, number: u8) -> Result<(), CommandError> {
        let mut process = self.process(number)?.lock().await;
        let join = (number > 1).then(|| self.addresses[0].client_told.to_string());
        let pid = process.start(join)?;
        let mut reaper = self.reaper.lock().await;
        if let Some(control) = &mut reaper.control {
            let sent = reaper::register(control, pid);
            sent.io_context("cannot reach the demo's cleanup process")?;
        }
        Ok(())
    }

    pub(super) async fn kill(&self, number: u8) -> Result<(), CommandError> {
        self.process(number)?.lock().await.kill().await;
        Ok(())
    }

    pub(super) async fn pause(&self, number: u8) -> Result<(), CommandError> {
        self.process(number)?.lock().await.pause()
    }

    pub(super) async fn resume(&self, number: u8) -> Result<(), CommandError> {
        self.process(number)?.lock().await.resume()
    }

    /// Starts a node, first stopping it gracefully if it is running.
    pub(super) async fn restart(&self, number: u8) -> Result<(), CommandError> {
        let process = self.process(number)?;
        let is_dead = || async { process.lock().await.state() == ProcessState::Dead };
        if !is_dead().await {
            process.lock().await.terminate()?;
            let started_at = Instant::now();
            while !is_dead().await && started_at.elapsed() < STOP_TIMEOUT {
                sleep(STOP_POLL_INTERVAL).await;
            }
            process.lock().await.kill().await;
        }
        self.start(number).await
    }

    pub(super) async fn set_disk(&self, number: u8, disk: DiskMode) -> Result<(), CommandError> {
        self.process(number)?.lock().await.set_disk(disk)
    }

    /// Cuts all links between `group` and the other nodes, in both directions.
    pub(super) fn partition(&self, group: &[u8]) {
        let others: Vec<NodeNumber> = (1..=self.size())
            .filter(|number| !group.contains(number))
            .map(NodeNumber::from)
            .collect();
        let group: Vec<NodeNumber> = group.iter().copied().map(NodeNumber::from).collect();
        self.network.set(&between(&group, &others), LinkMode::Cut);
    }

    /// Removes all network and disk faults, and resumes or starts every node.
    pub(super) async fn heal(&self) -> Result<(), CommandError> {
        self.network.heal();
        for number in 1..=self.size() {
            let state = {
                let mut process = self.process(number)?.lock().await;
                process.set_disk(DiskMode::Free)?;
                process.state()
            };
            match state {
                ProcessState::Running => {}
                ProcessState::Paused => self.resume(number).await?,
                ProcessState::Dead => self.start(number).await?,
            }
        }
        Ok(())
    }

    /// Kills all nodes and removes the demo directory.
    pub(super) async fn shutdown(&self) -> Result<(), CommandError> {
        for process in &self.processes {
            process.lock().await.kill().await;
        }
        let mut reaper = self.reaper.lock().await;
        // Closing the control socket makes the reaper clean up and exit.
        reaper.control = None;
        let exit = timeout(REAPER_TIMEOUT, reaper.child.wait()).await;
        if !matches!(exit, Ok(Ok(status)) if status.success()) {
            tracing::debug!(ended = ?exit, "the cleanup process failed");
        }
        let directory = self
            .directory
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let closed = { directory }.take().map(TempDir::close);
        match closed {
            Some(Err(error)) if error.kind() != std::io::ErrorKind::NotFound => Err(
                CommandError::from_io("cannot remove the demo directory", &error),
            ),
            _ => Ok(()),
        }
    }

    fn process(&self, number: u8) -> Result<&Mutex<NodeProcess>, CommandError> {
        let index = usize::from(number).checked_sub(1);
        let process = index.and_then(|index| self.processes.get(index));
        process.ok_or_else(|| {
            command_error!(
                InvalidArgument,
                "unknown node {number}: expected 1 to {}",
                self.size()
            )
        })
    }
}

impl Reaper {
    fn start(directory: &TempDir) -> Result<Reaper, CommandError> {
        let io_error = |error: std::io::Error| {
            command_error!(Internal, "cannot start the demo's cleanup process: {error}")
        };
        let (control, stdin) = ControlSender::pair().map_err(io_error)?;
        let mut command = Command::new(crate::platform::own_program().map_err(io_error)?);
        command
            .arg0("hstore-server")
            .arg("demo-reaper")
            .arg(directory.path())
            .stdin(stdin)
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .process_group(0);
        Ok(Reaper {
            control: Some(control),
            child: command.spawn().map_err(io_error)?,
        })
    }
}

fn startup_error(message: &str, tail: &str) -> CommandError {
    command_error!(Internal, "cannot start the demo cluster: {message}")
        .hint(format!("last lines of the node's log:\n{tail}"))
}

/// Returns the flags for every node. Raft timeouts grow with the cluster size, because the nodes
/// share few CPUs.
fn settings(nodes: u8) -> Vec<String> {
    let scale = timeout_scale(nodes);
    [
        ("--cluster", "demo".to_owned()),
        ("--cache-bytes", "4MiB".to_owned()),
        ("--heartbeat", format!("{}ms", 100 * scale)),
        ("--election", format!("{}ms", 500 * scale)),
    ]
    .into_iter()
    .flat_map(|(flag, value)| [flag.to_owned(), value])
    .collect()
}

fn raft_status(status: hstore_proto::hstore::v1::NodeStatusResponse) -> RaftStatus {
    let role = role_name(status.role());
    let log = status.log.unwrap_or_default();
    RaftStatus {
        id: status.member.map_or(0, |member| member.node_id),
        role: role.to_owned(),
        voter: status.voter,
        term: status.term,
        leader: status.leader,
        applied: log.applied_index,
        committed: log.commit_index,
        problems: status.problems,
    }
}

/// Returns the timeout multiplier for a cluster size. All nodes share the CPUs of one host, so
/// larger clusters need longer timeouts.
pub(super) fn timeout_scale(nodes: u8) -> u32 {
    u32::from(nodes).div_ceil(5)
}
