//! No route ignores a conditional header or `Content-Range`.

use crate::testing::*;
use crate::web::route::{Endpoint, Verb};
use crate::web::router::TABLES;

const OLD_DATE: &str = "Thu, 01 Jan 1970 00:00:10 GMT";

#[tokio::test]
async fn every_route_evaluates_or_refuses_a_false_condition() {
    let world = world().await;
    send(world.address, "PUT", "/write/k", &[], b"1").await;
    let unmodified = format!("if-unmodified-since: {OLD_DATE}");
    let modified = format!("if-modified-since: {OLD_DATE}");
    for route in TABLES.concat() {
        if !matches!(route.endpoint, Endpoint::Handler(_) | Endpoint::OpenApi) {
            continue;
        }
        let mut headers = vec![
            "content-range: bytes 0-0/9",
            "if-match: \"99\"",
            "if-none-match: *",
            &unmodified,
            "if-unmodified-since: never",
        ];
        if route.verb != Verb::Get || route.path.starts_with("/delete") {
            headers.extend([&modified, "if-range: \"99\""]);
        }
        let path = route.path.replace("{*key}", "k").replace(['{', '}'], "");
        let path = path.replace("/nodes/id", "/nodes/99");
        let path = path.replace("/plans/id", "/plans/99");
        let body: &[u8] = match route.path {
            "/write" | "/update" => br#"{"key":"k","value":"2"}"#,
            "/v0/kv" => br#"{"key":"aw==","value":"Mg=="}"#,
            "/cluster/config" => br#"{"cluster":{"log-level":"warn"}}"#,
            _ if route.body.is_some() => b"{}",
            _ => b"",
        };
        let verb = route.verb.as_str();
        for header in headers {
            let reply = send(world.address, verb, &path, &[header], body).await;
            let (name, _) = header.split_once(':').unwrap();
            let is_refused = reply.status == 400 && reply.body.to_lowercase().contains(name);
            assert!(
                is_refused || [304, 412].contains(&reply.status),
                "{verb} {path} with {header}: {reply:?}"
            );
        }
    }
    assert_eq!(get(world.address, "/read/k").await.json()["value"], "1");
}

#[tokio::test]
async fn list_refuses_conditions_except_those_of_a_cache() {
    let world = world().await;
    send(world.address, "PUT", "/write/k", &[], b"1").await;
    let modified = format!("if-modified-since: {OLD_DATE}");
    for path in ["/read", "/read/k?prefix", "/history/k", "/keys", "/"] {
        for (header, status) in [
            ("if-match: \"2\"", 400),
            ("if-none-match: *", 400),
            ("if-none-match: \"2\"", 200),
            ("if-range: \"2\"", 200),
            (&modified, 200),
        ] {
            let reply = send(world.address, "GET", path, &[header], b"").await;
            assert_eq!(reply.status, status, "{path} with {header}");
        }
    }
}
