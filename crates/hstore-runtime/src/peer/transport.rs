//! Opens outgoing peer connections.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::telemetry::metrics::PEERS;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::error::ErrorCode;
use hstore_core::id::ClusterId;
use hstore_core::peer_url::host_port;
use hstore_net::address::Address;
use hstore_net::dial::{Dial, Wire};
use hstore_net::dns::{Query, Resolver};
use hstore_net::tcp::Tcp;
use hstore_net::tls::describe_tls_error;
use hstore_node::{Class, Duplex, Hello, PeerAddress, Transport, TransportError};
use hstore_tls::Security;
use tokio::io::{AsyncWriteExt as _, copy, sink, split};
use tokio::time::timeout;

use super::relay::relay_pair;
use super::wire::{FrameReader, FrameWriter, PREFACE};

/// How long an attempt waits for a lookup. The lookup continues, and serves a later attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The time limit for the TCP and TLS handshakes, after the lookup.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens connections to peers. Each traffic class has its own connection to avoid head-of-line
/// blocking. A failed connection is never reused.
#[derive(Clone, Default)]
pub struct PeerTransport {
    /// A custom dialer, or `None` for TCP.
    dial: Option<Arc<dyn Dial>>,
    tcp: Tcp,
    security: Security,
}

impl PeerTransport {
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

    #[cfg(test)]
    pub(super) fn with_resolver(mut self, resolver: Resolver) -> PeerTransport {
        self.tcp.resolver = resolver;
        self
    }

    pub(super) fn resolver(&self) -> &Resolver {
        &self.tcp.resolver
    }

    /// Has both ends look up what a connection to `to` needs, so that they remember it.
    pub(super) async fn prepare(&self, to: &PeerAddress, cluster: ClusterId) -> io::Result<()> {
        let address = self.resolve(&to.address).await?;
        // Only the operator's certificates are checked against DNS.
        if !self.security.is_supplied() || self.security.peer_dialer(&to.address)?.is_none() {
            return Ok(());
        }
        let introduce = async {
            let socket = self.tcp.connect(address.host(), address.port()).await?;
            let secured = (self.security).connect_peer(socket, &to.address, cluster, to.node);
            let mut stream = secured.await?;
            stream.shutdown().await?;
            // The peer closes the connection once it has checked this node's certificate.
            let _closed = copy(&mut stream, &mut sink()).await;
            Ok(())
        };
        timeout(CONNECT_TIMEOUT, introduce).await?
    }

    /// Parses a peer's address, and waits until it can be dialed.
    async fn resolve(&self, address: &str) -> io::Result<Address> {
        let address: Address = host_port(address).parse().map_err(io::Error::other)?;
        let host = address.host();
        let resolver = self.resolver();
        resolver.keep(&Query::Host(host.to_owned()));
        let slow = |_| {
            io::Error::other(format!(
                "the DNS lookup of {host} is slow or gets no response"
            ))
        };
        let answer = timeout(LOOKUP_TIMEOUT, resolver.host(host).answer()).await;
        answer.map_err(slow)??;
        Ok(address)
    }

    async fn connect_tcp(&self, to: &PeerAddress, hello: &Hello) -> Result<Duplex, TransportError> {
        let address = self.resolve(&to.address).await;
        let address = address.map_err(|error| connect_error(&error))?;
        let mut reached = None;
        let socket = async {
            let socket = self.tcp.connect(address.host(), address.port()).await?;
            reached = socket.peer_addr().ok();
            // Otherwise the kernel keeps sending the buffer of a closed socket.
            if is_transfer(hello.class) {
                socket.set_zero_linger()?;
            }
            Ok(Box::new(socket) as _)
        };
        let connected = self.open(socket.boxed(), to, hello).await;
        if let (Some(reached), Err(_)) = (reached, &connected) {
            // Another host may have that address now.
            self.resolver().demote(address.host(), reached.ip());
        }
        connected
    }

    /// Awaits `socket`, secures it and sends the hello.
    async fn open(
        &self,
        socket: BoxFuture<'_, io::Result<Box<dyn Wire>>>,
        to: &PeerAddress,
        hello: &Hello,
    ) -> Result<Duplex, TransportError> {
        let opening = async {
            let socket = socket.await.map_err(|error| connect_error(&error))?;
            let secured = (self.security).connect_peer(socket, &to.address, hello.cluster, to.node);
            // A process listens, so this failure must never suggest that the peer is down.
            secured.await.map_err(|error| TransportError::Unreachable {
                reason: format!("TLS handshake failed: {}", describe(&error)),
            })
        };
        match timeout(CONNECT_TIMEOUT, opening).await {
            Ok(stream) => handshake(stream?, to, hello).await,
            Err(elapsed) => Err(connect_error(&elapsed.into())),
        }
    }
}

impl Transport for PeerTransport {
    fn connect(
        &self,
        to: PeerAddress,
        hello: Hello,
    ) -> BoxFuture<'static, Result<Duplex, TransportError>> {
        let meter = PEERS.get_or_insert(to.node);
        let transport = self.clone();
        async move {
            let connected = match &transport.dial {
                None => transport.connect_tcp(&to, &hello).await,
                Some(dial) => {
                    let socket = dial.dial(host_port(&to.address));
                    transport.open(socket, &to, &hello).await
                }
            };
            connected.inspect_err(|_unreachable| meter.failures.add_one())
        }
        .boxed()
    }

    fn generation(&self) -> u64 {
        self.security.trust().map_or(0, |(version, _trust)| version)
    }
}

/// Sends the hello and, if the peer accepts it, spawns the relay task.
async fn handshake(
    stream: impl Wire,
    to: &PeerAddress,
    hello: &Hello,
) -> Result<Duplex, TransportError> {
    let (read, write) = split(stream);
    let mut reader = FrameReader::new(read);
    let mut writer = FrameWriter::new(write);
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
        io::ErrorKind::ConnectionRefused => TransportError::ConnectionRefused { reason },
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
