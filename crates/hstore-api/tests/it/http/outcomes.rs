//! What an HTTP error says about its cause, and about the outcome of a write.

use hstore_proto::etcdserverpb::LeaseGrantRequest;

use crate::testing::*;

#[tokio::test]
async fn denial_names_the_missing_permission_and_leaves_the_outcome_open() {
    let (world, _root) = world_with_auth().await;
    let token = world.authenticate("writer", "w").await.unwrap();
    let token = format!("authorization: Bearer {token}");
    for (method, path, body, needs) in [
        ("PUT", "/write/x", "", "write permission on the key x"),
        (
            "GET",
            "/read?prefix=w",
            "",
            "read permission on the prefix w",
        ),
        ("GET", "/watch/w", "", "read permission on the key w"),
        (
            "POST",
            "/v3/kv/range",
            r#"{"key":"dw=="}"#,
            "read permission on the key w",
        ),
        ("POST", "/v3/auth/user/list", "{}", "the root role"),
        ("POST", "/cluster/nodes/1/kill", "", "the root role"),
    ] {
        let reply = send(world.address, method, path, &[&token], body.as_bytes()).await;
        let text = format!("{} {}", reply.header("hstore-detail"), reply.body);
        assert!(
            text.contains(needs) && text.contains("grant"),
            "{path}: {text}"
        );
        assert_eq!(reply.header("hstore-outcome"), "not-evaluated");
    }
}

#[tokio::test]
async fn update_keeps_the_lease_only_on_request_and_a_conflict_is_refused() {
    let world = world().await;
    let grant = LeaseGrantRequest { id: 7, ttl: 600 };
    ok(world.leases().lease_grant(grant).await);
    send(world.address, "PUT", "/write/k?lease=7", &[], b"1").await;
    for (path, lease) in [("/update/k?keep_ttl", Some("7")), ("/update/k", None)] {
        assert_eq!(
            send(world.address, "PUT", path, &[], b"2").await.status,
            200
        );
        assert_eq!(
            get(world.address, "/read/k").await.json()["lease"].as_str(),
            lease
        );
    }
    let reply = send(
        world.address,
        "PUT",
        "/update/k",
        &["if-match: \"1\""],
        b"3",
    )
    .await;
    assert_eq!(
        (reply.status, reply.header("hstore-outcome")),
        (412, "refused")
    );
}
