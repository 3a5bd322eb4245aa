//! A minimal HTTP/1 client.

use std::net::SocketAddr;

use hstore_client::{Dial as _, Tls};
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::within;

/// A parsed HTTP response.
#[derive(Debug)]
pub(crate) struct HttpReply {
    pub(crate) status: u16,
    headers: HeaderMap,
    pub(crate) body: String,
}

impl HttpReply {
    pub(crate) fn parse(bytes: &[u8]) -> HttpReply {
        let text = String::from_utf8_lossy(bytes);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
        let mut lines = head.lines();
        let first = lines.next().unwrap_or_default();
        let status = first.split(' ').nth(1).and_then(|word| word.parse().ok());
        let headers = lines.filter_map(|line| {
            let (name, value) = line.split_once(": ")?;
            let name = HeaderName::try_from(name).ok()?;
            Some((name, HeaderValue::try_from(value).ok()?))
        });
        HttpReply {
            status: status.unwrap_or(0),
            headers: headers.collect(),
            body: body.to_owned(),
        }
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name);
        value.map_or("", |value| value.to_str().unwrap())
    }

    pub(crate) fn header_names(&self) -> impl Iterator<Item = &str> {
        self.headers.keys().map(HeaderName::as_str)
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    #[track_caller]
    pub(crate) fn assert_problem(&self, status: u16, code: &str) {
        assert_eq!((self.status, &*self.code()), (status, code), "{self:?}");
    }

    #[track_caller]
    pub(crate) fn assert_ok(&self, content_type: &str) {
        let actual = (self.status, self.header("content-type"));
        assert_eq!(actual, (200, content_type), "{self:?}");
    }

    pub(crate) fn code(&self) -> String {
        self.json()["code"].as_str().unwrap().to_owned()
    }
}

/// Sends `bytes` on a new connection and reads until it closes.
pub(crate) async fn exchange(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The server may reject the request without reading all of it.
    let _closed = stream.write_all(bytes).await;
    read_until(&mut stream, |_| false).await
}

/// Reads until `is_done` accepts the received bytes or the connection closes.
pub(crate) async fn read_until(
    stream: &mut (impl AsyncRead + Unpin),
    is_done: impl Fn(&[u8]) -> bool,
) -> Vec<u8> {
    let mut received = Vec::new();
    // If the server closes with unread data, a reset follows the response.
    let reading = async {
        while !is_done(&received) && matches!(stream.read_buf(&mut received).await, Ok(1..)) {}
    };
    within(reading).await;
    received
}

pub(crate) fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Sends a request with a body. Uses HTTP/1.0 so that the response is not chunked.
pub(crate) async fn send(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &[u8],
) -> HttpReply {
    HttpReply::parse(&send_raw(address, method, path, headers, body).await)
}

/// Like [`send`], but returns the raw response.
pub(crate) async fn send_raw(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &[u8],
) -> Vec<u8> {
    let start = format!("{method} {path} HTTP/1.0\r\ncontent-length: {}", body.len());
    exchange(address, &encode(&start, headers, body)).await
}

pub(crate) fn encode(start: &str, headers: &[&str], body: &[u8]) -> Vec<u8> {
    let head = [&[start], headers, &["\r\n"]].concat().join("\r\n");
    [head.as_bytes(), body].concat()
}

/// Sends an HTTP/1.1 request without a body.
pub(crate) async fn fetch(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[&str],
) -> HttpReply {
    let start = format!("{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close");
    HttpReply::parse(&exchange(address, &encode(&start, headers, b"")).await)
}

pub(crate) async fn get(address: SocketAddr, path: &str) -> HttpReply {
    fetch(address, "GET", path, &[]).await
}

/// Sends an HTTP/1.0 request over TLS. `line` is the method and the path.
pub(crate) async fn https(
    address: SocketAddr,
    tls: &Tls,
    line: &str,
    headers: &[&str],
    body: &str,
) -> HttpReply {
    let mut stream = tls.dial(&address.to_string()).await.unwrap();
    let start = format!("{line} HTTP/1.0\r\ncontent-length: {}", body.len());
    let request = encode(&start, headers, body.as_bytes());
    stream.write_all(&request).await.unwrap();
    stream.flush().await.unwrap();
    HttpReply::parse(&read_until(&mut stream, |_| false).await)
}
