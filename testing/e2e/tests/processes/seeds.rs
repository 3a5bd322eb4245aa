//! An empty node waits for its seeds, and a member's local record leads to its cluster.

use std::fs;
use std::process::Command;

use hstore_client::local::Registry;
use hstore_harness::world::{
    Node, Process, STRACE, World, assert_contains, cli_binary, closed_address, concurrently, http,
    probe, require, server_binary, until, wait_for,
};

use crate::etcd_mode::etcd;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

fn clients(world: &World, names: &[&str]) -> String {
    let address = |name: &&str| world.addresses(name).client.to_string();
    names.iter().map(address).collect::<Vec<_>>().join(",")
}

/// Asserts that the node waits for `reason`, and is alive but not ready.
#[track_caller]
fn assert_waits(world: &World, node: &mut Node, reason: &str) {
    node.process.await_output("to found a new cluster");
    assert_contains(&node.output(), reason);
    let address = clients(world, &[&node.name]);
    assert_eq!(http(&address, "GET /livez", "").0, 200);
    assert_eq!(http(&address, "GET /readyz", "").0, 503);
}

#[test]
fn emptied_node_that_starts_first_waits_for_its_cluster() {
    let cases: [(&str, &[&str]); 4] = [
        ("--seeds", &NAMES),
        ("--bootstrap-expect 1 --seeds", &["n2"]),
        ("environment", &["n2", "n3"]),
        ("file", &["n3"]),
    ];
    concurrently(&cases, |(source, seeds)| {
        let world = World::new();
        let nodes = world.cluster(3, "");
        nodes[0].put("key", "old");
        drop(nodes);
        fs::remove_dir_all(world.data("n1")).unwrap();
        let seeds = clients(&world, seeds);
        let mut command = world.command(server_binary(), "");
        let args = match *source {
            "environment" => {
                command.env("HSTORE_SEEDS", &seeds);
                "start".to_owned()
            }
            "file" => {
                world.file("node.toml", format!("seeds = ['{seeds}']").as_bytes());
                "start --config node.toml".to_owned()
            }
            flags => format!("start {flags} {seeds}"),
        };
        let mut emptied = world.launch_with("n1", command, args);
        assert_waits(&world, &mut emptied, "no response from");

        let _others = ["n2", "n3"].map(|name| world.launch(name, "start"));
        let emptied = emptied.ready();
        assert_eq!(emptied.get("key"), "old");
        emptied.await_voters(3);
    });
}

#[test]
fn node_that_is_its_only_seed_founds_a_cluster_only_when_told_to() {
    let world = World::new();
    let seeds = format!("--seeds {}", clients(&world, &["n1"]));
    let mut node = world.launch("n1", format!("start {seeds}"));
    assert_waits(&world, &mut node, "no seed belongs to a cluster yet");
    node.kill();
    // A start that forgets the seeds is not a request for a new cluster.
    let (_code, output) = world.launch("n1", "start").wait_exit();
    assert_contains(&output, "--bootstrap-expect 1");
    world.start("n1", "--bootstrap-expect 1").put("key", "1");

    let seeds = clients(&world, &["n2"]);
    let flags = format!("--bootstrap-expect 1 --seeds {seeds}");
    world.start("n2", &flags).put("key", "2");
}

#[test]
fn single_node_does_not_wait_for_the_address_that_it_advertises() {
    let world = World::new();
    let address = closed_address();
    let flags = format!("--bootstrap-expect 1 --seeds {address} --advertise-client {address}");
    world.start("n1", &flags);
}

#[test]
fn node_that_could_not_join_its_seeds_says_how_to_found_a_cluster() {
    let world = World::new();
    let seed = closed_address();
    let refused = world.server(format!("start --data new --tls --seeds {seed}"));
    refused
        .failed(2, "invalid_config")
        .stderr_has("to found a new cluster");

    let mut command = etcd(&world, "a", "http", "");
    let refused = world.run(command.env("HSTORE_SEEDS", seed));
    refused
        .failed(2, "invalid_config")
        .stderr_has("--initial-cluster");
    assert!(!world.path("new").exists() && !world.data("a").exists());
}

/// Returns a command whose every record stays in the registry long enough to be seen.
fn with_slow_records(world: &World) -> Command {
    world.strace("rename,renameat,renameat2", "delay_enter=200000")
}

#[test]
fn doctor_finds_the_cluster_of_a_member_that_died_as_soon_as_it_was_ready() {
    require!(probe(STRACE));
    let world = World::new();
    let nodes = world.cluster(3, "");
    let runtime = world.path("elsewhere");
    let mut command = with_slow_records(&world);
    command.env("HSTORE_RUNTIME_DIR", &runtime);
    let mut joiner = world.launch_with("n4", command, format!("join {}", nodes[0].address()));
    joiner.process.await_ready();
    let registry = Registry::at(&runtime);
    let pid = registry.known()[0].pid.to_string();
    world
        .run(&mut world.command("sh", &["-c", "kill -9 $0", &pid]))
        .ok();
    wait_for("doctor reports one member as down", || {
        let mut doctor = world.command(cli_binary(), "doctor");
        let report = world.run(doctor.env("HSTORE_RUNTIME_DIR", &runtime));
        report.code == 1 && report.stdout.contains("n4 is down")
    });
}

#[test]
fn first_record_of_each_founder_names_its_peers() {
    require!(probe(STRACE));
    concurrently(&[false, true], |has_etcd_flags| {
        let world = World::new();
        let member = |name| format!("{name}=http://{}", world.addresses(name).peer);
        let _nodes = NAMES.map(|name| {
            let mut command = with_slow_records(&world);
            if !has_etcd_flags {
                let args = format!(
                    "start --bootstrap-expect 3 --seeds {}",
                    clients(&world, &NAMES)
                );
                return world.launch_with(name, command, args).process;
            }
            let flags = format!(
                "--name {name} --initial-advertise-peer-urls http://{} --initial-cluster {}",
                world.addresses(name).peer,
                NAMES.map(member).join(",")
            );
            command.args(etcd(&world, name, "http", &flags).get_args());
            Process::start_detached(&mut command, &world.path(&format!("{name}.log"))).unwrap()
        });
        let registry = Registry::at(world.path("runtime"));
        until("all nodes are registered", || {
            let known = registry.known();
            for node in &known {
                assert!(!registry.peers(node).is_empty(), "{node:?}");
            }
            (known.len() == NAMES.len()).then_some(())
        });
    });
}
