//! `cargo xtask upgrade`: a rolling upgrade from the previous release and the rollback to it, under
//! the chaos workload and with mutual TLS on both ports.
//!
//! The history checker verifies that no acknowledged write is lost. This module checks that both
//! versions serve and replicate the same data in either role, and that `doctor` reports the mix. If
//! this tree has a higher cluster version, it must rise only after the last upgrade and the rollback
//! window, and the old server must be locked out from then on.

mod cluster_ca;
mod founding;
mod held_version;
mod programs;
mod rollback;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hstore_client::Dial as _;
use hstore_core::version::ClusterVersion;
use hstore_harness::fleet::{
    Fleet, FleetConfig, Node, NodeConnection, POLL_INTERVAL, StartMode, eventually,
};
use hstore_harness::{http, interrupt, shell};
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use hstore_proto::etcdserverpb::{
    HashKvRequest, MemberAddRequest, MemberListRequest, RangeRequest,
};
use hstore_term::units::duration_arg;
use tokio::time::{sleep, timeout};
use xtask::releases::Release;

use self::programs::Programs;
use super::nemesis::{self, World};
use super::{LoadOptions, load, recovery};
use crate::{interfaces, released};

const NODES: usize = 3;
const NEW_VERSION: u64 = ClusterVersion::SUPPORTED.0 as u64;
/// Writes that must be acknowledged in each stage.
const WRITES_MIN: u64 = 100;
const DEADLINE: Duration = Duration::from_secs(30);
/// How long a locked-out server is observed if it does not exit.
const LOCKOUT_PERIOD: Duration = Duration::from_secs(8);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const FINISH: &str = "hstore-server upgrade finish";
const CONFLICT_EXIT: i32 = 4;

/// Options of `upgrade`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The previous server, with `hstore-cli` beside it [default: built from the git history].
    #[arg(long, value_name = "PATH")]
    old_server: Option<PathBuf>,
    /// The server to upgrade to, with `hstore-cli` beside it [default: a debug build of this tree].
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// How long each mix of versions runs.
    #[arg(long, default_value = "4s", value_parser = duration_arg)]
    hold: Duration,
    /// Only compare the flags, routes, JSON fields and metrics.
    #[arg(long)]
    interfaces_only: bool,
    #[command(flatten)]
    load: LoadOptions,
}

/// Runs the upgrade and checks the recorded history.
pub(crate) fn run(options: &Options) -> Result<()> {
    let new = shell::server_or_debug_build(options.server.as_deref())?;
    let old = match &options.old_server {
        Some(server) => server.clone(),
        None => released::server(Release::latest())?,
    };
    hstore_harness::runtime()?.block_on(interrupt::cancel_on_signal(async {
        interfaces::check(&old, &new).await?;
        if options.interfaces_only {
            return Ok(());
        }
        let mut upgrade = Upgrade::start(options, &old, &new, NODES).await?;
        upgrade.check_history(&options.load, upgrade.roll()).await?;
        if upgrade.has_window() {
            upgrade.check_restart_lockout().await?;
            upgrade.check_join_lockout().await?;
        }
        drop(upgrade);
        let single = Upgrade::start(options, &old, &new, 1).await?;
        single
            .check_history(&options.load, single.roll_single())
            .await?;
        drop(single);
        cluster_ca::check(&old, &new).await?;
        founding::check(&old, &new).await?;
        held_version::check(&old, &new).await?;
        println!("upgrade: passed");
        Ok(())
    }))
}

struct Upgrade<'a> {
    world: Arc<World>,
    old: &'a Path,
    new: &'a Path,
    /// The cluster version that the old server supports.
    old_version: u64,
    programs: Programs,
    hold: Duration,
}

