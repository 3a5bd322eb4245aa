//! A cluster whose directories are built once, and copied for each case. Its first member is the
//! one that is damaged.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use hstore_client::Tls;
use hstore_harness::clock::compile_library;
use hstore_harness::world::{
    Args, Kv, Process, Signal, World, server_binary, txn, until, wait_for,
};

use super::model::{Model, delete_op};
use crate::etcd_mode::launch_member_with;
use crate::volumes::snapshot_file;

const NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// One node with a cluster CA.
    One,
    /// Three nodes with a cluster CA.
    Three,
    /// Three nodes in plaintext, with etcd's command line.
    EtcdFlags,
}

pub(super) struct Cluster {
    // Declared before `world`, so that the processes end before their files are removed.
    pub(super) processes: Vec<Process>,
    pub(super) world: World,
    pub(super) shape: Shape,
    /// Whether new servers get errors for unreadable sectors.
    pub(super) has_bad_sectors: bool,
    tls: Option<Tls>,
    /// The contents of the saved directories.
    model: Model,
}

impl Cluster {
    /// Builds and saves the directories. The cluster is then stopped.
    pub(super) fn create(shape: Shape, megabytes: usize) -> Cluster {
        let mut cluster = Cluster {
            processes: Vec::new(),
            world: World::new(),
            shape,
            has_bad_sectors: false,
            tls: None,
            model: Model::default(),
        };
        compile_library(
            cluster.world.dir(),
            "unreadable",
            include_str!("unreadable.c"),
        )
        .unwrap();
        if shape == Shape::EtcdFlags {
            cluster.start();
            cluster.write(megabytes * 1_000_000);
        } else {
            cluster.found(megabytes);
        }
        wait_for("all members vote", || cluster.has_all_voters());
        cluster.scrub();
        for index in (0..cluster.names().len()).rev() {
            cluster.stop(index);
        }
        cluster.copy("data", "saved");
        cluster
    }

    /// A recovery leaves a quarter of the data in segments that the log cannot rebuild. The last
    /// half follows the snapshot.
    fn found(&mut self, megabytes: usize) {
        let world = self.world.clone();
        let quarter = megabytes * 1_000_000 / 4;
        let mut node = world.start("a", "--tls");
        // The client reloads its files, so it needs copies that no case damages. They are copied by
        // name, because the node creates and renames temporary files in the same directory.
        fs::create_dir(world.path("tls")).unwrap();
        for file in ["tls/ca.pem", "tls/admin.pem"] {
            fs::copy(node.data.join(file), world.path(file)).unwrap();
        }
        let mut record = node.record().clone();
        record.data = world.dir().into();
        self.tls = record.tls();
        self.write(quarter);
        node.stop();
        let recovered = world.server("recover --data data-a --yes --json").json();
        fs::remove_dir_all(recovered["old_files"].as_str().unwrap()).unwrap();
        node = world.start("a", "--snapshot-log-bytes 1MiB");
        self.write(quarter);
        wait_for("the snapshot is a manifest", || {
            let file = snapshot_file(&self.data()).and_then(|it| it.metadata().ok());
            file.is_some_and(|it| it.len() < 100_000)
        });
        node.stop();
        self.processes = vec![world.start("a", "--snapshot-log-bytes 1GiB").process];
        let created = world.server("token create --output json").json();
        world.file("token", created["token"].as_str().unwrap().as_bytes());
        for name in &self.names()[1..] {
            let node = world.launch(name, "join --token-file token").ready();
            self.processes.push(node.process);
        }
        self.write(2 * quarter);
    }

    fn write(&mut self, bytes: usize) {
        let mut kv = self.kv();
        self.model.write(&mut kv, bytes);
    }

    /// Starts all members from the saved directories, and returns their contents.
    pub(super) fn reset(&mut self) -> Model {
        self.processes.clear();
        self.world.file("a.log", b"");
        self.copy("saved", "data");
        self.start();
        self.model.clone()
    }

