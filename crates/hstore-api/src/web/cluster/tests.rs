//! Tests of the `/cluster` endpoints.

use std::sync::Arc;

use hstore_core::auth::Principal;
use hstore_core::id::{Incarnation, NodeId};
use hstore_core::membership::Member;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

use super::hub::Hub;
use crate::testing::*;

#[tokio::test]
async fn status_endpoints_describe_cluster_and_members() {
    let world = world().await;
    let reply = get(world.address, "/cluster/status").await;
    reply.assert_ok("application/json");
    let reply = reply.json();
    assert_eq!(reply["cluster"]["name"], "test");
    assert_eq!(reply["via"], 1);
    assert_eq!(reply["leader"], 1);
    assert_eq!(reply["health"]["sentence"], "healthy; tolerates no failure");
    assert_eq!(reply["members"][0]["state"], "up");
    assert_eq!(reply["members"][0]["last_contact_ms"], 0);
    let health = get(world.address, "/cluster/health").await;
    assert_eq!(health.status, 200);
    assert_eq!(health.json()["level"], "healthy");
    let nodes = get(world.address, "/cluster/nodes").await.json();
    assert_eq!(nodes["members"].as_array().unwrap().len(), 1);
    let one = get(world.address, "/cluster/nodes/1").await.json();
    assert_eq!(one["name"], "one");
    assert_eq!(one["role"], "leader");
    let error = get(world.address, "/cluster/nodes/9").await;
    error.assert_problem(404, "node_not_found");
    let error = get(world.address, "/cluster/nodes/one").await;
    error.assert_problem(400, "invalid_argument");
}

#[tokio::test]
async fn stats_history_is_served_only_for_members() {
    let world = world().await;
    let rows = async {
        loop {
            let reply = get(world.address, "/cluster/nodes/1/past").await;
            reply.assert_ok("application/json");
            let reply = reply.json();
            assert_eq!(reply["node"], 1);
            assert_eq!(reply["interval_ms"], 3000);
            let rows = reply["rows"].as_array().unwrap().clone();
            if !rows.is_empty() {
                return rows;
            }
        }
    };
    let rows = within(rows).await;
    assert!(rows[0]["ago_ms"].is_u64() && rows[0]["resident_bytes"].as_u64().unwrap() > 0);
    let error = get(world.address, "/cluster/nodes/9/past").await;
    error.assert_problem(404, "node_not_found");
}

#[tokio::test]
async fn events_stream_state_then_changes_until_node_stops() {
    let world = world().await;
    let stream = TcpStream::connect(world.address).await.unwrap();
    let mut lines = BufReader::new(stream);
    let request = format!(
        "GET /cluster/events HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n\r\n",
        world.address
    );
    lines.write_all(request.as_bytes()).await.unwrap();
    let mut next = async || -> (String, Value) {
        let mut name = String::new();
        loop {
            let mut line = String::new();
            let read = within(lines.read_line(&mut line)).await;
            assert!(read.unwrap() > 0, "the stream ended");
            if let Some(value) = line.strip_prefix("event: ") {
                value.trim().clone_into(&mut name);
            }
            if let Some(value) = line.strip_prefix("data: ") {
                return (name, serde_json::from_str(value).unwrap());
            }
        }
    };
    let (name, state) = next().await;
    assert_eq!((&name[..], &state["leader"]), ("state", &Value::from(1)));
    assert_eq!(state["elections"][0]["leader"], 1);
    let (name, caller) = next().await;
    assert_eq!(
        (&name[..], &caller["may_administer"]),
        ("caller", &Value::from(true))
    );
    // The statistics change every second, which triggers a `change` event.
    let (mut name, mut change) = next().await;
    while name == "heartbeat" {
        (name, change) = next().await;
    }
    assert_eq!(&name[..], "change");
    assert_eq!(change["members"][0]["id"], 1);
    assert!(change.get("cluster").is_none(), "{change}");
    world.node.abort();
    while let Ok(read) = timeout(TEST_TIMEOUT, lines.read_line(&mut String::new())).await {
        if read.unwrap_or(0) == 0 {
            return;
        }
    }
    panic!("the stream outlives its node");
}

#[tokio::test]
async fn member_actions_require_same_origin_post() {
    let world = world().await;
    for action in ["stop", "restart", "kill"] {
        let path = format!("/cluster/nodes/1/{action}");
        let headers = ["origin: http://evil.example"];
        let error = fetch(world.address, "POST", &path, &headers).await;
        error.assert_problem(403, "cross_origin");
        let error = get(world.address, &path).await;
        assert_eq!(error.code(), "method_not_allowed");
        let reply = fetch(world.address, "POST", &path, &["content-length: 0"]).await;
        assert_eq!(reply.status, 200);
        assert_eq!(reply.json()["done"], action);
    }
    assert_eq!(world.lifecycle_actions(), ["stop", "restart", "kill"]);
    for action in [
        "stop", "start", "transfer", "demote", "promote", "remove", "kill", "restart",
    ] {
        let path = format!("/cluster/nodes/9/{action}");
        let error = fetch(world.address, "POST", &path, &["content-length: 0"]).await;
        error.assert_problem(404, "node_not_found");
    }
}

