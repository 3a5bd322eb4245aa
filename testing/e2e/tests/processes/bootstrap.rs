//! Nodes with one command line form exactly one cluster, and separate clusters are reported.

use std::fs;
use std::time::Duration;

use hstore_core::version::ClusterVersion;
use hstore_harness::world::{CommandOutput, Node, World, assert_contains, until, wait_for};
use hstore_links::Addresses;
use hstore_node::{Identity, Stage};
use hstore_storage::os::OsDisk;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const MODES: [&str; 2] = ["", "--tls --secret-file secret"];
const SECRET: &[u8] = b"0123456789abcdef0123456789abcdef\n";

/// Returns the client addresses of the three nodes.
fn seeds(world: &World) -> String {
    let seeds = NAMES.map(|name| world.addresses(name).client.to_string());
    seeds.join(",")
}

fn launch(world: &World, name: &str, flags: &str) -> Node {
    let seeds = seeds(world);
    let line = format!("start --bootstrap-expect 3 --seeds {seeds} {flags}");
    world.launch(name, line)
}

/// Starts all nodes at once, and waits until they are the voters of one cluster.
#[track_caller]
fn start_all(world: &World, flags: &str) -> [Node; 3] {
    await_cluster(world, NAMES.map(|name| launch(world, name, flags)))
}

#[track_caller]
fn await_cluster(world: &World, nodes: [Node; 3]) -> [Node; 3] {
    let nodes = nodes.map(Node::ready);
    for node in &nodes {
        assert_eq!(node.record().cluster_id, nodes[0].record().cluster_id);
    }
    await_voters(3, || list(world, &nodes[0]));
    nodes
}

fn list(world: &World, node: &Node) -> CommandOutput {
    world.server(format!("--output json list --host {}", node.address()))
}

/// Waits until `list` shows exactly `count` members, all healthy voters, and returns them.
#[track_caller]
pub(crate) fn await_voters(count: usize, list: impl Fn() -> CommandOutput) -> Vec<Value> {
    until(&format!("{count} healthy voters"), || {
        let listing: Value = serde_json::from_str(&list().stdout).ok()?;
        let rows = listing["nodes"].as_array()?;
        let is_healthy = |row: &Value| row["voter"] == true && row["health"] == "ok";
        (rows.len() == count && rows.iter().all(is_healthy)).then(|| rows.clone())
    })
}

/// The first four rounds cover both modes, with and without kills. `cargo xtask soak` runs 100.
#[test]
fn simultaneous_starts_found_exactly_one_cluster() {
    let rounds = std::env::var("HSTORE_TEST_BOOTSTRAP_ROUNDS");
    for round in 0..rounds.map_or(4, |rounds| rounds.parse().unwrap()) {
        let world = World::new();
        world.file("secret", SECRET);
        let flags = MODES[round % 2];
        let mut nodes = NAMES.map(|name| launch(&world, name, flags));
        // Some rounds also kill nodes at random points of the bootstrap.
        let mut rng = StdRng::seed_from_u64(round as u64);
        let kills = if matches!(round % 10, 2 | 3) { 5 } else { 0 };
        for _ in 0..kills {
            std::thread::sleep(Duration::from_millis(rng.random_range(0..300)));
            let index = rng.random_range(0..3);
            nodes[index].kill();
            nodes[index] = launch(&world, NAMES[index], flags);
        }
        let nodes = await_cluster(&world, nodes);
        nodes[0].cli("set key value").ok();
        assert_contains(&nodes[2].cli("get key").ok(), "value");
        // A leader that is killed before any member knows that the cluster is new leaves a window.
        if kills == 0 {
            let status = format!("upgrade status --json --host {}", nodes[0].address());
            wait_for("the new cluster has no rollback window", || {
                world.server(status.clone()).json()["cluster_version"]
                    == ClusterVersion::SUPPORTED.0
            });
        }
    }
}

#[test]
fn voter_that_was_killed_before_it_recorded_its_join_restores_the_quorum() {
    let world = World::new();
    let nodes = start_all(&world, "");
    let joiner = nodes.iter().position(|node| node.record().node_id != 1);
    let other = NAMES[(joiner.unwrap() + 1) % 3];
    let joiner = NAMES[joiner.unwrap()];
    drop(nodes);
    let disk = OsDisk::new();
    let data = world.data(joiner);
    let mut identity = Identity::read(&disk, &data).unwrap().unwrap();
    identity.stage = Stage::Joining;
    identity.member_since = None;
    identity.write(&disk, &data).unwrap();
    let path = data.join("settings.toml");
    let peer = world.addresses(other).peer;
    let record = fs::read_to_string(&path).unwrap();
    let joining = format!("joining = ['{peer}']\njoining_peers = true\n");
    fs::write(&path, joining + &record).unwrap();

    let nodes = [joiner, other].map(|name| launch(&world, name, ""));
    let [joiner, _other] = nodes.map(Node::ready);
    joiner.cli("set key value").ok();
}