    fn copy(&self, from: &str, to: &str) {
        for name in self.names() {
            let _absent = fs::remove_dir_all(self.world.path(&format!("{to}-{name}")));
            let args = format!("-a --sparse=always {from}-{name} {to}-{name}");
            self.world.run(&mut self.world.command("cp", args)).ok();
        }
    }

    fn start(&mut self) {
        self.processes = self.names().iter().map(|name| self.launch(name)).collect();
    }

    fn launch(&self, name: &str) -> Process {
        if self.shape == Shape::EtcdFlags {
            return launch_member_with(&self.world, name, "");
        }
        self.world
            .launch_with(name, self.server(""), "start --recorded")
            .process
    }

    pub(super) fn server(&self, args: impl Args) -> Command {
        let mut command = self.world.command(server_binary(), args);
        if self.has_bad_sectors {
            command.env("LD_PRELOAD", self.world.path("unreadable.so"));
        }
        command
    }

    /// Kills the first member if it runs, and starts it.
    pub(super) fn restart(&mut self) {
        self.processes[0].kill();
        self.processes[0] = self.launch("a");
    }

    pub(super) fn stop(&mut self, index: usize) {
        self.processes[index].signal(Signal::TERM).unwrap();
        assert_eq!(self.processes[index].await_exit(), 0);
    }

    /// Runs a scrub, which may fail or end the node.
    pub(super) fn scrub(&self) {
        let tls = "--cacert tls/ca.pem --cert tls/admin.pem";
        let tls = self.tls.as_ref().map_or("", |_| tls);
        self.world.cli(format!(
            "-h {} {tls} scrub",
            self.world.addresses("a").client
        ));
    }

    /// Waits until the first member's log is not the only trace of any write.
    pub(super) fn await_flush(&self) {
        let mut flushes_before = self.finished_flushes();
        // A flush that covers this entry has not finished before the count above.
        let no_change = txn(vec![delete_op("absent".to_owned())]);
        until("a write", || self.kv().txn(no_change.clone()).ok());
        let applied = self.kv().status().unwrap().raft_applied_index;
        // A flush begins by raising the watermark.
        wait_for("the watermark covers the writes", || {
            let flushes = self.finished_flushes();
            let bytes = fs::read(self.data().join("snapshots/watermark")).unwrap_or_default();
            let index = bytes.get(1..).and_then(<[u8]>::first_chunk);
            let is_covered = index.is_some_and(|index| u64::from_le_bytes(*index) >= applied);
            if !is_covered {
                flushes_before = flushes;
            }
            is_covered
        });
        wait_for("that flush has finished", || {
            self.finished_flushes() > flushes_before
        });
    }

    fn finished_flushes(&self) -> u64 {
        let address = self.world.addresses("a").client;
        let scheme = self
            .tls
            .as_ref()
            .map_or("http", |_| "--cacert tls/ca.pem --cert tls/admin.pem https");
        let mut curl = self.world.command(
            "curl",
            format!("-sS --noproxy * {scheme}://{address}/metrics"),
        );
        let text = self.world.run(&mut curl).ok();
        let series = "etcd_disk_backend_commit_duration_seconds_count ";
        text.lines()
            .find_map(|line| line.strip_prefix(series)?.parse().ok())
            .unwrap()
    }

    pub(super) fn has_all_voters(&self) -> bool {
        self.kv().members().is_ok_and(|members| {
            members.len() == self.names().len() && members.iter().all(|it| !it.is_learner)
        })
    }

    pub(super) fn kv(&self) -> Kv {
        Kv::with_tls(self.world.addresses("a").client, self.tls.as_ref())
    }

    pub(super) fn data(&self) -> PathBuf {
        self.world.data("a")
    }

    pub(super) fn log_tail(&self) -> String {
        hstore_harness::process::tail(&fs::read_to_string(self.world.path("a.log")).unwrap())
    }

    fn names(&self) -> &'static [&'static str] {
        &NAMES[..if self.shape == Shape::One { 1 } else { 3 }]
    }
}