#[tokio::test]
async fn snapshot_downloads_as_attachment() {
    let world = world().await;
    let headers = ["sec-fetch-site: cross-site"];
    let error = fetch(world.address, "GET", "/cluster/snapshot", &headers).await;
    assert_eq!(error.code(), "cross_origin");
    let headers = ["content-length: 0"];
    let reply = fetch(world.address, "POST", "/cluster/snapshot", &headers).await;
    reply.assert_ok("application/octet-stream");
    assert!(
        reply
            .header("content-disposition")
            .starts_with("attachment")
    );
    assert!(reply.body.len() > 512);
}

#[tokio::test]
async fn logs_endpoint_validates_and_applies_parameters() {
    let world = world().await;
    let reply = get(world.address, "/cluster/nodes/1/logs?limit=10")
        .await
        .json();
    assert!(reply["lines"].as_array().unwrap().len() <= 10);
    let last = reply["last"].as_u64().unwrap();
    let reply = get(
        world.address,
        &format!("/cluster/nodes/1/logs?after={last}"),
    )
    .await;
    assert_eq!(reply.status, 200);
    for path in [
        "/cluster/nodes/1/logs?after=x",
        "/cluster/nodes/1/logs?limit=0",
    ] {
        assert_eq!(get(world.address, path).await.code(), "invalid_argument");
    }
}

#[tokio::test]
async fn subscriber_count_is_limited() {
    let world = world().await;
    let hub = Hub::new(
        world.node.clone(),
        Arc::new(MockLifecycle::default()),
        Arc::default(),
    );
    let held: Vec<_> = (0..64).map(|_| hub.subscribe().unwrap()).collect();
    assert!(hub.subscribe().is_none());
    drop(held);
    assert!(hub.subscribe().is_some());
}

#[tokio::test]
async fn unreachable_member_is_listed_and_forwarded_requests_fail() {
    let world = world().await;
    // A socket that is bound but not listening refuses connections.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let id = add_member(&world, closed.local_addr().unwrap().to_string()).await;
    let row = get(world.address, &format!("/cluster/nodes/{id}"))
        .await
        .json();
    assert_eq!(
        (&row["state"], &row["vitals"]),
        (&Value::from("down"), &Value::Null)
    );
    assert_eq!(row["voter"], false);
    let health = get(world.address, "/cluster/health").await.json();
    assert_eq!(
        health["sentence"],
        "1 node is unreachable; tolerates no failure"
    );
    for action in ["stop", "restart"] {
        let path = format!("/cluster/nodes/{id}/{action}");
        let error = fetch(world.address, "POST", &path, &["content-length: 0"]).await;
        error.assert_problem(503, "unreachable");
    }
    let error = get(world.address, &format!("/cluster/nodes/{id}/logs")).await;
    assert_eq!(error.code(), "unreachable");
}

#[tokio::test]
async fn killing_a_hung_member_fails() {
    let world = world().await;
    let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let id = add_member(&world, hung.local_addr().unwrap().to_string()).await;
    let path = format!("/cluster/nodes/{id}/kill");
    let reply = fetch(world.address, "POST", &path, &["content-length: 0"]).await;
    reply.assert_problem(503, "unreachable");
}

#[tokio::test]
async fn request_is_not_forwarded_to_another_member_at_the_address() {
    let secure = secure_world(hstore_tls::TlsMode::Required).await;

    let address = secure.world.address;
    let id = add_member(&secure.world, address.to_string()).await;
    let line = format!("GET /cluster/nodes/{id}/logs");
    let reply = https(address, &secure.user("root"), &line, &[], "").await;
    reply.assert_problem(412, "cluster_mismatch");
}

#[tokio::test]
async fn doctor_has_the_privileges_of_its_caller() {
    let secure = secure_world(hstore_tls::TlsMode::Required).await;
    let address = secure.world.address;
    secure.enable_auth().await;
    secure.world.add_user("", "plain", "p").await;
    let password = ["authorization: Basic cGxhaW46cA=="];
    for (tls, headers, user) in [
        (secure.listed_user("plain").await, &[][..], "plain"),
        (secure.user("root"), &password, "plain"),
        (secure.user("root"), &[], "root"),
    ] {
        let caller = https(address, &tls, "GET /cluster/whoami", headers, "")
            .await
            .json();
        assert_eq!(caller["user"], user);
        assert_eq!(caller["may_administer"], user == "root");
        let reply = https(address, &tls, "POST /cluster/doctor", headers, "").await;
        let node = &reply.json()["nodes"][0];
        assert_eq!(node["clock_ahead_us"].is_i64(), user == "root", "{reply:?}");
        assert_eq!(
            reply.body.contains("require root"),
            user != "root",
            "{reply:?}"
        );
    }
}

async fn add_member(world: &World, address: String) -> NodeId {
    let deadline = Instant::now() + TEST_TIMEOUT;
    let incarnation = Incarnation(9);
    let allocated = world
        .node
        .allocate(&Principal::Node, incarnation, &address, deadline);
    let id = allocated.await.unwrap().node;
    let member = Member {
        name: "two".to_owned(),
        started_as: None,
        peer_address: address.clone(),
        client_address: address,
        incarnation,
    };
    let _join = world.node.add_member(id, member, deadline);
    let mut state = world.node.leader_state();
    let joined = state.wait_for(|state| state.membership.members.contains_key(&id));
    drop(within(joined).await.unwrap());
    id
}
