//! Opens outgoing peer connections.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::peer_url::host_port;
use hstore_net::address::Address;
use hstore_net::dial::{Dial, Wire};
use hstore_net::tls::describe_tls_error;
use hstore_node::{Class, Duplex, Hello, PeerAddress, Transport, TransportError};
use hstore_telemetry::metrics::PEERS;
use hstore_tls::Security;
use tokio::io::split;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::relay::relay_pair;
use super::resolve;
use super::wire::{FrameReader, FrameWriter, PREFACE};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens connections to peers. Each traffic class has its own connection to avoid head-of-line
/// blocking. A failed connection is never reused.
#[derive(Clone, Default)]
pub struct PeerTransport {
    /// A custom dialer, or `None` for TCP.
    dial: Option<Arc<dyn Dial>>,
    /// The local address to bind, or `None` to let the OS choose.
    source: Option<IpAddr>,
    security: Security,
    /// The address at which each member last accepted a hello.
    verified: Arc<Mutex<BTreeMap<NodeId, SocketAddr>>>,
}

impl PeerTransport {
    /// Creates a TCP transport that connects from `source`, if given.
    pub fn with_source(source: Option<IpAddr>) -> PeerTransport {
        PeerTransport {
            source,
            ..PeerTransport::default()
        }
    }

    /// Creates a transport that opens its connections with `dial`.
    pub fn through(dial: Arc<dyn Dial>) -> PeerTransport {
        PeerTransport {
            dial: Some(dial),
            ..PeerTransport::default()
        }
    }

    /// Secures connections as `security` requires at the time that each is opened.
    #[must_use]
    pub fn with_security(self, security: Security) -> PeerTransport {
        PeerTransport { security, ..self }
    }
}

impl Transport for PeerTransport {
    fn connect(
        &self,
        to: PeerAddress,
        hello: Hello,
    ) -> BoxFuture<'static, Result<Duplex, TransportError>> {
        let meter = PEERS.get_or_insert(to.node);
        let PeerTransport {
            dial,
            source,
            security,
            verified,
        } = self.clone();
        async move {
            let verified = || verified.lock().unwrap_or_else(PoisonError::into_inner);
            let last = verified().get(&to.node).copied();
            let mut reached = None;
            let opening = async {
                let socket = match &dial {
                    None => connect_tcp(host_port(&to.address), last, source)
                        .await
                        .inspect(|tcp| reached = tcp.peer_addr().ok())
                        .and_then(|tcp| {
                            // Otherwise the kernel keeps sending the buffer of a closed socket.
                            if is_transfer(hello.class) {
                                tcp.set_zero_linger()?;
                            }
                            Ok(Box::new(tcp) as _)
                        }),
                    Some(dial) => dial.dial(host_port(&to.address)).await,
                };
                let socket = socket.map_err(|error| connect_error(&error))?;
                let secured = security.connect_peer(socket, &to.address, hello.cluster, to.node);
                // A process listens, so this failure must never suggest that the peer is down.
                secured.await.map_err(|error| TransportError::Unreachable {
                    reason: format!("TLS handshake failed: {}", describe(&error)),
                })
            };
            let connected = match timeout(CONNECT_TIMEOUT, opening).await {
                Ok(Ok(stream)) => handshake(stream, &to, &hello).await,
                Ok(Err(error)) => Err(error),
                Err(elapsed) => Err(connect_error(&elapsed.into())),
            };
            match (reached, &connected) {
                (Some(address), Ok(_)) => verified().insert(to.node, address),
                // Another host may have that address now.
                (Some(_), Err(_)) => verified().remove(&to.node),
                (None, _) => None,
            };
            connected.inspect_err(|_unreachable| meter.failures.add_one())
        }
        .boxed()
    }

    fn generation(&self) -> u64 {
        self.security.trust().map_or(0, |(version, _trust)| version)
    }
}

async fn connect_tcp(
    address: &str,
    last: Option<SocketAddr>,
    source: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let address: Address = address.parse().map_err(io::Error::other)?;
    resolve::connect(lookup_host((address.host(), address.port())), last, source).await
}

/// Sends the hello and, if the peer accepts it, spawns the relay task.
async fn handshake(
    stream: impl Wire,
    to: &PeerAddress,
    hello: &Hello,
) -> Result<Duplex, TransportError> {
    let (read, write) = split(stream);
    let (mut reader, mut writer) = (FrameReader::new(read), FrameWriter::new(write));
    writer.preface(&PREFACE);
    let sent = writer.send([hello.encode()]).await;
    sent.map_err(|error| connect_error(&error))?;
    match reader.next().await {
        Ok(Some(response)) if response.is_empty() => {
            let (duplex, mut relay) = relay_pair(to.node);
            relay.is_transfer = is_transfer(hello.class);
            tokio::spawn(relay.run(reader, writer));
            Ok(duplex)
        }
        Ok(Some(rejection)) => Err(parse_rejection(&rejection)),
        Ok(None) => Err(connect_error(&io::ErrorKind::UnexpectedEof.into())),
        Err(error) => Err(connect_error(&error)),
    }
}

fn is_transfer(class: Class) -> bool {
    matches!(class, Class::Append | Class::Snapshot)
}

fn connect_error(error: &io::Error) -> TransportError {
    let reason = describe(error);
    match error.kind() {
        io::ErrorKind::ConnectionRefused => TransportError::NobodyListens { reason },
        _other => TransportError::Unreachable { reason },
    }
}

fn describe(error: &io::Error) -> String {
    describe_tls_error(error).unwrap_or_else(|| error.to_string())
}

/// Parses a rejection frame: an error code, a space and the reason.
fn parse_rejection(rejection: &[u8]) -> TransportError {
    let text = String::from_utf8_lossy(rejection);
    let (code, reason) = text.split_once(' ').unwrap_or((&text, ""));
    let known = ErrorCode::ALL.iter().find(|known| known.as_str() == code);
    TransportError::Refused {
        code: known.copied().unwrap_or(ErrorCode::Internal),
        reason: reason.to_owned(),
    }
}
