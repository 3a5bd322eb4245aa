//! Rolls a completely upgraded cluster back after a crash, and upgrades it again.
//!
//! Self-repair could hide a file that the old release cannot read, so any repair is a failure.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::{FleetConfig, StartMode, eventually};
use hstore_proto::hstore::v1::GetScrubRequest;
use hstore_proto::hstore::v1::scrub_client::ScrubClient;
use tokio::time::timeout;

use super::{DEADLINE, Upgrade};

pub(super) const FREQUENT_SNAPSHOTS: &str = "--snapshot-log-bytes=64KiB";

/// Not the default, so that the setting must survive the rollback too.
const WINDOW: Duration = Duration::from_hours(8 * 24);

/// The contents of the backups at one revision.
struct Backups {
    revision: i64,
    export: String,
}

impl Upgrade<'_> {
    /// Requires that all nodes run the new release, and leaves them so.
    pub(super) async fn roll_back_and_forward(&self) -> Result<()> {
        println!("upgrade: writing snapshots and backups during the rollback window");
        let archive = self.programs.dir.join("archive");
        let archive = archive.to_string_lossy().replace(' ', "+");
        let window = format!("rollback-window {}s", WINDOW.as_secs());
        for setting in [window, format!("backup {archive}")] {
            let line = format!("hstore-server config set {setting}");
            eventually(DEADLINE, || self.programs.run(self.new, &line)).await?;
        }
        self.run_load().await?;
        self.wait_for_snapshots().await?;
        // A compaction can overtake the export.
        let backups = eventually(DEADLINE, || self.save_backups()).await?;
        self.check_restores(&backups).await?;
        eventually(DEADLINE, || self.programs.run(self.new, "hstore-cli scrub")).await?;
        // Each election also saves the progress of the window.
        for leader in 0..self.world.fleet.nodes.len() {
            eventually(DEADLINE, || self.elect(leader)).await?;
        }

        println!("upgrade: killing all nodes, and rolling them back");
        self.kill_and_start_all(self.old).await?;
        self.check_old_release().await?;

        println!("upgrade: killing all nodes, and upgrading them again");
        let upgraded_at = Instant::now();
        self.kill_and_start_all(self.new).await?;
        if self.has_window() {
            self.check_window_started_after(upgraded_at).await?;
        }
        self.run_load().await?;

        println!("upgrade: rolling back and upgrading again, one node at a time");
        for server in [self.old, self.new] {
            for index in 0..self.world.fleet.nodes.len() {
                self.restart(index, server).await?;
            }
            if server == self.old {
                self.check_old_release().await?;
            }
        }
        Ok(())
    }

    /// Waits until every node has a snapshot that the new release has written.
    async fn wait_for_snapshots(&self) -> Result<()> {
        for connection in &self.world.fleet.connections {
            let log = || async {
                connection
                    .status()
                    .await
                    .and_then(|it| it.log)
                    .context("no status")
            };
            let applied = eventually(DEADLINE, log).await?.applied_index;
            eventually(4 * DEADLINE, || async {
                ensure!(
                    log().await?.snapshot_index > applied,
                    "a node takes no snapshot"
                );
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn save_backups(&self) -> Result<Backups> {
        let _absent = std::fs::remove_file(self.programs.dir.join("saved.snap"));
        let saved = self
            .programs
            .json(self.new, "hstore-cli snapshot save saved.snap")
            .await?;
        let revision = saved["revision"]
            .as_i64()
            .context("the snapshot has no revision")?;
        // The restored keys are read with this client too, so both exports treat locks alike.
        let export = self
            .programs
            .run(self.old, &format!("hstore-cli export --rev {revision}"))
            .await?;
        ensure!(!export.is_empty(), "the backup has no keys");
        Ok(Backups { revision, export })
    }

    /// Restores both kinds of backup with the old release, and reads them from its server.
    async fn check_restores(&self, Backups { revision, export }: &Backups) -> Result<()> {
        let config = FleetConfig::new(self.old.to_owned(), 1);
        let archive = format!("archive --to-revision {revision}");
        for (number, source) in [(8, "saved.snap"), (9, &archive)] {
            let mut node = self.world.fleet.extra_node(number, &config)?;
            let name = node.name();
            let data = node.data();
            let data = data.strip_prefix(&self.programs.dir)?.display();
            let restore = format!("hstore-server restore {source} --name {name} --data {data}");
            // The archive trails the log.
            eventually(DEADLINE, || self.programs.run(self.old, &restore)).await?;
            node.start(&StartMode::Start)?;
            let mut programs = self.programs.clone();
            programs.hosts = node.addresses.client.to_string();
            programs.uses_tls = false;
            let read = format!("hstore-cli export --rev {revision}");
            let restored = eventually(DEADLINE, || programs.run(self.old, &read)).await;
            let restored = restored.with_context(|| node.log_tail())?;
            ensure!(
                restored == *export,
                "{source} restores {restored}instead of {export}"
            );
        }
        Ok(())
    }

    async fn kill_and_start_all(&self, server: &Path) -> Result<()> {
        let nodes = &self.world.fleet.nodes;
        for node in nodes {
            node.lock().await.kill();
        }
        for node in nodes {
            let mut node = node.lock().await;
            node.server = server.to_path_buf();
            node.start(&StartMode::Start)?;
        }
        for node in nodes {
            self.wait_until_serving(&*node.lock().await).await?;
        }
        Ok(())
    }

    async fn check_old_release(&self) -> Result<()> {
        self.run_load().await?;
        // A scrub reads every file, but clears the repairs of the start.
        self.check_no_repairs().await?;
        eventually(DEADLINE, || self.programs.run(self.old, "hstore-cli scrub")).await?;
        self.check_no_repairs().await?;
        eventually(DEADLINE, || self.check_hashes()).await?;
        let verify = self
            .programs
            .run(self.old, "hstore-server backup verify archive");
        verify.await.map(drop)
    }

    async fn check_no_repairs(&self) -> Result<()> {
        for connection in &self.world.fleet.connections {
            let scrub = eventually(DEADLINE, || async {
                let mut client = ScrubClient::new(connection.channel());
                let response = client.get_scrub(connection.request(GetScrubRequest {}));
                Ok(timeout(DEADLINE, response).await??.into_inner())
            });
            let scrub = scrub.await?;
            ensure!(
                scrub.damage.is_empty() && scrub.finished_ms > 0,
                "the old release found damage, or cannot read the last scrub's result: {scrub:?}"
            );
        }
        Ok(())
    }

    async fn check_window_started_after(&self, upgraded_at: Instant) -> Result<()> {
        let elapsed = eventually(DEADLINE, || self.window_elapsed()).await?;
        ensure!(
            elapsed <= upgraded_at.elapsed(),
            "the window did not start over after the rollback, and has run for {elapsed:?}"
        );
        Ok(())
    }

    /// Makes the window end by itself in a few seconds.
    pub(super) async fn shorten_window(&self) -> Result<()> {
        eventually(DEADLINE, || async {
            let seconds = self.window_elapsed().await?.as_secs() + 5;
            let line = format!("hstore-server config set rollback-window {seconds}s");
            self.programs.run(self.new, &line).await.map(drop)
        })
        .await
    }

    async fn window_elapsed(&self) -> Result<Duration> {
        let line = "hstore-server upgrade status";
        let status = self.programs.json(self.new, line).await?;
        let remaining = status["remaining_ms"].as_u64().unwrap_or(0);
        Ok(WINDOW.saturating_sub(Duration::from_millis(remaining)))
    }
}
