//! Node lifecycle commands: start, join, list, stop, kill, restart and remove.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use hstore_harness::world::{
    DetachedGuard, Kv, Process, Signal, World, assert_contains, await_leader, closed_address,
    members, parse_json, server_binary, status, until, wait_for,
};

#[test]
fn foreground_start_prints_the_banner_to_stdout() {
    let world = World::new();
    let stdout = world.path("n1.out");
    let addresses = world.addresses("n1");
    let mut command = world.command(server_binary(), "start");
    hstore_harness::launch::hstore(&mut command, "n1", &world.data("n1"), &addresses);
    command.stdout(fs::File::create(&stdout).unwrap());
    let mut process = Process::start_logging_stderr(&mut command, &world.path("n1.err")).unwrap();
    wait_for("the banner is on stdout", || {
        assert!(!process.has_exited());
        fs::read_to_string(&stdout).unwrap().contains("cluster id")
    });
}

#[test]
fn stopped_and_killed_nodes_stay_listed_and_restart() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[0].put("a", "1");
    world.server("stop n2").ok();
    let (code, output) = nodes[1].wait_exit();
    assert_eq!(code, 0, "{output}");
    world.server("kill n3").ok();
    nodes[2].wait_exit();
    let address = nodes[0].address();
    let table = world.server(format!("list --host {address}")).ok();
    for expected in ["n1", "n2", "n3"] {
        assert!(
            table.contains(expected),
            "unreachable members are listed: {table}"
        );
    }
    let rows = nodes[0].members().expect("n1 responds");
    assert_eq!(rows.iter().filter(|row| row.reachable).count(), 1);
    // Both nodes resume from their data directories.
    for node in &mut nodes[1..] {
        node.restart();
        assert_contains(&node.output(), "(resumed)");
    }
    nodes[0].await_voters(3);
    assert_eq!(nodes[2].get("a"), "1");
}

#[test]
fn restart_preserves_settings_of_running_and_stopped_nodes() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    let hstore_links::Addresses { client, peer, .. } = world.addresses("n1");
    let line = format!(
        "start --name n1 --cache-bytes 8MiB --detach --listen {client} --peer-listen {peer}"
    );
    let banner = world.server(line).ok();
    assert_contains(&banner, "cluster id");
    let first = world.running().pop().expect("a detached node");
    let log = first.data.join("server.log");
    assert!(log.exists(), "missing log file {}", log.display());
    let address = first.client_address.clone();
    // An idle connection would delay each graceful stop.
    let kv = || Kv::connect(&address);
    kv().put("a", "1").unwrap();
    let uptime = |address: &str| {
        let process = status(address)?.process?;
        Some(process.uptime_ms)
    };
    until("the uptime exceeds 300 ms", || {
        (uptime(&address)? > 300).then_some(())
    });
    let requested_at = std::time::Instant::now();

    world.server("restart n1").ok();
    let uptime = Duration::from_millis(uptime(&address).expect("n1 has restarted"));
    assert!(uptime <= requested_at.elapsed(), "{uptime:?}");
    assert_eq!(kv().get("a").unwrap(), Some(Bytes::from_static(b"1")));

    world.server("stop n1").ok();
    assert!(world.running().is_empty());
    world.server("restart n1").ok();
    let again = world.running().pop().expect("n1 has restarted");
    assert_eq!(again.client_address, address, "the address is unchanged");
    let store = status(&address).and_then(|status| status.store);
    let capacity = store.expect("store status").cache_capacity_bytes;
    assert_eq!(capacity, 8 << 20, "the settings are preserved");
    assert_eq!(kv().get("a").unwrap(), Some(Bytes::from_static(b"1")));
}

#[test]
fn concurrent_joins_pick_distinct_names_directories_and_ports() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    world.server("start --detach").ok();
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| world.server("join --detach").ok());
        }
    });
    let running = world.running();
    let mut names: Vec<_> = running.iter().map(|node| node.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["n1", "n2", "n3"]);
    for node in &running {
        let data = world.path(&format!("hstore-data/{}", node.name));
        assert_eq!(node.data, data);
    }
    let table = world.server("list").ok();
    assert_eq!(table.matches("follower").count(), 2, "{table}");
    // A second cluster on the same host must be named explicitly.
    let output = world.server("start --detach");
    output.failed(4, "conflict").stderr_has("--cluster");
    let output = world.server("start --detach --cluster other");
    assert_eq!(output.code, 0, "{output:?}");
    let table = world.server("list").ok();
    assert_contains(&table, "CLUSTER");
    world.server("stop --all").ok();
}