impl<'a> Upgrade<'a> {
    /// Starts a cluster of the release.
    async fn start(options: &Options, old: &'a Path, new: &'a Path, nodes: usize) -> Result<Self> {
        let release = Release::latest();
        let version = release.version;
        println!("upgrade: starting a cluster of {nodes} with release {version}");
        let config = FleetConfig {
            credentials: options.load.credentials(),
            ..FleetConfig::new(old.to_owned(), nodes as u32)
        };
        let fleet = Fleet::prepare(&config, true)?;
        for index in 0..nodes {
            let snapshots = rollback::FREQUENT_SNAPSHOTS.to_owned();
            fleet.node(index).flags.push(snapshots);
            fleet.start_node(index)?;
            fleet.wait_until_healthy(index + 1).await?;
            fleet.node(index).joined = true;
        }
        Ok(Upgrade {
            programs: Programs::for_fleet(&fleet, config.credentials),
            world: Arc::new(World::new(fleet)),
            old,
            new,
            old_version: release.cluster_version,
            hold: options.hold,
        })
    }

    /// Returns whether the upgrade raises the cluster version. If not, a rollback stays possible.
    fn has_window(&self) -> bool {
        self.old_version < NEW_VERSION
    }

    async fn check_history(
        &self,
        load: &LoadOptions,
        scenario: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let mut summary = load.summary(self.world.fleet.nodes.len() as u32)?;
        super::run_under_load(load, &self.world, Box::pin(scenario), &mut summary).await;
        println!("\n{summary}");
        ensure!(
            summary.passed(),
            "the upgrade failed; see the findings above"
        );
        Ok(())
    }

    /// Takes the cluster through every mix of versions.
    async fn roll(&self) -> Result<()> {
        self.restart(1, self.new).await?;
        self.restart(2, self.new).await?;
        self.mixed_stage("old leader, new followers", 0, &[1, 2])
            .await?;
        self.mixed_stage("new leader, mixed followers", 1, &[1, 2])
            .await?;
        self.restart(2, self.old).await?;
        self.mixed_stage("new leader, old followers, one rolled back", 1, &[1])
            .await?;

        // The leader has now seen every member run the new version, but never all at once.
        self.restart(0, self.new).await?;
        self.mixed_stage("only the rolled-back member is old", 1, &[0, 1])
            .await?;

        println!("upgrade: the last old member is down");
        let mut last = self.world.fleet.nodes[2].lock().await;
        last.stop().await?;
        self.run_load().await?;
        self.check_finish_is_refused().await?;
        self.check_version(&[0, 1], self.old_version).await?;
        last.server = self.new.to_path_buf();
        last.start(&StartMode::Start)?;
        drop(last);

        println!("upgrade: all members are new");
        let is_held = || self.check_version(&[0, 1, 2], self.old_version);
        eventually(DEADLINE, is_held).await?;
        eventually(DEADLINE, || self.check_doctor(false)).await?;
        self.roll_back_and_forward().await?;
        self.run_load().await?;
        is_held().await?;

        println!("upgrade: ending the rollback window");
        eventually(DEADLINE, || self.programs.run(self.new, FINISH)).await?;
        eventually(DEADLINE, || self.check_version(&[0, 1, 2], NEW_VERSION)).await?;
        self.run_load().await
    }

    /// Upgrades a cluster of one node, rolls it back, and lets the next window expire.
    async fn roll_single(&self) -> Result<()> {
        self.restart(0, self.new).await?;
        self.roll_back_and_forward().await?;
        self.check_version(&[0], self.old_version).await?;
        if self.has_window() {
            self.shorten_window().await?;
        }
        eventually(DEADLINE, || self.check_version(&[0], NEW_VERSION)).await?;
        self.run_load().await
    }

    async fn check_finish_is_refused(&self) -> Result<()> {
        if !self.has_window() {
            return Ok(());
        }
        eventually(DEADLINE, || async {
            let output = self.programs.output(self.new, FINISH).await?;
            ensure!(
                output.status.code() == Some(CONFLICT_EXIT),
                "`{FINISH}` must wait for the old members: {output:?}"
            );
            Ok(())
        })
        .await
    }

