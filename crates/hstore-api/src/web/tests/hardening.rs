//! Tests that abusive requests have a bounded cost and do not block other clients.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::testing::*;
use crate::web::router::TABLES;

/// Asserts that a well-behaved client can write and read.
pub(super) async fn assert_serving(world: &World) {
    for (method, path) in [("PUT", "/write/ordinary"), ("GET", "/read/ordinary")] {
        let reply = send(world.address, method, path, &[], b"value");
        let reply = within(reply).await;
        assert_eq!(reply.status, 200, "{reply:?}");
    }
}

/// Sends `bytes` on a new connection and leaves it open.
async fn open_with(address: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

#[tokio::test(start_paused = true)]
async fn incomplete_body_times_out() {
    let world = world().await;
    let mut stuck = Vec::new();
    for (case, input) in [
        (
            "truncated body",
            "POST /write HTTP/1.1\r\nhost: localhost\r\ncontent-length: 99\r\n\r\n{",
        ),
        (
            "missing final chunk",
            "PUT /write/k HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n1\r\nv\r\n",
        ),
        (
            "truncated chunk",
            "PUT /api/k HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\nff\r\n1",
        ),
    ] {
        stuck.push((case, open_with(world.address, input.as_bytes()).await));
    }
    for (case, mut stream) in stuck {
        let mut received = Vec::new();
        let ended = timeout(Duration::from_mins(5), stream.read_to_end(&mut received)).await;
        assert!(ended.is_ok(), "{case}: connection stayed open");
        let reply = HttpReply::parse(&received);
        assert_eq!(reply.status, 504, "{case}: {reply:?}");
        assert_serving(&world).await;
    }
    let reply = send(world.address, "GET", "/read/k", &[], b"").await;
    assert_eq!(reply.status, 404, "a partial body was stored: {reply:?}");
}

#[tokio::test]
async fn endless_body_is_rejected_at_size_limit() {
    let world = world().await;
    for path in ["/write", "/write/k", "/update/k", "/api/k", "/v0/kv"] {
        let method = if path.ends_with('k') { "PUT" } else { "POST" };

        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n"
        );
        let mut stream = open_with(world.address, head.as_bytes()).await;
        let (mut reader, mut writer) = stream.split();
        let mut received = Vec::new();
        let chunk = format!("10000\r\n{}\r\n", "v".repeat(0x10000));
        let writing = async {
            // Write until the server closes the connection.
            while writer.write_all(chunk.as_bytes()).await.is_ok() {}
        };
        let reading = async {
            let _reset = reader.read_to_end(&mut received).await;
        };
        within(async {
            tokio::select! {
                () = writing => {}
                () = reading => {}
            }
        })
        .await;
        assert_serving(&world).await;
    }
}

#[tokio::test]
async fn oversized_content_length_is_rejected_before_body_arrives() {
    let world = world().await;
    // The gateway uses the same status as etcd's.
    for (method, path, status) in [("PUT", "/write/k", 413), ("POST", "/v3/kv/put", 400)] {
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: 10000000000\r\n\r\n"
        );
        let reply = HttpReply::parse(&exchange(world.address, head.as_bytes()).await);
        assert_eq!(reply.status, status, "{path}: {reply:?}");
        let has_code = reply.header("hstore-code") == "request_too_large"
            || reply.body.contains("request_too_large");
        assert!(has_code, "{path}: {reply:?}");
    }
    assert_serving(&world).await;
}

#[tokio::test]
async fn malformed_chunks_are_a_client_error() {
    let world = world().await;
    for chunks in [
        "0x5\r\nhello\r\n0\r\n\r\n",
        "-5\r\nhello\r\n0\r\n\r\n",
        "FFFFFFFFFFFFFFFFF\r\nhello",
        "5\r\nhelloX\r\n0\r\n\r\n",
        "5\nhello\n0\n\n",
    ] {
        let text = format!(
            "PUT /write/k HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n{chunks}"
        );
        let reply = HttpReply::parse(&exchange(world.address, text.as_bytes()).await);
        reply.assert_problem(400, "invalid_argument");
    }
    let reply = send(world.address, "GET", "/read/k", &[], b"").await;
    assert_eq!(reply.status, 404, "an invalid body was stored: {reply:?}");
}

#[tokio::test]
async fn request_cannot_be_smuggled_in_body() {
    let world = world().await;
    let reply = send(world.address, "PUT", "/write/k", &[], b"v").await;
    assert_eq!(reply.status, 200);
    let inner = "DELETE /read/k HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let length = inner.len();
    for outer in [
        format!(
            "GET /livez HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{inner}"
        ),
        format!(
            "GET /read/k HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n{length:x}\r\n{inner}\r\n0\r\n\r\n"
        ),
        format!(
            "PUT /write/other HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{inner}"
        ),
        // Conflicting lengths, an invalid encoding name and malformed chunks.
        format!(
            "POST /write HTTP/1.1\r\nhost: localhost\r\ncontent-length: 0\r\ncontent-length: {length}\r\n\r\n{inner}"
        ),
        format!(
            "POST /write HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: \u{b}chunked\r\n\r\n{inner}"
        ),
        format!(
            "POST /write HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n0;\nx\r\n\r\n{inner}"
        ),
        format!(
            "POST /write HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n-1\r\n{inner}"
        ),
    ] {
        let received =
            String::from_utf8_lossy(&exchange(world.address, outer.as_bytes()).await).into_owned();
        let reply = send(world.address, "GET", "/read/k", &[], b"").await;
        assert_eq!(
            reply.status, 200,
            "the smuggled request was executed: {received}"
        );
    }
}

#[tokio::test]
async fn stalled_watchers_do_not_block_writes() {
    let world = world().await;
    let mut watchers = Vec::new();
    for _ in 0..20 {
        let input = b"GET /watch/k?prefix HTTP/1.1\r\nhost: localhost\r\n\r\n";
        watchers.push(open_with(world.address, input).await);
    }
    let value = vec![b'v'; 3000];
    for number in 0..300 {
        let path = format!("/write/k{number}");
        let reply = send(world.address, "PUT", &path, &[], &value);
        let reply = within(reply).await;
        assert_eq!(reply.status, 200, "{reply:?}");
    }
    assert_serving(&world).await;
    // A watcher that resumes reading catches up.
    let is_complete = |received: &[u8]| contains(received, b"\"key\":\"k299\"");
    let received = read_until(&mut watchers[7], is_complete).await;
    assert!(is_complete(&received), "the watch ended");
}

#[tokio::test]
async fn unknown_host_reaches_only_health_checks_and_version() {
    let world = world().await;
    for route in TABLES.iter().flat_map(|table| table.iter()) {
        let path = route.path.replace("{*key}", "w").replace(['{', '}'], "");
        let text = format!(
            "{} {path} HTTP/1.1\r\nhost: evil.example\r\nconnection: close\r\n\r\n",
            route.verb.as_str()
        );
        let reply = HttpReply::parse(&exchange(world.address, text.as_bytes()).await);
        let exempt = ["/health", "/livez", "/readyz", "/version"];
        if exempt.iter().any(|prefix| path.starts_with(prefix)) {
            let status = if path.ends_with("may_stop") { 503 } else { 200 };
            assert_eq!(reply.status, status, "{path}: {reply:?}");
        } else {
            reply.assert_problem(421, "unknown_host");
        }
    }
}
