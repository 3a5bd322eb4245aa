//! Forms clusters from empty and restored directories, with etcd's command line.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use hstore_harness::tools;
use hstore_harness::world::*;

use crate::etcd_mode::{await_value, client, etcd};

pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];

/// The command lines of three members.
pub(crate) struct Members<'a> {
    pub(crate) world: &'a World,
    pub(crate) scheme: &'a str,
    pub(crate) flags: String,
    /// Whether each member lists only itself and the earlier ones.
    pub(crate) is_kubeadm: bool,
}

impl Members<'_> {
    pub(crate) fn new(world: &World) -> Members<'_> {
        Members {
            world,
            scheme: "http",
            flags: String::new(),
            is_kubeadm: false,
        }
    }

    pub(crate) fn of_kubeadm(world: &World) -> Members<'_> {
        Members {
            is_kubeadm: true,
            ..Members::new(world)
        }
    }

    /// Returns the flags that a restore takes too.
    fn initial(&self, name: &str) -> String {
        let url = |name| format!("{}://{}", self.scheme, self.world.addresses(name).peer);
        let listed = NAMES
            .into_iter()
            .filter(|other| !self.is_kubeadm || *other <= name);
        let listed: Vec<_> = listed.map(|name| format!("{name}={}", url(name))).collect();
        format!(
            "--name {name} --initial-advertise-peer-urls {} --initial-cluster {}",
            url(name),
            listed.join(",")
        )
    }

    pub(crate) fn command(&self, name: &str) -> Command {
        let state = if self.is_kubeadm && name != "a" {
            "existing"
        } else {
            "new"
        };
        let flags = format!(
            "{} --initial-cluster-state {state} {}",
            self.initial(name),
            self.flags
        );
        etcd(self.world, name, self.scheme, &flags)
    }

    pub(crate) fn start(&self, name: &str) -> Process {
        self.world.spawn(name, &mut self.command(name))
    }

    pub(crate) fn etcd_command(&self, program: &Path, name: &str) -> Command {
        let mut command = self.world.command(program, "");
        command.args(self.command(name).get_args());
        command
    }

    pub(crate) fn start_etcd(&self, program: &Path, name: &str) -> Process {
        self.world.spawn(
            &format!("etcd-{name}"),
            &mut self.etcd_command(program, name),
        )
    }

    fn restore(&self, name: &str) {
        self.world
            .server(format!(
                "restore saved.db --data-dir data-{name} {}",
                self.initial(name)
            ))
            .ok();
    }

    pub(crate) fn url(&self, name: &str) -> String {
        format!("{}://{}", self.scheme, client(self.world, name))
    }

    /// Runs etcdctl until it succeeds.
    pub(crate) fn etcdctl(&self, name: &str, line: &str) -> String {
        let run = || self.world.etcdctl(&self.url(name), line);
        until(line, || Some(run()).filter(|output| output.code == 0)).stdout
    }
}

/// Writes `saved.db`, which has the key `saved`.
fn save_snapshot(world: &World) {
    let node = world.start("source", "");
    node.put("saved", "v");
    node.cli("snapshot save saved.db --format etcd").ok();
}

pub(crate) fn put(world: &World, name: &str, key: &'static str) {
    let mut kv = Kv::connect(&client(world, name));
    until("a write succeeds", || kv.put(key, "v").ok());
}

pub(crate) fn assert_one_cluster_with(world: &World, key: &str) {
    for name in NAMES {
        await_value(world, name, key);
    }
    let ids = NAMES.map(|name| status(&client(world, name)).unwrap().cluster_id);
    assert_eq!(BTreeSet::from(ids).len(), 1);
    wait_for("all members vote", || {
        members(&client(world, "a"))
            .is_some_and(|all| all.iter().filter(|it| it.voter).count() == 3)
    });
}

