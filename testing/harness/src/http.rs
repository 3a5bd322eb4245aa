//! Sends HTTP/1.1 requests, one per connection.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// Returns the body of a successful response. Any other status is an error.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<String>,
) -> Result<Incoming> {
    require_success(exchange(stream, request).await?).await
}

/// Returns the body of `response`, or an error with its text if the status is not a success.
pub async fn require_success(response: Response<Incoming>) -> Result<Incoming> {
    let (head, body) = response.into_parts();
    if !head.status.is_success() {
        let body = read(body).await?;
        bail!("{}: {}", head.status, String::from_utf8_lossy(&body).trim());
    }
    Ok(body)
}

/// Sends a request such as `GET /health` over TCP, and returns the response whatever its status.
pub async fn fetch(
    address: &str,
    line: &str,
    headers: &[(&'static str, &str)],
    body: &str,
) -> Result<Response<String>> {
    let (method, path) = line.split_once(' ').context("expected METHOD PATH")?;
    let request = Request::builder().method(method).uri(path);
    let mut request = request.header("host", address).body(body.to_owned())?;
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse()?);
    }
    let stream = TcpStream::connect(address).await?;
    let (head, body) = exchange(stream, request).await?.into_parts();
    let body = String::from_utf8_lossy(&read(body).await?).into_owned();
    Ok(Response::from_parts(head, body))
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<String>,
) -> Result<Response<Incoming>> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The task ends once the sender and the response are dropped.
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}

/// Reads a body to its end.
pub async fn read(body: Incoming) -> Result<Bytes> {
    Ok(body.collect().await?.to_bytes())
}
