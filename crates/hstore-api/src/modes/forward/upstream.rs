//! A connection from a forwarding member to etcd.
//!
//! Invariant: a connection carries clients' requests only after its server has proved not to be
//! hstore, which would forward them again, or take this node's certificate for theirs.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, TryFutureExt as _};
use hstore_client::{Address, Tls, Wire, tcp};
use hstore_core::error::ErrorCode;
use hstore_proto::{metadata, status};
use hstore_tls::{Port, Security};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::header::HeaderValue;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::http::uri::Authority;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::sync::Mutex;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::modes::waiting::PROBE;

/// A method that needs no credentials, and that etcd does not log.
const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";

/// etcd closes a connection that pings more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// The request data that a stream buffers.
const SEND_BUFFER_BYTES: usize = 64 * 1024;

/// The limit of a response that this node reads itself.
pub(super) const RESPONSE_BYTES_MAX: usize = 64 * 1024;

pub(super) type Failure = Box<dyn Error + Send + Sync>;

/// The response data that an HTTP/2 stream and its connection buffer for a slow client. A stream
/// receives at most one window per round trip.
#[derive(Clone, Copy)]
pub(super) struct Windows {
    pub(super) stream_bytes: u32,
    pub(super) connection_bytes: u32,
}

impl Windows {
    /// The connection's window is charged for as long as it is open.
    pub(super) const SMALL: Windows = Windows {
        stream_bytes: 64 * 1024,
        connection_bytes: 512 * 1024,
    };

    /// Each stream's window is charged instead. The connection's exceeds what the budget allows
    /// all of them, so a slow client never delays another.
    pub(super) const LARGE: Windows = Windows {
        stream_bytes: 4 * 1024 * 1024,
        connection_bytes: 1024 * 1024 * 1024,
    };
}

/// Clones share the connection, which closes after the last of them and of its requests.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    url: Address,
    protocol: Protocol,
}

#[derive(Clone, Debug)]
enum Protocol {
    Http1(Arc<Mutex<http1::SendRequest<Body>>>),
    Http2(http2::SendRequest<Body>),
}

impl Sender {
    /// Connects to etcd, which serves gRPC and HTTP on separate connections.
    pub(super) async fn open(
        url: &Address,
        security: &Security,
        is_rpc: bool,
        windows: Windows,
    ) -> Result<Sender, Failure> {
        // A server certificate need not be valid for a client, but a peer certificate is.
        let dialers: Vec<_> = match url.uses_tls() {
            Some(true) => [Port::Client, Port::Peer]
                .into_iter()
                .filter_map(|port| security.dialer(port))
                .map(Some)
                .collect(),
            _ => vec![None],
        };
        let mut failures = Vec::new();
        for tls in dialers {
            match Sender::dial(url, tls, is_rpc, windows).await {
                Ok(sender) => return sender.ok_or_else(|| "it does not run etcd".into()),
                Err(error) => failures.push(error.to_string()),
            }
        }
        failures.dedup();
        if failures.is_empty() {
            return Err("it needs TLS, but this node has no certificate".into());
        }
        Err(failures.join("; ").into())
    }

