//! Tests of the node endpoints, routing errors and security headers.

use serde_json::json;

use crate::testing::*;

#[tokio::test]
async fn version_reports_etcd_and_hstore_versions() {
    let world = world().await;
    let reply = get(world.address, "/version").await;
    reply.assert_ok("application/json");
    let expected = json!({
        "etcdserver": "3.6.0",
        "etcdcluster": "3.6.0",
        "storage": "3.6.0",
        "hstore": env!("CARGO_PKG_VERSION"),
    });
    assert_eq!(reply.json(), expected);
}

#[tokio::test]
async fn healthy_node_passes_all_checks() {
    let world = world().await;
    for path in [
        "/health",
        "/health?serializable=true",
        "/health?exclude=NOSPACE",
    ] {
        let reply = get(world.address, path).await;
        assert_eq!(reply.status, 200, "{path}");
        assert_eq!(reply.body, r#"{"health":"true","reason":""}"#, "{path}");
    }
    let all_checks = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n\
                 [+]non_learner ok\nok\n";
    for (path, body) in [
        ("/livez", "ok\n"),
        ("/livez?verbose", "[+]serializable_read ok\nok\n"),
        ("/livez/serializable_read", "ok\n"),
        ("/readyz", "ok\n"),
        ("/readyz?verbose", all_checks),
        (
            "/readyz?verbose&exclude=data_corruption&exclude=non_learner&exclude=never",
            "[+]serializable_read ok\n[+]linearizable_read ok\nok\n",
        ),
        (
            "/readyz/data_corruption?verbose",
            "[+]data_corruption ok\nok\n",
        ),
        ("/readyz/linearizable_read", "ok\n"),
        ("/readyz/non_learner", "ok\n"),
        ("/readyz/serializable_read", "ok\n"),
    ] {
        let reply = get(world.address, path).await;
        assert_eq!((reply.status, reply.body.as_str()), (200, body), "{path}");
    }
}

#[tokio::test]
async fn stopped_node_is_unhealthy() {
    let world = world().await;
    world.node.abort();
    let reply = get(world.address, "/health?serializable=true").await;
    assert_eq!(reply.status, 503);
    assert_eq!(reply.json()["health"], "false");
    let reply = get(world.address, "/livez").await;
    assert_eq!(reply.status, 503);
    assert!(
        reply.body.starts_with("[-]serializable_read failed: "),
        "{reply:?}"
    );
}

#[tokio::test]
async fn unknown_path_or_method_returns_problem() {
    let world = world().await;
    for (method, path, status, code) in [
        ("GET", "/page/", 404, "no_such_path"),
        ("GET", "/v1/keys", 404, "no_such_path"),
        ("GET", "/livez/never", 404, "no_such_path"),
        ("GET", "/health/", 404, "no_such_path"),
        ("GET", "//health", 404, "no_such_path"),
        ("GET", "/%68ealth", 404, "no_such_path"),
        ("POST", "/health", 405, "method_not_allowed"),
        ("BREW", "/version", 405, "method_not_allowed"),
    ] {
        let reply = fetch(world.address, method, path, &[]).await;
        assert_eq!(reply.status, status, "{method} {path}");
        assert_eq!(reply.header("content-type"), "application/problem+json");
        let problem = reply.json();
        assert_eq!(problem["code"], code, "{method} {path}");
        assert_eq!(problem["status"], status);
        assert_eq!(problem["type"], format!("urn:hstore:error:{code}"));
        assert!(!problem["detail"].as_str().unwrap().is_empty());
        let allow = if status == 405 {
            "GET, HEAD, OPTIONS"
        } else {
            ""
        };
        assert_eq!(reply.header("allow"), allow);
    }
}

#[tokio::test]
async fn options_lists_methods_and_denies_cors_preflight() {
    let world = world().await;
    let headers = [
        "origin: http://evil.example",
        "access-control-request-method: DELETE",
        "access-control-request-private-network: true",
    ];
    for (path, allow) in [
        ("/version", "GET, HEAD, OPTIONS"),
        ("/v3/kv/put", "POST, OPTIONS"),
        ("/read/a/b", "GET, HEAD, DELETE, OPTIONS"),
        ("/write", "POST, OPTIONS"),
    ] {
        let reply = fetch(world.address, "OPTIONS", path, &headers).await;
        assert_eq!(
            (reply.status, reply.header("allow")),
            (204, allow),
            "{path}"
        );
        let cors = reply
            .header_names()
            .any(|name| name.starts_with("access-control"));
        assert!(!cors, "{reply:?}");
    }
}

#[tokio::test]
async fn head_is_rejected_on_routes_with_side_effects() {
    let world = world().await;
    let reply = fetch(world.address, "HEAD", "/delete/k", &[]).await;
    assert_eq!(
        (reply.status, reply.header("allow")),
        (405, "GET, DELETE, OPTIONS")
    );
}

#[tokio::test]
async fn head_returns_headers_without_body() {
    let world = world().await;
    let reply = fetch(world.address, "HEAD", "/version", &[]).await;
    assert_eq!((reply.status, reply.body.as_str()), (200, ""));
    assert_ne!(reply.header("content-length"), "0");
}

#[tokio::test]
async fn responses_carry_security_headers() {
    let world = world().await;
    let cross_origin = ["origin: http://evil.example"];
    let reply = fetch(world.address, "GET", "/version", &cross_origin).await;
    assert_eq!(reply.status, 200);
    assert_eq!(reply.header("access-control-allow-origin"), "");
    assert_eq!(reply.header("cross-origin-resource-policy"), "same-origin");
    assert_eq!(reply.header("cache-control"), "no-store");
    assert_eq!(reply.header("x-content-type-options"), "nosniff");
    assert!(
        reply
            .header("content-security-policy")
            .starts_with("default-src 'none'")
    );
}

#[tokio::test]
async fn unknown_host_is_rejected() {
    let world = world().await;
    for (host, status) in [("localhost", 200), ("[::1]:1", 200), ("evil.example", 421)] {
        let text = format!("GET /metrics HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        let reply = HttpReply::parse(&exchange(world.address, text.as_bytes()).await);
        assert_eq!(reply.status, status, "{host}");
        if status != 200 {
            assert_eq!(reply.code(), "unknown_host");
            assert!(reply.body.contains("--allowed-hosts"), "{reply:?}");
        }
    }
}

#[tokio::test]
async fn grpc_requires_http2() {
    let world = world().await;
    let headers = ["content-type: application/grpc", "content-length: 0"];
    let reply = fetch(world.address, "POST", "/etcdserverpb.KV/Put", &headers).await;
    reply.assert_problem(501, "unsupported");
}
