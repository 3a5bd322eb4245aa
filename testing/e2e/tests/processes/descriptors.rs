//! A node at its connection limit or its open file limit.

use std::fs;
use std::net::TcpStream;

use hstore_harness::flood::watch_until_refused;
use hstore_harness::world::*;
use tonic::Code;

use crate::doctor::await_finding;
use crate::etcd_mode::{client, etcd};

const CLIENT_LIMIT: &str = r#"hstore_connections_limit{kind="client"}"#;

fn launch_limited(world: &World, limit: u32, flags: &str) -> Node {
    let mut command = world.command("prlimit", format!("--nofile={limit}"));
    command.arg(server_binary());
    world.launch_with("n1", command, format!("start {flags}"))
}

pub(crate) fn metric(address: &str, series: &str) -> Option<i64> {
    let (_, text) = http(address, "GET /metrics", "");
    let value = text.lines().find_map(|line| line.strip_prefix(series))?;
    value.trim().split('.').next()?.parse().ok()
}

fn hits(address: &str, kind: &str) -> Option<i64> {
    metric(
        address,
        &format!("hstore_connection_limit_hits_total{{kind=\"{kind}\"}}"),
    )
}

#[test]
fn full_node_refuses_clients_but_serves_health_checks_and_administration() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let node = world.start("n1", "--max-connections 8");
    let address = node.address();
    let mut watches = Vec::new();
    wait_for("watches hold every slot", || {
        watches.extend(watch_until_refused(&address).unwrap());
        watches.len() == 8
    });
    let (status, body) = http(&address, "GET /read/k", "");
    assert_eq!(status, 503);
    assert_contains(&body, "too many client connections");
    let mut surplus = node.kv();
    for _ in 0..50 {
        assert_code(
            &surplus.put("k", "v").unwrap_err(),
            Code::Unavailable,
            "unreachable",
        );
    }
    assert_contains(
        surplus.get("k").unwrap_err().message(),
        "too many client connections",
    );
    assert!(
        (1..25).contains(
            &node
                .output()
                .matches("maximum of 8 client connections")
                .count()
        )
    );
    assert!(hits(&address, "client") > Some(50));

    wait_for("/health passes", || {
        http(&address, "GET /health", "").0 == 200
    });
    wait_for("etcdctl's check passes", || {
        world.etcdctl(&address, "endpoint health").code == 0
    });
    node.cli("snapshot save backup").ok();
    let (_, help, _) = await_finding(&world, &[&node], "connection_limit", "n1");
    assert_contains(&help, "HSTORE_MAX_CONNECTIONS");

    drop(watches);
    until("the refused connection is served", || {
        surplus.put("k", "v").ok()
    });
}

#[test]
fn silent_connections_stay_within_the_share_of_each_port() {
    let world = World::new();
    let metrics = closed_address();
    let node = launch_limited(
        &world,
        256,
        &format!("--listen-metrics-urls http://{metrics}"),
    )
    .ready();
    let address = node.address();
    let peer = world.addresses("n1").peer.to_string();
    let _watches = watch_until_refused(&address).unwrap();
    let ports = [(&peer, 70), (&metrics, 20), (&address, 40)];
    let targets = ports
        .into_iter()
        .flat_map(|(port, count)| std::iter::repeat_n(port, count));
    let _silent: Vec<_> = targets
        .map(|port| TcpStream::connect(port).unwrap())
        .collect();
    assert_eq!(http(&metrics, "GET /livez", "").0, 200);
    assert!(hits(&address, "peer") > Some(0) && hits(&address, "metrics") > Some(0));
    let _joined = world.join("n2", &node, "");
    assert!(!node.output().contains("os error 24"), "{}", node.output());
}

#[test]
fn open_files_reduce_the_limit_of_clients() {
    let world = World::new();
    // Inherited descriptors stand in for gigabytes of data files.
    let script =
        r#"ulimit -n 400; for _ in {1..200}; do exec {fd}</dev/null; done; exec "$0" "$@""#;
    let mut command = world.command("bash", &["-c", script]);
    command.arg(server_binary());
    let mut node = world.launch_with("n1", command, "start").ready();
    assert!(watch_until_refused(&node.address()).unwrap().len() < 70);
    node.process.await_output("before the data grows further");
    wait_for("doctor warns", || {
        node.cli("doctor --json")
            .stdout
            .contains("of 400 descriptors")
    });
}

#[test]
fn clients_give_up_their_descriptors_in_a_shortage() {
    let world = World::new();
    let node = launch_limited(&world, 512, "").ready();
    let watches = watch_until_refused(&node.address()).unwrap();
    assert!(watches.len() > 200, "{}", watches.len());
    node.process.limit_open_files(200).unwrap();
    wait_for("descriptors are free", || {
        node.process
            .open_fds("wal")
            .is_ok_and(|(_, open)| open < 168)
    });
    assert!(metric(&node.address(), CLIENT_LIMIT).unwrap() < 100);
}

#[test]
fn storage_waits_for_a_descriptor() {
    let world = World::new();
    let mut node = launch_limited(&world, 512, "--snapshot-log-bytes 64KiB").ready();
    let mut kv = node.kv();
    kv.put("a", "1").unwrap();
    node.process.limit_open_files(3).unwrap();
    let _may_time_out = kv.put("b", noise(1, 1 << 20));
    node.process
        .await_output("storage is waiting for a file descriptor");
    node.process.limit_open_files(512).unwrap();
    until("writes succeed", || kv.put("c", "1").ok());
    node.stop();
}

#[test]
fn limit_that_is_too_low_is_refused_at_startup() {
    let world = World::new();
    let refuse = |limit, needed| {
        let (_, output) = launch_limited(&world, limit, "").wait_exit();
        assert_contains(
            &output,
            &format!("limit is {limit}, but this node needs at least {needed}"),
        );
        assert_contains(&output, "LimitNOFILE");
    };
    refuse(64, 192);
    assert!(!world.data("n1").exists());
    world.start("n1", "").stop();
    // Earlier releases keep their data in value files.
    for dir in ["snapshots/segments", "store/engine-1/values"] {
        let dir = world.data("n1").join(dir);
        fs::create_dir_all(&dir).unwrap();
        for number in 100..200 {
            fs::write(dir.join(number.to_string()), "").unwrap();
        }
    }
    refuse(256, 330);
}

#[test]
fn default_limit_with_etcd_flags_follows_memory_and_descriptors() {
    let world = World::new();
    let mut node = world.spawn(
        "a",
        etcd(&world, "a", "http", "").env("HSTORE_MEMORY_BYTES", "4GiB"),
    );
    node.await_output("ready to serve client requests");
    let [files, clients] =
        ["process_max_fds", CLIENT_LIMIT].map(|name| metric(&client(&world, "a"), name).unwrap());
    assert!(
        (8192.min(files / 2)..=8192).contains(&clients),
        "{clients} of {files}"
    );
}
