//! Upgrades and rolls back a cluster that the previous release holds at the minimum cluster version.
//!
//! Only a cluster that began with an earlier release is in that state, so the first node starts on
//! the data sample of the first release.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use hstore_core::version::ClusterVersion;
use hstore_harness::fleet::{Fleet, FleetConfig, StartMode, eventually};
use hstore_harness::shell;

use super::programs::Programs;
use super::{DEADLINE, FINISH, NODES};

const SAMPLE: &str = "testing/e2e/tests/released/7bff71c.tar.xz";
const SAMPLE_NODE: &str = "n0";

struct Cluster<'a> {
    fleet: Fleet,
    programs: Programs,
    /// The release whose client is used.
    client: &'a Path,
    /// The number of acknowledged writes, each to its own key.
    writes: usize,
}

/// Fails if a stage cannot write, loses a write, or leaves the minimum version too early.
pub(super) async fn check(old: &Path, new: &Path) -> Result<()> {
    let held = ClusterVersion::MINIMUM;
    println!("upgrade: a cluster that is held at cluster version {held}");
    let mut cluster = Cluster::start(old, new).await?;
    cluster.write_and_verify(held).await?;

    cluster.fleet.node(2).kill();
    for server in [new, old, new] {
        for index in 0..2 {
            cluster.restart(index, server)?;
            cluster.write_and_verify(held).await?;
        }
    }
    // With every member upgraded, the version becomes the highest that the previous release runs.
    cluster.restart(2, new)?;
    cluster.write_and_verify(ClusterVersion::PREVIOUS).await?;
    eventually(DEADLINE, || cluster.programs.run(new, FINISH)).await?;
    cluster.write_and_verify(ClusterVersion::SUPPORTED).await
}

impl<'a> Cluster<'a> {
    async fn start(old: &Path, client: &'a Path) -> Result<Cluster<'a>> {
        let config = FleetConfig {
            credentials: Some(("root".to_owned(), "pw".to_owned())),
            ..FleetConfig::new(old.to_owned(), NODES as u32)
        };
        let fleet = Fleet::prepare(&config, false)?;
        let data = fleet.node(0).data();
        fs::create_dir_all(&data)?;
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "--strip-components=1", "-xf"]);
        tar.arg(shell::root().join(SAMPLE)).arg("-C").arg(&data);
        shell::run(tar.arg("stopped"))?;
        fleet.node(0).rename(SAMPLE_NODE);
        let programs = Programs::for_fleet(&fleet, config.credentials);
        for index in 0..NODES {
            fleet.start_node(index)?;
            eventually(DEADLINE, || async {
                let members = programs.json(old, "hstore-cli nodes").await?;
                let members = members["nodes"].as_array().into_iter().flatten();
                let voters = members.filter(|it| it["voter"] == true).count();
                ensure!(voters > index, "{}", fleet.log_tails().await);
                Ok(())
            })
            .await?;
        }
        Ok(Cluster {
            fleet,
            programs,
            client,
            writes: 0,
        })
    }

    fn restart(&self, index: usize, server: &Path) -> Result<()> {
        let mut node = self.fleet.node(index);
        node.kill();
        server.clone_into(&mut node.server);
        node.start(&StartMode::Start)
    }

    async fn write_and_verify(&mut self, version: ClusterVersion) -> Result<()> {
        let set = format!("hstore-cli set held/{} written", self.writes);
        eventually(DEADLINE, || self.programs.run(self.client, &set)).await?;
        self.writes += 1;
        eventually(DEADLINE, || async {
            let keys = self
                .programs
                .run(self.client, "hstore-cli ls held/")
                .await?;
            let writes = self.writes;
            ensure!(
                keys.lines().count() == writes,
                "{writes} writes were acknowledged, but the keys are {keys}"
            );
            let status = "hstore-server upgrade status";
            let status = self.programs.json(self.client, status).await?;
            ensure!(
                status["cluster_version"] == version.0,
                "expected cluster version {version}: {status}"
            );
            Ok(())
        })
        .await
    }
}
