//! Every health report agrees with the outcome of real writes.

use std::time::Duration;

use hstore_harness::world::{
    Node, STRACE, TIMEOUT, World, assert_contains, await_leader, code_of, endpoint, host_list,
    http, parse_json, probe, require, runtime, wait_for,
};
use hstore_links::{Addresses, LinkFault, Proxy, between};
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::lease_client::LeaseClient;
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest, RangeRequest, StatusRequest};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tonic::Request;

use crate::doctor::{FEW_CONNECTIONS, await_finding};

#[test]
fn an_isolated_leader_reports_no_quorum_and_tools_use_the_view_of_the_majority() {
    let world = World::with_default_failover();
    let runtime = Runtime::new().unwrap();
    let mut proxy = Proxy::new();
    let mut nodes = world.proxied_cluster(&runtime, &mut proxy, FEW_CONNECTIONS);
    let leader = await_leader(&nodes);
    proxy
        .links()
        .add_rule(between(&[leader as u32 + 1], &[1, 2, 3]), LinkFault::Cut);
    // The tools query the isolated node first.
    nodes.swap(0, leader);
    let hosts = host_list(&nodes);

    assert_node_reports(&world, &nodes[0], false);
    let leaders = nodes[1..]
        .iter()
        .filter(|node| assert_node_reports(&world, node, true));
    assert_eq!(leaders.count(), 1);
    let findings = assert_tools_report(&world, &hosts, &nodes[0], "degraded");
    let isolated = json!([nodes[0].name]);
    for code in ["no_leader", "quorum_risk"] {
        let finding = findings.iter().find(|finding| finding["code"] == code);
        assert_eq!(finding.expect(code)["nodes"], isolated);
    }

    proxy.links().clear_rules();
    wait_for("doctor finds no problem", || {
        world.cli(format!("-h {hosts} doctor")).code == 0
    });
    assert_node_reports(&world, &nodes[0], true);
}

#[test]
fn a_node_that_no_peer_can_reach_is_unhealthy_at_once() {
    let world = World::new();
    let runtime = Runtime::new().unwrap();
    let mut proxy = Proxy::new();
    let mut addresses = Addresses::take(1, true).unwrap();
    addresses.client_told = addresses.client;
    world.reserve("n1", || addresses);
    runtime
        .block_on(async { proxy.add_node(1, &addresses) })
        .unwrap();
    let node = world.start("n1", &format!("--advertise-peer {}", addresses.peer_told));
    let _peer = world.join("n2", &node, "");
    let health = || http(&node.address(), "GET /health", "").0;
    wait_for("the node is healthy", || health() == 200);
    // This ends the proxy, but not the connections that the node has opened.
    drop(runtime);
    assert_eq!(health(), 503);
}

#[test]
fn a_follower_whose_peers_were_killed_reports_no_quorum() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let follower = nodes.remove(nodes.iter().position(|node| !node.is_leader()).unwrap());
    // The leader dies last, so that no election starts.
    nodes.sort_by_cached_key(Node::is_leader);
    drop(nodes);
    assert_node_reports(&world, &follower, false);
    assert_tools_report(&world, &follower.address(), &follower, "no quorum");
}

#[test]
fn a_leader_with_a_hung_disk_hands_over_and_reports_why() {
    require!(probe(STRACE));
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    let mut hung = nodes.remove(await_leader(&nodes));
    let fault = "-f -etrace=fdatasync,fsync -einject=fdatasync,fsync:delay_enter=600s";
    let mut strace = world.command("strace", format!("{fault} -p {}", hung.process.id()));
    let tracer = world.spawn("strace", &mut strace);
    wait_for("another node leads, and the disk is reported", || {
        nodes[0]
            .kv()
            .put_within("k", "v", Duration::from_secs(3))
            .is_ok()
            && nodes.iter().any(Node::is_leader)
            && metric(&hung, "hstore_disk_unhealthy") == 1
    });
    let reason = "unhealthy disk: WAL syncs have";
    let address = hung.address();
    let get = |path: &str| http(&address, &format!("GET {path}"), "");
    hung.process.await_output(reason);
    for (status, body) in [get("/health"), get("/readyz")] {
        assert_eq!(status, 503);
        assert_contains(&body, reason);
    }
    assert_eq!(get("/livez").0, 200);
    assert_contains(
        &await_finding(&world, &[&nodes[0]], "disk_unhealthy", &hung.name).0,
        reason,
    );
    http(
        &nodes[0].address(),
        "POST /v3/lease/grant",
        r#"{"ID":1,"TTL":600}"#,
    );
    wait_for("the node reports no leader", || {
        hung.etcd_status().leader == 0
    });
    let renewal = Runtime::new().unwrap().block_on(async {
        let mut request = Request::new(futures::stream::iter([LeaseKeepAliveRequest { id: 1 }]));
        request
            .metadata_mut()
            .insert("hasleader", "true".parse().unwrap());
        let mut client = LeaseClient::connect(format!("http://{address}"))
            .await
            .unwrap();
        client
            .lease_keep_alive(request)
            .await?
            .into_inner()
            .message()
            .await
    });
    assert_eq!(renewal.unwrap().unwrap().ttl, 600);
    drop(tracer);
    wait_for("the node is ready again", || get("/readyz").0 == 200);
}

#[test]
fn an_empty_store_reports_a_nonzero_size() {
    let world = World::new();
    let node = world.start("n1", "");
    let status = node.etcd_status();
    assert!(
        (1..=status.db_size).contains(&status.db_size_in_use),
        "{status:?}"
    );
    assert_eq!(
        metric(&node, "etcd_mvcc_db_total_size_in_bytes"),
        status.db_size
    );
    assert_eq!(
        metric(&node, "etcd_mvcc_db_total_size_in_use_in_bytes"),
        status.db_size_in_use
    );
}