pub(crate) fn assert_refuses_clients(world: &World, name: &str) {
    let error = Kv::connect(&client(world, name))
        .put("refused", "v")
        .unwrap_err();
    assert_eq!(code_of(&error).1, "no_quorum");
    assert_eq!(http(&client(world, name), "GET /health", "").0, 503);
}

#[test]
fn majority_bootstraps_and_lists_the_missing_member() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let cluster = Members::new(&world);
    let mut c = cluster.start("c");
    c.await_output("found 1 of 3 members");
    assert_refuses_clients(&world, "c");
    let _b = cluster.start("b");
    put(&world, "c", "k");
    assert_eq!(
        cluster
            .etcdctl("b", "member list")
            .matches("unstarted")
            .count(),
        1
    );
    let _a = cluster.start("a");
    assert_one_cluster_with(&world, "k");
    assert_eq!(cluster.etcdctl("a", "member list").lines().count(), 3);

    // A member whose URL was never updated follows its flags.
    drop(c);
    let moved = format!("http://{}", world.addresses("moved").peer);
    let mut command = cluster.command("c");
    command.args([
        "--listen-peer-urls",
        &moved,
        "--initial-advertise-peer-urls",
        &moved,
    ]);
    let _c = world.spawn("c", &mut command);
    wait_for("the member has moved", || {
        cluster.etcdctl("a", "member list").contains(&moved)
    });
}

#[test]
fn restoring_on_every_member_forms_one_cluster() {
    let etcdutl = require!(tools::find("etcd", "etcdutl"));
    for (is_kubeadm, uses_etcdutl) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = World::new();
        save_snapshot(&world);
        let cluster = Members {
            is_kubeadm,
            ..Members::new(&world)
        };
        for name in NAMES {
            if uses_etcdutl {
                let flags = if is_kubeadm {
                    String::new()
                } else {
                    cluster.initial(name)
                };
                let line = format!("snapshot restore saved.db --data-dir data-{name} {flags}");
                world.run(&mut world.command(&etcdutl, line)).ok();
            } else {
                cluster.restore(name);
            }
        }
        let _nodes = ["c", "b", "a"].map(|name| cluster.start(name));
        assert_one_cluster_with(&world, "saved");
    }
}

#[test]
fn empty_cluster_makes_way_for_a_restored_member() {
    for is_kubeadm in [false, true] {
        let world = World::new();
        save_snapshot(&world);
        let cluster = Members {
            is_kubeadm,
            ..Members::new(&world)
        };
        let mut empty = ["a", "c"].map(|name| cluster.start(name));
        for node in &mut empty {
            node.await_output("beginning");
        }
        cluster.restore("b");
        let _b = cluster.start("b");
        assert_one_cluster_with(&world, "saved");
    }
}

#[test]
fn restored_members_compare_the_revisions_of_their_snapshots() {
    let world = World::new();
    let source = world.start("source", "");
    source.cli("snapshot save older.db").ok();
    source.put("saved", "v");
    source.cli("snapshot save saved.db").ok();
    let cluster = Members::new(&world);
    cluster.restore("a");
    fs::rename(world.path("older.db"), world.path("saved.db")).unwrap();
    cluster.restore("b");
    let _a = cluster.start("a");
    let mut b = cluster.start("b");
    b.await_output("a has a snapshot of revision 2, but b has a snapshot of revision 1;");
}

#[test]
fn restored_member_does_not_serve_beside_a_used_cluster() {
    let world = World::new();
    save_snapshot(&world);
    let cluster = Members::of_kubeadm(&world);
    let _a = cluster.start("a");
    put(&world, "a", "newer");
    cluster.restore("b");
    let mut b = cluster.start("b");
    b.await_output("which has other data");
    assert_refuses_clients(&world, "b");
    put(&world, "a", "still");
    await_value(&world, "a", "newer");
}

