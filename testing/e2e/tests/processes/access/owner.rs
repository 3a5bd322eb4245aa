//! Without authentication, only its owner manages a loopback node.

use hstore_harness::world::{Node, OTHER_USER, World, http, probe, require};
use hstore_proto::hstore::v1::AllocateNodeRequest;
use prost::Message as _;

/// Runs curl as another user, and returns the head and the body of the response.
fn curl(world: &World, args: &[&str], body: &[u8]) -> String {
    let mut command = world.command("setpriv", OTHER_USER);
    command.args(["curl", "-si", "--noproxy", "*", "--data-binary", "@-"]);
    let body = std::fs::File::open(world.file("body", body)).unwrap();
    world.run(command.args(args).stdin(body)).stdout
}

fn request(world: &World, node: &Node, line: &str, body: &str) -> String {
    let (method, path) = line.split_once(' ').unwrap();
    let url = format!("http://{}{path}", node.address());
    curl(world, &["-X", method, &url], body.as_bytes())
}

fn call(world: &World, address: &str, method: &str, message: &[u8]) -> String {
    let url = format!("http://{address}/hstore.v1.{method}");
    let grpc = [
        "--http2-prior-knowledge",
        "-H",
        "content-type: application/grpc",
        &url,
    ];
    curl(
        world,
        &grpc,
        &[&[0, 0, 0, 0, message.len() as u8], message].concat(),
    )
}

#[track_caller]
fn assert_refused(response: &str) {
    assert!(
        response.contains("only the user who runs this node"),
        "{response}"
    );
}

#[test]
fn another_user_reaches_only_the_keys() {
    require!(probe(&format!("setpriv {OTHER_USER} curl --version")));
    let world = World::new();
    let nodes = world.cluster(3, "");
    let first = &nodes[0];
    let second = nodes[1].record();
    assert!(request(&world, first, "PUT /write/k", "v").contains("revision"));

    let backup = world.path("chosen");
    let setting = format!(r#"{{"cluster": {{"backup": "{}"}}}}"#, backup.display());
    for (line, body) in [
        ("PATCH /cluster/config", setting.as_str()),
        ("POST /cluster/nodes/1/stop", ""),
        (&format!("POST /cluster/nodes/{}/kill", second.node_id), ""),
        (
            &format!("POST /cluster/nodes/{}/remove", second.node_id),
            "",
        ),
        (
            "POST /v3/cluster/member/add",
            r#"{"peerURLs": ["http://127.0.0.1:1"]}"#,
        ),
        (
            "POST /v3/auth/user/add",
            r#"{"name": "root", "password": "x"}"#,
        ),
        ("POST /v3/auth/enable", "{}"),
    ] {
        assert_refused(&request(&world, first, line, body));
    }
    let join = AllocateNodeRequest {
        incarnation: 7,
        name: "other".to_owned(),
        peer_address: "127.0.0.1:1".to_owned(),
        ..AllocateNodeRequest::default()
    };
    for address in [&second.client_address, &second.peer_address] {
        assert_refused(&call(
            &world,
            address,
            "Cluster/AllocateNode",
            &join.encode_to_vec(),
        ));
    }
    world.server("stop n2 --standby").ok();
    assert_refused(&call(&world, &second.client_address, "Node/Kill", b""));

    world.server("restart n2").ok();
    first.await_voters(3);
    assert_eq!(
        http(&first.address(), "PATCH /cluster/config", &setting).0,
        200
    );
}

#[test]
fn another_user_manages_the_node_with_insecure_or_as_root_of_the_cluster() {
    require!(probe(&format!("setpriv {OTHER_USER} curl --version")));
    let world = World::new();
    let mut open = world.start("n1", "--insecure");
    request(&world, &open, "POST /cluster/nodes/1/stop", "");
    assert_eq!(open.wait_exit().0, 0);

    let mut closed = world.start("n2", "--cluster other");
    closed.enable_auth();
    let url = format!("http://{}/cluster/nodes/1/stop", closed.address());
    curl(&world, &["-u", "root:root", &url], b"");
    assert_eq!(closed.wait_exit().0, 0);
}
