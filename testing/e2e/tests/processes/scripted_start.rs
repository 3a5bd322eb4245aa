//! A script starts the nodes of a cluster without waiting for any of them.

use std::time::{Duration, Instant};

use hstore_harness::world::{
    Host, Kv, STRACE, World, assert_contains, probe, require, server_binary, wait_for,
};

/// `HSTORE_TEST_BOOTSTRAP_ROUNDS` sets the number of clusters.
#[test]
fn readme_cluster_forms_from_a_script() {
    let rounds = std::env::var("HSTORE_TEST_BOOTSTRAP_ROUNDS");
    for _ in 0..rounds.map_or(2, |rounds| rounds.parse().unwrap()) {
        let host = require!(Host::isolated());
        let lines = [("a", "start --cluster demo"), ("b", "join"), ("c", "join")];
        let mut nodes = lines.map(|(log, line)| {
            let mut command = host.command(server_binary(), line);
            host.world
                .spawn(log, command.env_remove("HSTORE_HEARTBEAT"))
        });
        for node in &mut nodes {
            node.await_ready();
        }
        host.cli("set foo bar").ok();
        assert_eq!(host.cli("-h n3 get foo").ok().trim(), "bar");
        wait_for("all nodes are voters", || {
            host.cli("nodes").stdout.matches("follower").count() == 2
        });
    }
}

#[test]
fn join_waits_for_the_node_that_it_names() {
    for (start, join) in [("start", "join n1"), ("start --tls", "join")] {
        let host = require!(Host::isolated());
        let mut command = host.command(server_binary(), format!("{join} --wait=1m"));
        let mut joining = host.world.spawn("joining", &mut command);
        joining.await_output("waiting for the cluster for up to 1m");
        let _first = host.start(start);
        joining.await_ready();
    }
}

#[test]
fn join_reaches_a_secure_node_that_has_only_bound_its_port() {
    let world = World::new();
    let address = world.addresses("n1").client;
    require!(probe(STRACE));
    let slow_disk = world.strace("fsync", "delay_enter=100ms:when=1..8");
    let _first = world.launch_with("n1", slow_disk, "start --tls");
    wait_for("the port is bound", || {
        std::net::TcpStream::connect(address).is_ok()
    });
    world
        .launch("n2", format!("join {address} --wait=1m"))
        .ready();
}

#[test]
fn join_gives_up_after_the_time_that_it_announces() {
    let start = Instant::now();
    let output = World::new().server("join");
    output.failed(3, "node_not_found");
    assert_contains(&output.stderr, "waiting for the cluster for up to 10s");
    assert!(start.elapsed() >= Duration::from_secs(10));
}

#[test]
fn join_refuses_a_time_in_place_of_the_host() {
    World::new().server("join --wait 5m").failed(2, "--wait=5m");
}

#[test]
fn node_is_registered_by_its_first_write() {
    let world = World::new();
    let mut nodes = Vec::new();
    for (name, verb) in [("n1", "start"), ("n2", "join"), ("n3", "join")] {
        nodes.push(world.launch(name, verb));
        let mut kv = Kv::connect(&world.addresses(name).client.to_string());
        wait_for("the node serves", || kv.put("k", "v").is_ok());
        assert!(world.running().iter().any(|it| it.name == name), "{name}");
    }
}