#[test]
fn first_member_of_kubeadm_never_serves_apart_from_the_others() {
    let world = World::new();
    let cluster = Members::of_kubeadm(&world);
    let [a, b, c] = NAMES.map(|name| cluster.start(name));
    put(&world, "a", "k");
    assert_one_cluster_with(&world, "k");
    drop(a);
    fs::remove_dir_all(world.data("a")).unwrap();
    let mut a = cluster.start("a");
    a.await_output("beginning");
    assert_one_cluster_with(&world, "k");

    // While the others are down, it cannot know of them.
    drop((a, b, c));
    fs::remove_dir_all(world.data("a")).unwrap();
    let mut a = cluster.start("a");
    put(&world, "a", "apart");
    let others = ["b", "c"].map(|name| cluster.start(name));
    a.await_output("a larger cluster lists this node");
    assert_refuses_clients(&world, "a");
    put(&world, "b", "k");

    // The refusal survives a restart, and ends only some time after the others have stopped.
    let is_stored = || {
        fs::read_to_string(world.data("a").join("formation"))
            .unwrap()
            .contains(r#"elsewhere":true"#)
    };
    wait_for("the refusal is stored", is_stored);
    drop((a, others));
    let mut a = cluster.start("a");
    a.await_output("beginning");
    assert_refuses_clients(&world, "a");
    put(&world, "a", "alone");
}

#[test]
fn no_cluster_is_founded_beside_an_etcd_that_lists_the_member() {
    require!(probe(ETCD));
    let world = World::new();
    let etcd = Members::new(&world).start_etcd(Path::new("etcd"), "c");
    let port = std::net::TcpListener::bind(world.addresses("a").peer).unwrap();
    port.set_nonblocking(true).unwrap();
    until("etcd dials its peers", || port.accept().ok());
    drop(port);
    let mut a = Members::of_kubeadm(&world).start("a");
    a.await_output("stop that etcd");
    assert_refuses_clients(&world, "a");
    drop(etcd);
    put(&world, "a", "k");
}

#[test]
fn second_restore_of_a_snapshot_waits_for_the_first_cluster_to_stop() {
    require!(probe(ETCDCTL));
    let world = World::new();
    save_snapshot(&world);
    let cluster = Members::new(&world);
    let restore = |name| {
        drop(fs::remove_dir_all(world.data(name)));
        cluster.restore(name);
        cluster.start(name)
    };
    let [a, b] = ["a", "b"].map(restore);
    put(&world, "a", "undone");
    let c = restore("c");
    assert_one_cluster_with(&world, "undone");
    drop(a);
    let mut a = restore("a");
    a.await_output("its former cluster still runs");
    drop((b, c));
    let _b = restore("b");
    await_value(&world, "a", "saved");
    assert_eq!(cluster.etcdctl("a", "get undone"), "");
}

#[test]
fn listed_members_of_different_clusters_refuse_clients() {
    let world = World::new();
    for name in ["a", "b"] {
        world.start(name, "").put("k", name);
    }
    let cluster = Members::new(&world);
    let [mut a, mut b] = ["a", "b"].map(|name| cluster.start(name));
    for (node, name) in [(&mut a, "a"), (&mut b, "b")] {
        node.await_output("a seed belongs to another cluster");
        assert_refuses_clients(&world, name);
    }
    drop(b);
    put(&world, "a", "k");
}

#[test]
fn founder_serves_nothing_until_a_majority_has_joined() {
    let world = World::new();
    let cluster = Members::new(&world);
    // The member can vote, but cannot store the identity that it needs to join.
    fs::create_dir_all(world.data("b").join("identity.tmp")).unwrap();
    let [a, mut b] = ["a", "b"].map(|name| cluster.start(name));
    b.await_output("data_unusable");
    assert_refuses_clients(&world, "a");
    drop((a, b));
    let _a = cluster.start("a");
    until("the founder runs", || status(&client(&world, "a")));
    assert_refuses_clients(&world, "a");
    let _c = cluster.start("c");
    put(&world, "a", "k");
}