#[test]
fn wiped_node_waits_for_its_cluster_and_replaces_its_member() {
    for flags in MODES {
        let world = World::new();
        world.file("secret", SECRET);
        let nodes = start_all(&world, flags);
        nodes[0].cli("set key old").ok();
        let cluster = nodes[0].record().cluster_id.clone();
        let founder = nodes.iter().find(|node| node.record().node_id == 1);
        let founder = founder.unwrap().name.clone();
        drop(nodes);

        fs::remove_dir_all(world.data(&founder)).unwrap();
        let mut wiped = launch(&world, &founder, flags);
        let others = NAMES.into_iter().filter(|name| *name != founder);
        for name in others.clone() {
            let missing = world.addresses(name).client.to_string();
            wiped.process.await_output(&missing);
        }
        let address = world.addresses(&founder).client;
        let write = world.cli(format!("-h {address} --timeout 1s set key new"));
        assert!(![0, 2].contains(&write.code), "{write:?}");

        // The other nodes resume with the command line that created them.
        let others: Vec<Node> = others.map(|name| launch(&world, name, flags)).collect();
        let wiped = wiped.ready();
        assert_eq!(wiped.record().cluster_id, cluster);
        let members = await_voters(3, || list(&world, &wiped));
        assert!(members.iter().all(|row| row["id"] != 1), "{members:?}");
        assert_contains(&wiped.cli("get key").ok(), "old");
        for node in others {
            assert_contains(&node.ready().output(), "(resumed)");
        }
    }
}

#[test]
fn node_with_a_wrong_secret_holds_up_the_bootstrap_and_is_named() {
    let world = World::new();
    world.file("secret", SECRET);
    world.file("wrong", &SECRET.to_ascii_uppercase());
    let mut nodes = [("n1", "secret"), ("n2", "secret"), ("n3", "wrong")]
        .map(|(name, file)| launch(&world, name, &format!("--tls --secret-file {file}")));
    for (node, other) in [(&nodes[0], "n3"), (&nodes[2], "n1")] {
        let other = world.addresses(other).client.to_string();
        until("the log blames the secret", || {
            let is_clear = |line: &str| line.contains(&other) && line.contains("secret");
            node.output().lines().any(is_clear).then_some(())
        });
        assert!(!node.output().contains("cluster id"));
    }

    nodes[2].kill();
    nodes[2] = launch(&world, "n3", "--tls --secret-file secret");
    for node in await_cluster(&world, nodes) {
        assert!(!node.output().contains("0123456789abcdef"));
    }
}

#[test]
fn waiting_nodes_are_listed_and_can_be_stopped() {
    let world = World::new();
    let mut nodes = ["n1", "n2"].map(|name| launch(&world, name, ""));
    until("both nodes are listed", || {
        (world.server("list").stderr.matches("is waiting").count() == 2).then_some(())
    });
    let selectors = [world.data("n1").display().to_string(), "--all".to_owned()];
    for (node, selector) in nodes.iter_mut().zip(selectors) {
        assert!(!node.process.has_exited());
        world.server(format!("stop {selector}")).ok();
        until("the node exits", || node.process.has_exited().then_some(()));
    }
    world.server("list").stderr_has("no hstore node is running");
    let doctor = world.cli(format!(
        "-h {} --timeout 1s doctor",
        world.addresses("n1").client
    ));
    assert_contains(&doctor.stdout, "`hstore-server start`");
}

#[test]
fn two_clusters_among_the_same_seeds_are_reported() {
    let world = World::new();
    let flags = format!("--seeds {}", seeds(&world));
    // Each node founds a cluster, and gets the seeds only afterward.
    world.start("n1", "").stop();
    world.start("n2", "").stop();
    let mut second = world.start("n2", &flags);
    let mut first = world.start("n1", &flags);
    let ids = [&first, &second].map(|node| node.record().cluster_id.clone());
    assert_ne!(ids[0], ids[1]);
    first.process.await_output(&ids[1]);
    second.process.await_output(&ids[0]);

    let both = format!("{},{}", first.address(), second.address());
    for hosts in [first.address(), both] {
        let report = world.cli(format!("-h {hosts} doctor"));
        assert_ne!(report.code, 0, "{report:?}");
        assert_contains(&report.stdout, &ids[1]);
    }

    // An empty node must not pick one of them.
    let mut third = launch(&world, "n3", "");
    third.process.await_output("different clusters");
    second.stop();
    assert_eq!(third.ready().record().cluster_id, ids[0]);
}

#[test]
fn joiner_of_an_existing_cluster_does_not_wait_for_the_expected_size() {
    let world = World::new();
    world.start("n1", "").stop();
    // Because of this seed, n1 refuses clients, as it does at first after a recovery.
    let _foreign = world.start("n3", "");
    let first = launch(&world, "n1", "").ready();
    let seeds = [
        first.address(),
        world.addresses("n2").client.to_string(),
        hstore_harness::world::closed_address(),
    ]
    .join(",");
    world
        .start("n2", &format!("--bootstrap-expect 3 --seeds {seeds}"))
        .put("key", "value");
}

#[test]
fn cluster_recovers_through_its_seeds_when_every_address_changes() {
    for flags in MODES {
        let old = World::new();
        old.file("secret", SECRET);
        start_all(&old, flags)[0].cli("set key value").ok();

        // A new world has no registry entries, which would reveal the addresses.
        let world = World::new();
        world.file("secret", SECRET);
        for (name, number) in NAMES.into_iter().zip(11..) {
            world.reserve(name, || Addresses::take(number, false).unwrap());
            fs::rename(old.data(name), world.data(name)).unwrap();
        }
        let nodes = start_all(&world, flags);
        assert_contains(&nodes[1].cli("get key").ok(), "value");
        until("the membership has the new addresses", || {
            let is_new = |row: &Value| {
                let addresses = world.addresses(row["name"].as_str().unwrap());
                row["address"] == addresses.client.to_string()
                    && row["peer_address"] == addresses.peer.to_string()
            };
            let members = await_voters(3, || list(&world, &nodes[0]));
            members.iter().all(is_new).then_some(())
        });
    }
}
