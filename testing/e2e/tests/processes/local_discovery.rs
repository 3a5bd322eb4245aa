//! The tools find a host's nodes in any environment, and its cluster when those nodes are down.

use std::path::Path;
use std::process::Command;

use hstore_client::local::Registry;
use hstore_harness::world::{
    Host, Network, Signal, assert_contains, cli_binary, require, server_binary, wait_for,
};

use crate::hosts::{START, token_of};

/// Hides the real runtime directories, and starts a login session with an empty one.
const LOG_IN: &str = "mount -t tmpfs none /run; mkdir -p /run/user/0";

/// Returns a command that uses the default registry, outside of a login session.
fn in_cron(host: &Host, program: &Path, args: &str) -> Command {
    let mut command = host.command(program, args);
    command
        .env_remove("HSTORE_RUNTIME_DIR")
        .env_remove("XDG_RUNTIME_DIR")
        .env("TMPDIR", host.world.dir());
    command
}

fn in_session(host: &Host, program: &Path, args: &str) -> Command {
    let mut command = in_cron(host, program, args);
    command.env("XDG_RUNTIME_DIR", "/run/user/0");
    command
}

#[test]
fn secure_node_is_found_under_cron_and_after_a_logout() {
    for (setup, uses_home) in [
        ("", true),
        ("mkdir .local; mount -t tmpfs -o ro none .local", false),
        ("chown 1 .", false),
    ] {
        let host = require!(Host::isolated());
        let world = &host.world;
        let server = server_binary();
        let cli = cli_binary();
        host.shell(&format!("{LOG_IN}; {setup}"));
        let mut node = world.spawn("node", &mut in_session(&host, &server, "start --tls"));
        node.await_output("cluster id");
        assert_eq!(world.path(".local/state").exists(), uses_home, "{setup}");
        host.shell(LOG_IN);
        world.run(&mut in_cron(&host, &cli, "set k v")).ok();
        world
            .run(&mut in_session(&host, &server, "stop --all"))
            .ok();
        assert_eq!(node.await_exit(), 0);
    }
}

#[test]
fn node_with_only_a_session_record_is_found_under_cron() {
    let host = require!(Host::isolated());
    host.shell(LOG_IN);
    let mut start = host.command(server_binary(), "start --tls");
    start.env("HSTORE_RUNTIME_DIR", "/run/user/0/hstore");
    let mut node = host.world.spawn("node", &mut start);
    node.await_output("cluster id");
    assert!(!host.world.path(".local").exists());
    host.world
        .run(&mut in_cron(&host, &cli_binary(), "set k v"))
        .ok();
}

#[test]
fn hosts_that_share_a_home_directory_see_only_their_own_nodes() {
    let host = require!(Host::isolated());
    let world = &host.world;
    let server = server_binary();
    host.shell(LOG_IN);
    let mut node = world.spawn("node", &mut in_session(&host, &server, "start"));
    node.await_output("cluster id");
    host.shell(&format!("{LOG_IN}; hostname other"));
    world
        .run(&mut in_session(&host, &server, "stop --all"))
        .ok();
    host.cli("set k v").ok();
}

#[test]
fn doctor_asks_the_peers_of_a_hung_or_dead_node() {
    let (_network, [a, b, c]) = require!(Network::with_hosts());
    let founder = a.start(format!("{START} --name first"));
    let join = format!("join --token {}", token_of(&a));
    let others = [b.start(&*join), c.start(&*join)];
    let registry = Registry::at(a.world.path("runtime"));
    wait_for("the peers are recorded", || {
        registry.peers(&registry.known()[0]).len() == 2
    });
    for (signal, finding) in [
        (
            Signal::STOP,
            "problem[node_silent]: first is not responding: its process",
        ),
        (
            Signal::KILL,
            "problem[node_down]: first is down: its process",
        ),
    ] {
        founder.signal(signal).unwrap();
        wait_for(finding, || {
            let report = a.cli("doctor");
            report.code == 1 && report.stdout.contains(finding)
        });
    }
    a.cli(format!("-h {} set k v", b.ip)).ok();
    a.server(format!("-h {} list", b.ip)).ok();
    drop(others);
    let report = a.cli("doctor");
    assert_eq!(report.code, 5);
    assert_contains(&report.stdout, "10.77.0.3:2379");
}

#[test]
fn second_cluster_explains_its_port_and_is_selected_by_name() {
    let host = require!(Host::isolated());
    let mut first = host.start("start --data old --cluster one");
    assert!(!first.output().contains("etcdctl"));
    first.kill();
    let mut second = host.start("start --name two --cluster two");
    assert_contains(&second.output(), "point etcdctl and curl to 127.0.0.1:2381");
    assert_contains(&second.output(), "old reserves that port");
    second.kill();
    host.cli("doctor").failed(4, "several_clusters");
    assert_contains(&host.cli("doctor --cluster two").stdout, "two is down");
}