    /// Returns `None` if the server is not etcd.
    async fn dial(
        url: &Address,
        tls: Option<Tls>,
        is_rpc: bool,
        windows: Windows,
    ) -> Result<Option<Sender>, Failure> {
        let (stream, is_http2): (Box<dyn Wire>, bool) = if let Some(tls) = tls {
            let stream = tls.connect(url).await?;
            let is_http2 = is_rpc || stream.get_ref().1.alpn_protocol() == Some(b"h2");
            (Box::new(stream), is_http2)
        } else {
            (Box::new(tcp::connect(url).await?), is_rpc)
        };
        let (protocol, connection) = if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder
                .timer(TokioTimer::new())
                .initial_stream_window_size(windows.stream_bytes)
                .initial_connection_window_size(windows.connection_bytes)
                .max_send_buf_size(SEND_BUFFER_BYTES)
                .keep_alive_interval(PING_INTERVAL)
                .keep_alive_timeout(PING_TIMEOUT);
            let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
            (Protocol::Http2(sender), connection.boxed())
        } else {
            let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
            (
                Protocol::Http1(Arc::new(Mutex::new(sender))),
                connection.boxed(),
            )
        };
        tokio::spawn(connection);
        let sender = Sender {
            url: url.clone(),
            protocol,
        };
        Ok(sender.is_etcd(is_rpc).await?.then_some(sender))
    }

    /// Returns whether the connection can take further gRPC calls.
    pub(super) fn is_open(&self) -> bool {
        matches!(&self.protocol, Protocol::Http2(sender) if !sender.is_closed())
    }

    /// Asks for something that only hstore has.
    async fn is_etcd(&self, is_rpc: bool) -> Result<bool, Failure> {
        if is_rpc {
            return Ok(self.call(PROBE, None).await?.code() == Code::Unimplemented);
        }
        let response = self
            .send(Request::get("/openapi.json").body(Body::empty())?)
            .await?;
        if response.status() != StatusCode::NOT_FOUND {
            return Ok(false);
        }
        Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
            .collect()
            .await?;
        Ok(true)
    }

    pub(super) async fn has_leader(&self) -> Result<bool, Failure> {
        match self.call(HEALTH_CHECK, None).await? {
            result if result.code() == Code::Ok => Ok(true),
            error if error.message() == status::text(ErrorCode::NoQuorum) => Ok(false),
            error => Err(error.into()),
        }
    }

    /// Only etcd knows the user of a token, so this asks for something that only root may read.
    pub(super) async fn lacks_root(&self, token: HeaderValue) -> bool {
        let result = self.call("/etcdserverpb.Auth/RoleList", Some(token)).await;
        result.is_ok_and(|it| it.code() == Code::PermissionDenied)
    }

    /// Calls a method with an empty request. If etcd has the method, it requires a leader.
    async fn call(&self, method: &str, token: Option<HeaderValue>) -> Result<Status, Failure> {
        let mut request = Request::post(method)
            .header(CONTENT_TYPE, "application/grpc")
            .header(metadata::HAS_LEADER, "true")
            .body(Body::new(Full::new(Bytes::from_static(&[0; 5]))))?;
        if let Some(token) = token {
            let headers = request.headers_mut();
            headers.insert("token", token);
            headers.insert(super::WITHOUT_CERTIFICATE, HeaderValue::from_static("*/*"));
        }
        let (head, body) = self.send(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?;
        let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
        status.ok_or_else(|| "it does not serve gRPC".into())
    }

    pub(super) async fn send(
        &self,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, Failure> {
        let path = request
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str());
        let scheme = if self.url.uses_tls() == Some(true) {
            "https"
        } else {
            "http"
        };
        let own = self.url.uri();
        // etcd checks the host that the client named against its --host-whitelist.
        let host = request
            .headers()
            .get(HOST)
            .and_then(|host| host.to_str().ok());
        let host = host.or(request.uri().authority().map(Authority::as_str));
        let host = host
            .or(own.split('/').nth(2))
            .unwrap_or_default()
            .to_owned();
        match self.protocol.clone() {
            Protocol::Http1(sender) => {
                (*request.uri_mut(), *request.version_mut()) = (path.parse()?, Version::HTTP_11);
                request.headers_mut().insert(HOST, host.parse()?);
                let mut sender = sender.lock().await;
                sender.ready().await?;
                sender.send_request(request).err_into().await
            }
            Protocol::Http2(mut sender) => {
                let uri = format!("{scheme}://{host}{path}").parse()?;
                (*request.uri_mut(), *request.version_mut()) = (uri, Version::HTTP_2);
                request.headers_mut().remove(HOST);
                sender.send_request(request).err_into().await
            }
        }
    }
}