#[test]
fn node_moves_and_updates_membership_when_its_port_is_taken() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    world.server("start --detach").ok();
    world.server("join --detach").ok();
    world.server("join --detach").ok();
    let previous = world.running().into_iter().find(|node| node.name == "n3");
    let previous = previous.expect("n3 runs");
    world.server("stop n3").ok();
    // If this fails, another process has taken the port, which has the same effect.
    let _taken = std::net::TcpListener::bind(&previous.peer_address);
    world.server("restart n3").ok();
    let moved = world.running().into_iter().find(|node| node.name == "n3");
    let moved = moved.expect("n3 runs again");
    assert_ne!(moved.peer_address, previous.peer_address);
    let first = world.running().remove(0);
    until("the cluster has the new address", || {
        let rows = members(&first.client_address)?;
        let row = rows.into_iter().find(|row| {
            let member = row.member.as_ref();
            member.is_some_and(|member| member.client_address == moved.client_address)
        })?;
        (row.reachable && row.voter && row.lag == 0).then_some(())
    });
    world.server("stop --all").ok();
}

#[test]
fn failed_detached_start_reports_error_and_exit_code() {
    let world = World::new();
    let _node = world.start("n1", "");
    let output = world.server("start --detach --data data-n1");
    output.failed(4, "data_in_use").stderr_has("n1");
    let output = world.server("--output json start --detach --data data-n1");
    let error = parse_json(&output.stderr);
    assert_eq!(error["error"]["code"], "data_in_use");
}

#[test]
fn join_requires_a_cluster_name_when_several_are_running() {
    let world = World::new();
    let one = world.start("n1", "--cluster one");
    let two = world.start("m1", "--cluster two");
    let output = world.server("join --name n2 --data data-n2");
    output.failed(4, "several_clusters").stderr_has("--cluster");
    output.stderr_has("one").stderr_has("two");
    let _third = world.launch("n2", "join --cluster two").ready();
    two.await_voters(2);
    assert_eq!(one.members().map(|rows| rows.len()), Some(1));
}

#[test]
fn join_through_any_node_and_through_seeds() {
    let world = World::new();
    let first = world.start("n1", "");
    let second = world.join("n2", &first, "");
    // Join through whichever node is the follower.
    let follower = if first.is_leader() { &second } else { &first };
    let _third = world.join("n3", follower, "");
    // A world with a separate registry can find the cluster only through the seeds.
    let elsewhere = World::new();
    let seeds = format!("{},{}", closed_address(), second.address());
    let _fourth = elsewhere
        .launch("n4", format!("join --seeds {seeds}"))
        .ready();
    first.await_voters(4);
}

#[test]
fn removing_the_leader_and_shrinking_to_one_keeps_the_data() {
    let world = World::new();
    let nodes = world.cluster(3, "");
    nodes[0].put("a", "1");
    let leader = await_leader(&nodes);
    let followers: Vec<_> = (0..3).filter(|n| *n != leader).collect();
    let host = nodes[followers[0]].address();
    let name = nodes[leader].name.clone();
    world
        .server(format!("remove {name} --host {host} --yes"))
        .ok();
    nodes[followers[0]].await_voters(2);
    let name = nodes[followers[1]].name.clone();
    world
        .server(format!("remove {name} --host {host} --yes"))
        .ok();
    nodes[followers[0]].await_voters(1);
    let mut kv = nodes[followers[0]].kv();
    kv.put("b", "2").expect("one node is a majority of one");
    assert_eq!(kv.get("a").unwrap(), Some(Bytes::from_static(b"1")));
    let output = world.server(format!("remove nobody --host {host} --yes"));
    output.failed(3, "node_not_found");
}

#[test]
fn second_signal_aborts_graceful_shutdown() {
    let world = World::new();
    let mut nodes = world.cluster(2, "--stop-timeout 60s");
    let mut killed = nodes.pop().expect("two nodes");
    killed.kill();
    // Without its only peer the node cannot transfer leadership. A second signal ends any wait.
    nodes[0].process.signal(Signal::TERM).unwrap();
    // Pending signals are coalesced, so wait until the first one is handled.
    nodes[0].process.await_output("repeat to exit immediately");
    nodes[0].process.signal(Signal::TERM).unwrap();
    let started_at = std::time::Instant::now();
    nodes[0].wait_exit();
    assert!(
        started_at.elapsed() < Duration::from_secs(20),
        "{:?}",
        started_at.elapsed()
    );
}