    async fn restart(&self, index: usize, server: &Path) -> Result<()> {
        let mut node = self.world.fleet.nodes[index].lock().await;
        node.stop().await?;
        node.server = server.to_path_buf();
        node.start(&StartMode::Start)?;
        self.wait_until_serving(&node).await
    }

    /// Runs the load under the given leader. The `upgraded` nodes report the cluster version.
    async fn mixed_stage(&self, name: &str, leader: usize, upgraded: &[usize]) -> Result<()> {
        println!("upgrade: {name}");
        eventually(DEADLINE, || self.elect(leader)).await?;
        self.run_load().await?;
        eventually(DEADLINE, || self.check_hashes()).await?;
        eventually(DEADLINE, || self.check_doctor(true)).await?;
        self.check_finish_is_refused().await?;
        let unset = "hstore-server config unset rollback-window";
        eventually(DEADLINE, || self.programs.run(self.new, unset)).await?;
        self.check_version(upgraded, self.old_version).await
    }

    async fn elect(&self, index: usize) -> Result<()> {
        let fleet = &self.world.fleet;
        let leader = fleet.leader().await.context("there is no leader")?;
        if leader != index {
            let id = super::inject::node_id(&self.world, index).await;
            fleet.connections[leader]
                .transfer(id.context("the next leader is unreachable")?)
                .await?;
        }
        ensure!(
            fleet.leader().await == Some(index),
            "n{} did not become leader",
            index + 1
        );
        Ok(())
    }

    async fn run_load(&self) -> Result<()> {
        let writes = nemesis::wait_for_writes(&self.world, WRITES_MIN, DEADLINE);
        let (progressed, ()) = tokio::join!(writes, sleep(self.hold));
        ensure!(
            progressed?,
            "fewer than {WRITES_MIN} writes succeeded in {DEADLINE:?}"
        );
        Ok(())
    }

    /// Compares the key-value history of all nodes up to the last acknowledged revision.
    async fn check_hashes(&self) -> Result<()> {
        let revision = self.world.recorder.stats().newest.0;
        let mut hashes = Vec::new();
        for connection in &self.world.fleet.connections {
            // A linearizable read waits until the node has applied the revision.
            self.read(connection).await?;
            let request = connection.request(HashKvRequest { revision });
            let response = MaintenanceClient::new(connection.channel())
                .hash_kv(request)
                .await?;
            hashes.push(response.into_inner().hash);
        }
        ensure!(
            hashes.iter().all(|hash| *hash == hashes[0]),
            "the hashes at revision {revision} differ: {hashes:x?}"
        );
        Ok(())
    }

    async fn check_version(&self, nodes: &[usize], expected: u64) -> Result<()> {
        for &index in nodes {
            let version: u64 = timeout(DEADLINE, self.metrics(index))
                .await??
                .lines()
                .find_map(|line| line.strip_prefix("hstore_cluster_version "))
                .with_context(|| format!("n{} does not export hstore_cluster_version", index + 1))?
                .parse()?;
            ensure!(
                version == expected,
                "n{} reports cluster version {version}, expected {expected}",
                index + 1
            );
        }
        Ok(())
    }

    async fn metrics(&self, index: usize) -> Result<String> {
        let address = self.world.fleet.endpoints[index].to_string();
        let request = hyper::Request::get("/metrics").header("host", &address);
        let request = request.body(String::new())?;
        let tls = self.world.fleet.tls().context("the fleet has no TLS")?;
        let body = http::send(tls.dial(&address).await?, request).await?;
        Ok(String::from_utf8(http::read(body).await?.into())?)
    }

