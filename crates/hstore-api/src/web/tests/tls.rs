//! Tests of HTTP over TLS, and of the listeners that serve only some routes.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use hstore_client::{Dial as _, Tls};
use hstore_proto::hstore::v1::ProbeResponse;
use hstore_tls::{Port, Security, TlsMode};
use hyper::Request;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::testing::*;
use crate::web::route::Route;
use crate::web::router::TABLES;
use crate::{Api, ApiConfig, WaitingApi};

/// Sends an HTTP/2 request over TLS as a browser does, and returns the status.
async fn browse(address: SocketAddr, tls: &Tls, request: Request<()>) -> u16 {
    let stream = tls.dial(&address.to_string()).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut sender = sender.ready().await.unwrap();
    let (response, _body) = sender.send_request(request, true).unwrap();
    within(response).await.unwrap().status().as_u16()
}

fn request_line(route: &Route) -> String {
    let path = route.path.replace("{*key}", "k").replace("{id}", "1");
    format!("{} {path}", route.verb.as_str())
}

#[tokio::test]
async fn routes_need_tls_and_credentials_even_while_auth_is_disabled() {
    let secure = secure_world(TlsMode::Required).await;
    let address = secure.world.address;
    let anonymous = secure.anonymous();
    let secret = secure.options.security.secret().unwrap().dialer();
    for route in TABLES.concat() {
        let line = request_line(&route);
        let reply = https(address, &anonymous, &line, &[], "").await;
        let is_public = route.access == crate::methods::AccessLevel::Anyone;
        assert_eq!(reply.status == 401, !is_public, "{line}: {reply:?}");
        let (method, path) = line.split_once(' ').unwrap();
        let reply = send(address, method, path, &[], b"").await;
        reply.assert_problem(400, "tls_failed");
    }
    let gateway = https(address, &anonymous, "POST /v3/kv/range", &[], "{}").await;
    assert_eq!(gateway.header("hstore-code"), "user_empty");
    let enrolling = https(address, &secret, "GET /version", &[], "").await;
    enrolling.assert_problem(401, "auth_failed");
    let member = secure.member(hstore_core::id::NodeId(2)).dialer(Port::Peer);
    let request = Request::get("https://localhost/read/k").body(()).unwrap();
    let status = browse(secure.peer_address, &member.unwrap(), request).await;
    assert_eq!(status, 404);
    let reply = https(address, &secure.user("any"), "PUT /write/k", &[], "v").await;
    assert_eq!(reply.json()["revision"], 2);
}

#[tokio::test]
async fn users_log_in_with_a_password_or_a_certificate() {
    let secure = secure_world(TlsMode::Required).await;
    let address = secure.world.address;
    let anonymous = secure.anonymous();
    secure.enable_auth().await;
    secure.world.add_user("", "plain", "p").await;
    secure.world.put("k", "v").await;
    assert_eq!(
        https(address, &anonymous, "GET /", &[], "").await.status,
        200
    );
    let login = r#"{"name":"plain","password":"p"}"#;
    let login = https(
        address,
        &anonymous,
        "POST /v3/auth/authenticate",
        &[],
        login,
    )
    .await;
    let bearer = format!(
        "authorization: Bearer {}",
        login.json()["token"].as_str().unwrap()
    );
    let root = secure.user("root");
    let plain = secure.listed_user("plain").await;
    for (tls, headers, status) in [
        (&anonymous, &[&*bearer][..], 403),
        (&anonymous, &["authorization: Basic cGxhaW46cA=="], 403),
        (&plain, &[], 403),
        (&root, &[&*bearer], 403),
        (&root, &[], 200),
    ] {
        let reply = https(address, tls, "GET /cluster/status", headers, "").await;
        assert_eq!(reply.status, 200, "{reply:?}");
        let reply = https(address, tls, "GET /read/k", headers, "").await;
        assert_eq!(reply.status, status, "{reply:?}");
    }
    for (tls, status) in [(&plain, 403), (&root, 200)] {
        let reply = https(address, tls, "POST /v3/kv/range", &[], r#"{"key":"aw=="}"#).await;
        assert_eq!(reply.status, status, "{reply:?}");
    }
}

#[tokio::test]
async fn browser_guards_apply_to_http2_over_tls() {
    let secure = secure_world(TlsMode::Required).await;
    let root = secure.user("root");
    for (authority, origin, is_allowed) in [
        ("localhost:1", "https://localhost:1", true),
        ("localhost:1", "http://localhost:1", false),
        ("localhost:1", "https://evil.example", false),
        ("evil.example", "https://evil.example", false),
    ] {
        let request = Request::put(format!("https://{authority}/write/k"));
        let request = request.header("origin", origin).body(()).unwrap();
        let status = browse(secure.world.address, &root, request).await;
        assert_eq!(status < 300, is_allowed, "{authority} {origin}: {status}");
    }
}

#[tokio::test]
async fn metrics_listener_serves_only_monitoring_under_any_name() {
    let secure = secure_world(TlsMode::Required).await;
    let address = secure.metrics_address;
    secure.enable_auth().await;
    let mut served = Vec::new();
    for route in TABLES.concat() {
        let line = request_line(&route);
        let (method, path) = line.split_once(' ').unwrap();
        let reply = send(address, method, path, &["host: any.example"], b"").await;
        match reply.status {
            503 => assert_eq!(route.path, "/readyz/may_stop"),
            200 => served.push(route.path.split('/').nth(1).unwrap()),
            _ => reply.assert_problem(404, "no_such_path"),
        }
    }
    served.dedup();
    assert_eq!(served, ["health", "metrics", "version", "livez", "readyz"]);
    let mut kv = hstore_proto::etcdserverpb::kv_client::KvClient::new(channel(address, None));
    kv.range(get_request("k")).await.unwrap_err();

    let metrics = send(address, "GET", "/metrics", &[], b"").await.body;
    for certificate in secure.options.security.certificates() {
        let sample = format!(
            "hstore_certificate_expiry_timestamp_seconds\
             {{role=\"{}\",file=\"\",fingerprint=\"{}\"}} {}\n",
            certificate.role, certificate.fingerprint, certificate.expires_s
        );
        assert!(metrics.contains(&sample), "{sample}");
    }
}

#[tokio::test]
async fn forming_or_waiting_node_is_alive_but_not_ready() {
    let secure = secure_world(TlsMode::Required).await;
    secure.options.forming.store(true, Ordering::Relaxed);
    let (listener, waiting) = bind().await;
    let (_identity, published) = watch::channel(ProbeResponse::default());
    let security = Security::default();
    let never = CancellationToken::new();
    tokio::spawn(WaitingApi::new(security, published).serve(listener, Port::Client, false, never));
    for address in [secure.metrics_address, waiting] {
        assert_eq!(get(address, "/livez").await.status, 200);
        for path in ["/readyz", "/health"] {
            let reply = get(address, path).await;
            assert_eq!(reply.status, 503, "{path}");
            assert!(reply.body.contains("expected members"), "{reply:?}");
        }
    }
}

#[tokio::test]
async fn wildcard_allows_any_host_name_on_every_listener() {
    let (mut context, _lifecycle) = api_context_with(|_config| {}).await;
    context.allowed_hosts = vec!["*".to_owned()];
    let api = Api::new(context, ApiConfig::default(), 8);
    for port in [Port::Client, Port::PlainClient] {
        let (listener, address) = bind().await;
        tokio::spawn(api.serve_clients(listener, port, CancellationToken::new()));
        let reply = send(address, "GET", "/version", &["host: any.example"], b"").await;
        assert_eq!(reply.status, 200);
    }
}
