//! Access control tests that call every route as every kind of caller.

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::methods::{AccessLevel, Method};
use crate::testing::*;
use crate::web::route::{Endpoint, Route, Verb};
use crate::web::router::Router;
use crate::web::router::TABLES;

/// Returns the routes that are authorized before their handler runs.
fn handler_routes() -> Vec<Route> {
    let router = Router::new(&[]);
    let has_handler =
        |route: &&Route| matches!(route.endpoint, Endpoint::Handler(_) | Endpoint::OpenApi);
    let routes: Vec<Route> = router.routes().filter(has_handler).copied().collect();
    assert!(routes.len() >= 10);
    routes
}

fn path(route: &Route) -> String {
    route
        .path
        .replace("{*key}", "w")
        .replace("{id}", "1")
        .replace("{name}", "f")
}

fn body(route: &Route) -> &'static [u8] {
    match (route.verb, route.body) {
        (_, None) => b"",
        (Verb::Put, _) => b"1",
        (Verb::Get | Verb::Post | Verb::Patch | Verb::Delete, Some(_)) => {
            b"{\"key\":\"w\",\"value\":\"v\"}"
        }
    }
}

/// Calls a route. Reads an error in full, but only the headers of a success, which may be a stream.
async fn probe(world: &World, route: &Route, head: &str) -> HttpReply {
    let body = body(route);
    let head = format!(
        "{} {} HTTP/1.0\r\n{head}content-length: {}\r\n\r\n",
        route.verb.as_str(),
        path(route),
        body.len()
    );
    let mut stream = TcpStream::connect(world.address).await.unwrap();
    // The server may reject the request and close before the write completes.
    let _error = stream.write_all(&[head.as_bytes(), body].concat()).await;
    let is_success =
        |bytes: &[u8]| bytes.starts_with(b"HTTP/1.0 2") && contains(bytes, b"\r\n\r\n");
    HttpReply::parse(&read_until(&mut stream, is_success).await)
}

#[tokio::test]
async fn every_route_enforces_its_access_level() {
    let (world, root) = world_with_auth().await;
    let routes = handler_routes();
    for (caller, token) in &world.callers(root).await {
        let header = &match token.as_str() {
            "" => String::new(),
            token => format!("authorization: Bearer {token}\r\n"),
        };
        for route in &routes {
            let reply = probe(&world, route, header).await;
            let code = if reply.status >= 400 {
                reply.code()
            } else {
                String::new()
            };
            let context = format!("{caller} {:?} {}: {reply:?}", route.verb, route.path);
            assert!(reply.status >= 200, "{context}");
            let unauthenticated = ["user_empty", "invalid_auth_token"].contains(&code.as_str());
            match (*caller, route.access) {
                (_, AccessLevel::Anyone) | ("root", _) => {
                    assert!(!unauthenticated && code != "permission_denied", "{context}");
                }
                ("anonymous", _) => assert_eq!((reply.status, code.as_str()), (401, "user_empty")),
                ("plain" | "writer", AccessLevel::Root) => {
                    assert_eq!(code, "permission_denied", "{context}");
                }
                ("plain" | "writer", _) => assert!(!unauthenticated, "{context}"),
                _bad_token => {
                    let error = (reply.status, code.as_str());
                    assert_eq!(error, (401, "invalid_auth_token"), "{context}");
                    assert_eq!(reply.header("www-authenticate"), "Bearer");
                }
            }
        }
    }
}

#[tokio::test]
async fn key_access_follows_role_permissions() {
    let (world, _root) = world_with_auth().await;
    let token = world.authenticate("writer", "w").await.unwrap();
    let token = format!("authorization: bearer {token}");
    for (method, path, status) in [
        ("PUT", "/write/w", 200),
        ("PUT", "/write/x", 403),
        ("GET", "/read/w", 403),
        ("GET", "/read", 403),
        // An update also requires read permission.
        ("PUT", "/update/w", 403),
        ("GET", "/watch/w", 403),
        ("GET", "/delete/x", 403),
        ("GET", "/history/w", 403),
        ("GET", "/keys?prefix=w", 403),
        ("GET", "/api/w", 403),
        ("DELETE", "/api/x", 403),
        ("GET", "/v0/kv/key/dw==", 403),
        ("DELETE", "/v0/kv/key/eA==", 403),
        ("DELETE", "/read/w", 200),
    ] {
        let reply = send(world.address, method, path, &[&token], b"v").await;
        assert_eq!(reply.status, status, "{method} {path}: {reply:?}");
        if status == 403 {
            assert_eq!(reply.code(), "permission_denied");
        }
    }
}