    /// Checks that `doctor` examines every node, and whether it reports `versions_mixed`.
    async fn check_doctor(&self, is_mixed: bool) -> Result<()> {
        // The exit code also reflects findings about the host.
        let output = self
            .programs
            .output(self.new, "hstore-cli doctor --json")
            .await?;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)
            .with_context(|| format!("doctor printed no report: {output:?}"))?;
        let nodes = report["nodes"].as_array().into_iter().flatten();
        let examined = nodes.filter(|node| node["version"].is_string()).count();
        let mut findings = report["findings"].as_array().into_iter().flatten();
        let reports_mix = findings.any(|finding| finding["code"] == "versions_mixed");
        ensure!(
            examined == NODES && reports_mix == is_mixed,
            "doctor must examine all nodes and {} report `versions_mixed`: {report}",
            if is_mixed { "must" } else { "must not" }
        );
        Ok(())
    }

    /// The old server must not serve from a member's directory, and must leave it usable.
    async fn check_restart_lockout(&self) -> Result<()> {
        let mut node = self.world.fleet.nodes[0].lock().await;
        node.stop().await?;
        self.check_lockout(&mut node, &StartMode::Start).await?;
        node.server = self.new.to_path_buf();
        node.start(&StartMode::Start)?;
        self.wait_until_serving(&node).await?;
        recovery::converge(&self.world).await
    }

    /// The old server must not join with an empty directory, although the new one can.
    async fn check_join_lockout(&mut self) -> Result<()> {
        let world = Arc::get_mut(&mut self.world).context("the load is still running")?;
        let old = world.fleet.add_node()?;
        let new = world.fleet.add_node()?;
        let fleet = &self.world.fleet;
        let join = StartMode::Join(fleet.node(1).addresses.peer);
        let connection = &fleet.connections[1];
        let mut client = ClusterClient::new(connection.channel());
        // Otherwise, the old server would be refused for its credentials instead of its version.
        let announcement = connection.request(MemberAddRequest {
            peer_ur_ls: vec![format!("https://{}", fleet.node(old).addresses.peer)],
            is_learner: true,
        });
        timeout(DEADLINE, client.member_add(announcement)).await??;
        self.check_lockout(&mut fleet.node(old), &join).await?;

        let request = connection.request(MemberListRequest { linearizable: true });
        let members = timeout(DEADLINE, client.member_list(request))
            .await??
            .into_inner()
            .members;
        let voters = members.iter().filter(|member| !member.is_learner);
        ensure!(
            voters.count() == NODES,
            "the old server changed the voters: {members:?}"
        );

        let mut new = fleet.node(new);
        new.server = self.new.to_path_buf();
        new.start(&join)?;
        self.wait_until_serving(&new).await?;
        self.check_version(&[0, 1, 2], NEW_VERSION).await
    }

    async fn check_lockout(&self, node: &mut Node, mode: &StartMode) -> Result<()> {
        node.server = self.old.to_path_buf();
        node.start(mode)?;
        let connection = NodeConnection::with_tls(node.addresses.client, self.world.fleet.tls());
        let start = Instant::now();
        while node.is_running() && start.elapsed() < LOCKOUT_PERIOD {
            ensure!(
                self.read(&connection).await.is_err(),
                "the old server serves reads as {} in an upgraded cluster",
                node.name()
            );
            sleep(POLL_INTERVAL).await;
        }
        println!(
            "upgrade: the old server is locked out as {}:\n{}",
            node.name(),
            node.log_tail()
        );
        node.kill();
        Ok(())
    }

    async fn wait_until_serving(&self, node: &Node) -> Result<()> {
        let connection = NodeConnection::with_tls(node.addresses.client, self.world.fleet.tls());
        eventually(DEADLINE, || self.read(&connection))
            .await
            .with_context(|| format!("{} does not serve reads\n{}", node.name(), node.log_tail()))
    }

    /// Performs a linearizable read at one node, with the fleet's auth token.
    async fn read(&self, node: &NodeConnection) -> Result<()> {
        let request = self.world.fleet.connections[0].request(RangeRequest {
            key: load::KEYS[0].into(),
            ..RangeRequest::default()
        });
        timeout(READ_TIMEOUT, KvClient::new(node.channel()).range(request)).await??;
        Ok(())
    }
}
