//! Tests of `Idempotency-Key` and TTLs on every route, over a real socket.

use serde_json::json;

use crate::testing::*;
use crate::web::route::Route;
use crate::web::router::Router;

const PAIR: &str = r#"{"key":"k","value":1}"#;

/// A request to each route that writes the key `k`. Deletes have no body.
const WRITES: [(&str, &str); 13] = [
    ("POST /write", PAIR),
    ("POST /update", PAIR),
    ("POST /v0/kv", r#"{"key":"aw==","value":"MQ=="}"#),
    ("POST /change/k", r#"{"function":"increment"}"#),
    ("PUT /write/k", "1"),
    ("PUT /update/k", "1"),
    ("PUT /api/k", "1"),
    ("PATCH /api/k", "1"),
    ("GET /delete/k", ""),
    ("DELETE /delete/k?prefix", ""),
    ("DELETE /read/k", ""),
    ("DELETE /api/k", ""),
    ("DELETE /v0/kv/key/k", ""),
];

async fn call(world: &World, request: &str, headers: &[&str], body: &str) -> HttpReply {
    let (method, path) = request.split_once(' ').unwrap();
    let headers = [headers, &["content-type: application/merge-patch+json"]].concat();
    send(world.address, method, path, &headers, body.as_bytes()).await
}

#[tokio::test]
async fn writes_honor_a_key_and_other_routes_ignore_it() {
    let world = world().await;
    world.put("k", "7").await;
    for (request, body) in WRITES {
        let header = format!("idempotency-key: {request}");
        let first = call(&world, request, &[&header], body).await;
        assert_eq!(first.status, 200, "{request}: {first:?}");
        world.put("k", "7").await;
        let again = call(&world, request, &[&header], body).await;
        assert_eq!(
            (&again.body, again.header("etag")),
            (&first.body, first.header("etag"))
        );
        if !request.starts_with("PATCH") && !request.contains("/change/") {
            let other = call(&world, "PUT /write/k", &[&header], "2").await;
            other.assert_problem(400, "invalid_argument");
            assert_eq!(other.json()["reason"], "idempotency_key_reused");
        }
        assert_eq!(call(&world, "GET /api/k", &[&header], "").await.body, "7");
    }
    let put = call(
        &world,
        "POST /v3/kv/put",
        &["idempotency-key: a"],
        r#"{"key":"aw=="}"#,
    )
    .await;
    assert_eq!(put.status, 200);
    let router = Router::new(&[]);
    for Route { verb, path, .. } in router.routes().filter(|route| route.has_effects) {
        let path = path.replace("{*key}", "k").replace(['{', '}'], "");
        let request = format!("{} {path}", verb.as_str());
        if !WRITES.iter().any(|(write, _)| write.starts_with(&request)) {
            let prefixes = ["/cluster", "/functions", "/login", "/plans"];
            assert!(prefixes.iter().any(|it| path.starts_with(it)), "{request}");
        }
    }
    let body = r#"{"cluster":{"quota-bytes":"1GiB"}}"#;
    let reply = call(
        &world,
        "PATCH /cluster/config",
        &["idempotency-key: a"],
        body,
    )
    .await;
    assert_eq!(reply.status, 200, "{reply:?}");
}

#[tokio::test]
async fn metrics_report_the_capacity_used_by_keys() {
    let world = world().await;
    let usage = async || {
        let body = call(&world, "GET /metrics", &[], "").await.body;
        let (_, rest) = body
            .split_once("\nhstore_idempotency_usage_ratio ")
            .unwrap();
        rest.lines().next().unwrap().to_owned()
    };
    assert_eq!(usage().await, "0");
    // The gauge counts thousandths, and one holds fewer than 2,000 keys.
    for key in 0..2000 {
        let header = format!("idempotency-key: {key}");
        assert_eq!(
            call(&world, "PUT /api/k", &[&header], "1").await.status,
            200
        );
        if key % 100 == 0 && usage().await != "0" {
            break;
        }
    }
    assert_eq!(usage().await, "0.001");
}

#[tokio::test]
async fn failed_condition_is_repeated_and_is_part_of_the_request() {
    let world = world().await;
    let headers = ["idempotency-key: a", "if-match: *"];
    for (query, headers, status) in [
        ("", &headers[..], 412),
        ("", &[], 200),
        ("", &headers, 412),
        ("", &headers[..1], 400),
        ("?ttl=900", &headers, 400),
    ] {
        let reply = call(&world, &format!("PUT /write/k{query}"), headers, "v").await;
        assert_eq!(reply.status, status, "{query} {headers:?}: {reply:?}");
    }
}

#[tokio::test]
async fn every_write_takes_a_ttl_and_the_key_has_one_lease() {
    let world = world().await;
    for (ttl, (request, body)) in (1000..).zip(&WRITES[..8]) {
        let mut forms = vec![(format!("{request}?ttl={ttl}"), (*body).to_owned())];
        if request.starts_with("POST") {
            forms.push((
                (*request).to_owned(),
                body.replace('}', &format!(r#","ttl":{ttl}}}"#)),
            ));
        }
        for (request, body) in forms {
            world.put("k", "7").await;
            let reply = call(&world, &request, &[], &body).await;
            assert_eq!(reply.status, 200, "{request}: {reply:?}");
            let lease = json!({"ID": call(&world, "GET /read/k", &[], "").await.json()["lease"]});
            let state = call(&world, "POST /v3/lease/timetolive", &[], &lease.to_string()).await;
            assert_eq!(state.json()["grantedTTL"], ttl.to_string(), "{request}");
            let all = call(&world, "POST /v3/lease/leases", &[], "{}").await;
            assert_eq!(all.json()["leases"], json!([lease]));
        }
    }
}

#[tokio::test]
async fn invalid_ttl_writes_nothing() {
    let world = world().await;
    for (query, fields) in [
        ("?ttl=0", ""),
        ("?ttl=30s", ""),
        ("?ttl=5", r#","ttl":5"#),
        ("?ttl=5", r#","lease":5"#),
        ("", r#","ttl":0"#),
        ("", r#","ttl":-5"#),
        ("", r#","ttl":2.5"#),
        ("", r#","ttl":9000000001"#),
    ] {
        let body = format!(r#"{{"key":"k","value":"v"{fields}}}"#);
        let reply = call(&world, &format!("POST /write{query}"), &[], &body).await;
        reply.assert_problem(400, "invalid_argument");
        assert!(reply.body.contains("ttl"), "{reply:?}");
    }
    let reply = call(&world, "DELETE /read/k", &[], "").await;
    reply.assert_problem(404, "key_not_found");
    assert!(reply.body.contains("Nothing was deleted"), "{reply:?}");
}