/// Waits until puts at `node` succeed or fail as `writable` says, and checks that everything the
/// node reports agrees. Returns whether it is the leader.
fn assert_node_reports(world: &World, node: &Node, writable: bool) -> bool {
    let address = node.address();
    let get = |path: &str| http(&address, &format!("GET {path}"), "");
    wait_for("puts and /health have the expected outcome", || {
        let put = node.kv().put_within("k", "v", Duration::from_secs(3));
        put.is_ok() == writable && (get("/health").0 == 200) == writable
    });
    let etcd = node.etcd_status();
    let status = world
        .server(format!("status {address} --output json"))
        .json();
    let dashboard = parse_json(&get("/cluster/status").1);
    let row = row_of(&dashboard["members"], node);
    let mut reports = vec![
        ("/readyz", get("/readyz").0 == 200),
        ("/cluster/health", get("/cluster/health").0 == 200),
        ("Status.leader", etcd.leader != 0),
        ("Status.errors", etcd.errors.is_empty()),
        ("has_leader", metric(node, "etcd_server_has_leader") == 1),
        ("has_quorum", metric(node, "hstore_has_quorum") == 1),
        ("status problems", status["problems"] == json!([])),
        ("dashboard leader", !dashboard["leader"].is_null()),
        ("dashboard row", row["health"] == "ok"),
    ];
    reports.extend(runtime().block_on(accepted_with_hasleader(&address)));
    reports.retain(|(_, healthy)| *healthy != writable);
    assert_eq!(reports, [], "these disagree with puts at {}", node.name);
    assert_eq!(get("/livez").0, 200);
    assert!(!etcd.is_learner);

    let is_leader = etcd.leader == node.record().node_id;
    assert_eq!(metric(node, "etcd_server_is_leader") == 1, is_leader);
    assert_eq!(status["role"] == "leader", is_leader);
    assert_eq!(row["role"] == "leader", is_leader);
    is_leader
}

/// Checks that the tools report `state` and name `isolated`. Returns the findings of `doctor`.
fn assert_tools_report(world: &World, hosts: &str, isolated: &Node, state: &str) -> Vec<Value> {
    world
        .server(format!("list --host {hosts}"))
        .stderr_has(state);
    let list = world.server("list --output json").json();
    assert_eq!(row_of(&list["nodes"], isolated)["health"], "no quorum");
    let [nodes, top, doctor] = ["nodes", "top", "doctor"].map(|subcommand| {
        let report = parse_json(&world.cli(format!("-h {hosts} {subcommand} --json")).stdout);
        assert!(
            report["health"].as_str().unwrap().starts_with(state),
            "{subcommand}: {report}"
        );
        report
    });
    for report in [nodes, top] {
        assert_eq!(row_of(&report["nodes"], isolated)["health"], "no quorum");
    }
    assert_eq!(doctor["worst"] == "outage", state == "no quorum");
    doctor["findings"].as_array().unwrap().clone()
}

/// Sends each kind of request with `hasleader`, and reports which were not rejected.
async fn accepted_with_hasleader(address: &str) -> [(&'static str, bool); 5] {
    fn request<T>(message: T) -> Request<T> {
        let mut request = Request::new(message);
        request
            .metadata_mut()
            .insert("hasleader", "true".parse().unwrap());
        // A request that waited for a leader would outlast the test's own deadline.
        request.set_timeout(2 * TIMEOUT);
        request
    }
    async fn accepted<T>(call: impl Future<Output = tonic::Result<T>>) -> bool {
        let result = tokio::time::timeout(TIMEOUT, call)
            .await
            .expect("a request with hasleader does not wait");
        result
            .inspect_err(|status| assert_eq!(code_of(status).1, "no_quorum"))
            .is_ok()
    }
    let channel = endpoint(address).connect().await.unwrap();
    let mut kv = KvClient::new(channel.clone());
    let mut watches = WatchClient::new(channel.clone());
    let mut maintenance = MaintenanceClient::new(channel);
    let put = |bytes| {
        request(PutRequest {
            key: "k".into(),
            value: vec![0; bytes].into(),
            ..PutRequest::default()
        })
    };
    let range = request(RangeRequest {
        key: "k".into(),
        serializable: true,
        ..RangeRequest::default()
    });
    let watch = watches.watch(request(tokio_stream::pending()));
    let status = maintenance.status(request(StatusRequest {}));
    [
        ("small put", accepted(kv.put(put(1))).await),
        // A body of several frames bypasses the fast path.
        ("large put", accepted(kv.put(put(100_000))).await),
        ("serializable range", accepted(kv.range(range)).await),
        ("watch", accepted(watch).await),
        ("Status", accepted(status).await),
    ]
}

pub(crate) fn metric(node: &Node, name: &str) -> i64 {
    let (_, body) = http(&node.address(), "GET /metrics", "");
    let value = body
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.expect(name).parse().unwrap()
}

#[test]
fn metrics_report_the_disk_space_and_the_voters() {
    let world = World::new();
    let node = world.start("n1", "");
    let size = "hstore_disk_size_bytes";
    wait_for(size, || {
        http(&node.address(), "GET /metrics", "").1.contains(size)
    });
    assert!((1..metric(&node, size)).contains(&metric(&node, "hstore_disk_free_bytes")));
    assert_eq!(metric(&node, "hstore_voters"), 1);
}

fn row_of<'a>(rows: &'a Value, node: &Node) -> &'a Value {
    let mut rows = rows.as_array().unwrap().iter();
    rows.find(|row| row["name"] == node.name).unwrap()
}
