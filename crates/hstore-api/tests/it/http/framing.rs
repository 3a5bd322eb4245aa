//! HTTP framing tests: slow, oversized, truncated and ambiguous requests end in bounded time while
//! other clients are served.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::testing::*;

const HOST: &str = "host: localhost\r\n";

#[tokio::test]
async fn pipelined_requests_are_served() {
    let world = world().await;
    let pipelined = format!(
        "GET /livez HTTP/1.1\r\n{HOST}\r\nGET /version HTTP/1.1\r\n{HOST}connection: close\r\n\r\n"
    );
    let output = String::from_utf8(exchange(world.address, pipelined.as_bytes()).await).unwrap();
    assert_eq!(output.matches("HTTP/1.1 200 OK").count(), 2, "{output}");
    assert!(output.contains("etcdserver"));
}

#[tokio::test]
async fn ambiguous_body_length_is_rejected() {
    let world = world().await;
    let smuggled = "GET /version HTTP/1.1\r\nhost: localhost\r\n\r\n";
    for (case, headers) in [
        ("two lengths", "content-length: 0\r\ncontent-length: 5\r\n"),
        ("a list of lengths", "content-length: 0, 5\r\n"),
        ("a length with a sign", "content-length: +5\r\n"),
        (
            "a length that is too large",
            "content-length: 99999999999999999999\r\n",
        ),
        (
            "chunked not last",
            "transfer-encoding: chunked, identity\r\n",
        ),
        ("gzip and chunked", "transfer-encoding: gzip, chunked\r\n"),
        (
            "chunked twice",
            "transfer-encoding: chunked\r\ntransfer-encoding: chunked\r\n",
        ),
        ("unknown encoding", "transfer-encoding: xchunked\r\n"),
        (
            "a space before the colon",
            "transfer-encoding : chunked\r\n",
        ),
        ("a folded line", "transfer-encoding:\r\n chunked\r\n"),
        ("a zero byte", "x: \0\r\n"),
        (
            "a lone carriage return",
            "x: a\rtransfer-encoding: chunked\r\n",
        ),
    ] {
        let request = format!("GET /livez HTTP/1.1\r\n{HOST}{headers}\r\n{smuggled}");
        let output = String::from_utf8(exchange(world.address, request.as_bytes()).await).unwrap();
        assert!(output.starts_with("HTTP/1.1 400 "), "{case}: {output}");
        assert!(!output.contains("etcdserver"), "{case}: {output}");
    }
    let old =
        format!("GET /livez HTTP/1.0\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n{smuggled}");
    let output = String::from_utf8(exchange(world.address, old.as_bytes()).await).unwrap();
    assert!(output.starts_with("HTTP/1.1 400 "), "{output}");
}

/// Per RFC 9112, section 6.3, chunked encoding takes precedence and the connection is closed, so
/// trailing bytes are never parsed as a request.
#[tokio::test]
async fn connection_closes_after_chunked_request_with_content_length() {
    let world = world().await;
    let smuggled = "GET /version HTTP/1.1\r\nhost: localhost\r\n\r\n";
    for headers in [
        "content-length: 5\r\ntransfer-encoding: chunked\r\n",
        "transfer-encoding: chunked\r\ncontent-length: 5\r\n",
    ] {
        let request = format!("GET /livez HTTP/1.1\r\n{HOST}{headers}\r\n0\r\n\r\n{smuggled}");
        let output = String::from_utf8(exchange(world.address, request.as_bytes()).await).unwrap();
        assert!(!output.contains("etcdserver"), "{output}");
        assert_eq!(output.matches("HTTP/1.1").count(), 1, "{output}");
    }
}

#[tokio::test]
async fn oversized_headers_are_rejected() {
    let world = world().await;
    let large = format!("x: {}\r\n", "y".repeat(20_000));
    let many = "x: y\r\n".repeat(200);
    for headers in [large, many] {
        let request = format!("GET /livez HTTP/1.1\r\n{HOST}{headers}\r\n");
        let reply = HttpReply::parse(&exchange(world.address, request.as_bytes()).await);
        assert_eq!(reply.status, 431);
    }
}

/// The sockets are real, but the paused clock skips ahead whenever the runtime is idle.
#[tokio::test(start_paused = true)]
async fn stalled_connections_are_closed_while_others_are_served() {
    let world = world().await;
    let started_at = Instant::now();
    let mut stuck = Vec::new();
    for input in [
        String::new(),
        "GET /livez HT".to_owned(),
        format!("GET /livez HTTP/1.1\r\n{HOST}x: y"),
        "PRI * HTTP/2.0\r\n\r\nSM".to_owned(),
        // An incomplete HTTP/2 header block, which only CONTINUATION frames may follow.
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\u{4}\0\0\0\0\0\0\0\u{1}\u{1}\u{1}\0\0\0\u{1}\u{4}"
            .to_owned(),
        // An HTTP/2 client that never acknowledges pings.
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\u{4}\0\0\0\0\0".to_owned(),
    ] {
        let mut stream = TcpStream::connect(world.address).await.unwrap();
        stream.write_all(input.as_bytes()).await.unwrap();
        stuck.push((input, stream));
    }
    for (input, mut stream) in stuck {
        let mut output = Vec::new();
        let ended = timeout(Duration::from_mins(5), stream.read_to_end(&mut output)).await;
        assert!(ended.is_ok(), "{input:?} was not disconnected");
        // An ordinary client is served.
        assert_eq!(get(world.address, "/livez").await.status, 200);
        let put = put_request("k", "v");
        within(world.kv().put(put)).await.unwrap();
    }
    assert!(started_at.elapsed() < Duration::from_mins(5));
}
