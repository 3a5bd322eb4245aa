//! The connections from a forwarding member to etcd.
//!
//! Invariants:
//! - A connection carries clients' requests only after its server has proved not to be hstore,
//!   which would forward them again, or take this node's certificate for theirs.
//! - A node that serves TLS to its clients never forwards in plaintext.

use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::{FutureExt as _, TryFutureExt as _};
use hstore_client::{Address, Tls, Wire};
use hstore_tls::{Port, Security};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::http::uri::Authority;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::descriptors::{Descriptor, FORWARDED, forwarding_clients_max};
use crate::memory::{Account, Charge, Purpose};
use crate::web::waiting::PROBE;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// etcd closes a connection that pings more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// The response data that a stream and a connection buffer for a slow client.
const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 512 * 1024;

type Failure = Box<dyn Error + Send + Sync>;

/// The client URLs of etcd's members.
#[derive(Debug)]
pub(super) struct Members {
    urls: Vec<Address>,
    security: Security,
    /// The position of the URL that worked last.
    preferred: AtomicUsize,
    is_failing: AtomicBool,
}

impl Members {
    pub(super) fn new(mut urls: Vec<Address>, security: Security) -> Members {
        urls.retain(|url| url.uses_tls() == Some(true) || !security.uses_tls(Port::Client));
        // Another member's loopback URL may lead to an unrelated etcd on this host.
        if urls.iter().any(|url| !url.is_loopback()) {
            urls.retain(|url| !url.is_loopback());
        }
        Members {
            urls,
            security,
            preferred: 0.into(),
            is_failing: false.into(),
        }
    }

    async fn connect(&self, is_rpc: bool, account: &Account) -> Result<Sender, &'static str> {
        let mut failures = Vec::new();
        let positions = (0..self.urls.len())
            .cycle()
            .skip(self.preferred.load(Ordering::Relaxed));
        for position in positions.take(self.urls.len()) {
            let url = &self.urls[position];
            // A server certificate need not be valid for a client, but a peer certificate is.
            let dialers: Vec<_> = match url.uses_tls() {
                Some(true) => [Port::Client, Port::Peer]
                    .into_iter()
                    .filter_map(|port| self.security.dialer(port))
                    .map(Some)
                    .collect(),
                _ => vec![None],
            };
            for tls in dialers {
                let charge = Charge::new(
                    account.budget(Purpose::Stream),
                    CONNECTION_WINDOW_BYTES as usize,
                )
                .or(Err(super::NO_MEMORY))?;
                let descriptor = FORWARDED.try_take(forwarding_clients_max());
                let charge = (
                    charge,
                    descriptor.ok_or("this member forwards too many connections")?,
                );
                match timeout(CONNECT_TIMEOUT, Sender::open(url, tls, is_rpc, charge)).await {
                    Ok(Ok(sender)) => {
                        self.preferred.store(position, Ordering::Relaxed);
                        self.is_failing.store(false, Ordering::Relaxed);
                        return Ok(sender);
                    }
                    Ok(Err(error)) => failures.push(format!("{url}: {error}")),
                    Err(_elapsed) => {
                        self.preferred.store(position + 1, Ordering::Relaxed);
                        failures.push(format!("{url} does not respond"));
                        break;
                    }
                }
            }
        }
        failures.dedup();
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                errors = failures.join("; "),
                "cannot forward clients to any etcd member"
            );
        }
        Err("this member forwards to etcd, but reaches none of its members; see its log")
    }
}

/// The HTTP/2 connection that the gRPC calls of one client connection share.
#[derive(Default)]
pub(super) struct Upstream(Mutex<Option<(Address, http2::SendRequest<Body>)>>);

impl Upstream {
    /// Returns a connection for one request. etcd serves gRPC and HTTP on separate ones.
    pub(super) async fn sender(
        &self,
        members: &Members,
        is_rpc: bool,
        account: &Account,
    ) -> Result<Sender, &'static str> {
        if !is_rpc {
            return members.connect(false, account).await;
        }
        let mut shared = self.0.lock().await;
        if let Some((url, sender)) = shared.clone().filter(|(_, sender)| !sender.is_closed()) {
            return Ok(Sender {
                url,
                protocol: Protocol::Http2(sender),
            });
        }
        let sender = members.connect(true, account).await?;
        if let Protocol::Http2(connection) = &sender.protocol {
            *shared = Some((sender.url.clone(), connection.clone()));
        }
        Ok(sender)
    }
}

pub(super) struct Sender {
    url: Address,
    protocol: Protocol,
}

enum Protocol {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

impl Sender {
    /// Connects to etcd. The connection holds `charge`, and closes after its last request.
    async fn open(
        url: &Address,
        tls: Option<Tls>,
        is_rpc: bool,
        charge: (Charge, Descriptor),
    ) -> Result<Sender, Failure> {
        let (stream, is_http2): (Box<dyn Wire>, bool) = if let Some(tls) = tls {
            let stream = tls.connect(url).await?;
            let is_http2 = is_rpc || stream.get_ref().1.alpn_protocol() == Some(b"h2");
            (Box::new(stream), is_http2)
        } else {
            let stream = TcpStream::connect((url.host(), url.port())).await?;
            stream.set_nodelay(true)?;
            (Box::new(stream), is_rpc)
        };
        let (protocol, connection) = if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder
                .timer(TokioTimer::new())
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .max_send_buf_size(STREAM_WINDOW_BYTES as usize)
                .keep_alive_interval(PING_INTERVAL)
                .keep_alive_timeout(PING_TIMEOUT);
            let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
            (Protocol::Http2(sender), connection.boxed())
        } else {
            let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
            (Protocol::Http1(sender), connection.boxed())
        };
        tokio::spawn(connection.map(move |_closed| drop(charge)));
        let mut sender = Sender {
            url: url.clone(),
            protocol,
        };
        if sender.is_etcd(is_rpc).await? {
            Ok(sender)
        } else {
            Err("it does not run etcd".into())
        }
    }

    /// Asks for something that only hstore has.
    async fn is_etcd(&mut self, is_rpc: bool) -> Result<bool, Failure> {
        let request = if is_rpc {
            let empty_message = Body::new(Full::new(Bytes::from_static(&[0; 5])));
            Request::post(PROBE)
                .header(CONTENT_TYPE, "application/grpc")
                .body(empty_message)?
        } else {
            Request::get("/openapi.json").body(Body::empty())?
        };
        let (head, body) = self.send(request).await?.into_parts();
        if !is_rpc && head.status != StatusCode::NOT_FOUND {
            return Ok(false);
        }
        let body = Limited::new(body, STREAM_WINDOW_BYTES as usize)
            .collect()
            .await?;
        let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
        Ok(
            status.map_or(head.status == StatusCode::NOT_FOUND, |status| {
                status.code() == Code::Unimplemented
            }),
        )
    }

    pub(super) async fn send(
        &mut self,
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
        match &mut self.protocol {
            Protocol::Http1(sender) => {
                (*request.uri_mut(), *request.version_mut()) = (path.parse()?, Version::HTTP_11);
                request.headers_mut().insert(HOST, host.parse()?);
                sender.ready().await?;
                sender.send_request(request).err_into().await
            }
            Protocol::Http2(sender) => {
                let uri = format!("{scheme}://{host}{path}").parse()?;
                (*request.uri_mut(), *request.version_mut()) = (uri, Version::HTTP_2);
                request.headers_mut().remove(HOST);
                sender.send_request(request).err_into().await
            }
        }
    }
}