#[tokio::test]
async fn basic_credentials_are_verified_per_request() {
    use base64::Engine as _;
    let basic = |pair: &str| {
        let pair = base64::engine::general_purpose::STANDARD.encode(pair);
        format!("authorization: Basic {pair}")
    };
    let (world, _root) = world_with_auth().await;
    let root = basic(&format!("root:{ROOT_PASSWORD}"));
    let wrong = basic("root:wrong");
    for (header, status, code) in [
        (root.as_str(), 200, ""),
        (wrong.as_str(), 401, "auth_failed"),
        ("authorization: Basic ~", 400, "invalid_argument"),
        ("authorization: basic cm9vdA==", 400, "invalid_argument"),
    ] {
        let reply = send(world.address, "PUT", "/write/a", &[header], b"v").await;
        assert_eq!(reply.status, status, "{header}: {reply:?}");
        if status != 200 {
            assert_eq!(reply.code(), code);
        }
    }
    // With authentication disabled, credentials are ignored, as tokens are.
    let open = crate::testing::world().await;
    let reply = send(open.address, "PUT", "/write/a", &[&wrong], b"v").await;
    assert_eq!(reply.status, 200, "{reply:?}");
}

/// Includes `GET` routes with side effects.
#[tokio::test]
async fn routes_with_side_effects_reject_cross_origin_requests() {
    let world = world().await;
    let mut with_effects = 0;
    for route in handler_routes() {
        for header in [
            "sec-fetch-site: cross-site\r\n",
            "origin: http://evil.example\r\n",
        ] {
            let reply = probe(&world, &route, header).await;
            if route.has_effects {
                with_effects += 1;
                assert_eq!(reply.status, 403, "{}: {reply:?}", route.path);
                assert_eq!(reply.code(), "cross_origin");
            } else {
                assert_ne!(reply.status, 403, "{}: {reply:?}", route.path);
            }
            assert_eq!(reply.header("access-control-allow-origin"), "");
        }
    }
    assert!(with_effects >= 10);
    let reply = send(world.address, "GET", "/read", &[], b"").await;
    assert_eq!(reply.json()["count"], 0, "something was written: {reply:?}");
}

/// Over plain HTTP, a browser sends no origin information when it loads an image.
#[tokio::test]
async fn cross_site_image_cannot_delete_key() {
    let world = world().await;
    let reply = send(world.address, "PUT", "/write/k", &[], b"v").await;
    assert_eq!(reply.status, 200, "{reply:?}");
    let browser = ["user-agent: Mozilla/5.0"];
    let reply = send(world.address, "GET", "/delete/k", &browser, b"").await;
    reply.assert_problem(403, "cross_origin");
    let reply = send(world.address, "GET", "/read/k", &browser, b"").await;
    assert_eq!(reply.status, 200, "{reply:?}");
    let program = ["user-agent: curl/8.5.0"];
    let reply = send(world.address, "GET", "/delete/k", &program, b"").await;
    assert_eq!(reply.status, 200, "{reply:?}");
}

#[test]
fn routes_declare_sufficient_access_and_side_effects() {
    let rank = |access| match access {
        AccessLevel::Anyone => 0,
        AccessLevel::Keys | AccessLevel::SelfOrRoot | AccessLevel::User => 1,
        AccessLevel::Backup | AccessLevel::Root => 2,
    };
    for route in TABLES.iter().flat_map(|table| table.iter()) {
        let ranks = route.calls.iter().map(|call| {
            let method = Method::find(call).unwrap_or_else(|| panic!("unknown method {call}"));
            rank(method.access)
        });
        if let Some(strictest) = ranks.max() {
            assert!(rank(route.access) >= strictest, "{}", route.path);
        }
        assert!(
            route.has_effects || route.verb == Verb::Get,
            "{}",
            route.path
        );
    }
}
