//! The start of a connection: the TLS handshake, and detection of the protocol.
//!
//! Invariants:
//! - A connection that does not identify its protocol in time is closed.
//! - Failed handshakes cannot flood the log.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hstore_client::rustls::{self, AlertDescription, CertificateError};
use hstore_tls::{Caller, Port, Security, Stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::warnings::Warnings;

/// The HTTP/2 client preface (RFC 9113, section 3.4).
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The fatal alert `unexpected_message` (RFC 8446, section 6). It tells hstore's clients that the port
/// requires TLS.
pub(super) const TLS_ALERT: &[u8] = &[0x15, 3, 3, 0, 2, 2, 10];

/// Time limit for the TLS handshake and the bytes that identify the protocol. After them, the
/// protocol's own timeouts take over.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Performs the handshakes of one listener.
pub(super) struct Handshaker {
    pub(super) security: Security,
    pub(super) port: Port,
    warnings: Warnings,
}

/// A connection that is ready for its protocol.
pub(super) struct Established<S> {
    pub(super) stream: Stream<S>,
    pub(super) caller: Caller,
    pub(super) is_http2: bool,
    /// Whether an etcd member is dialing the peer port.
    pub(super) is_etcd_peer: bool,
}

impl Handshaker {
    pub(super) fn new(security: Security, port: Port) -> Handshaker {
        Handshaker {
            security,
            port,
            warnings: Warnings::new(),
        }
    }

    pub(super) async fn run<S>(&self, socket: S, remote: SocketAddr) -> io::Result<Established<S>>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let time_limit = match self.port {
            Port::Client | Port::PlainClient => CLIENT_TIMEOUT,
            Port::Peer => PEER_TIMEOUT,
        };
        let handshake = async {
            let accepted = self.security.accept(self.port, socket, remote).await;
            let (mut stream, caller) = accepted.inspect_err(|error| self.warn(remote, error))?;
            let is_http2 = stream.starts_with(HTTP2_PREFACE).await?;
            let is_etcd_peer = self.port == Port::Peer && stream.starts_with(b"GET /raft/").await?;
            Ok(Established {
                stream,
                caller,
                is_http2,
                is_etcd_peer,
            })
        };
        // Boxed, or the TLS state would enlarge the task for the lifetime of the connection.
        timeout(time_limit, Box::pin(handshake)).await?
    }

    fn warn(&self, remote: SocketAddr, error: &io::Error) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        // TCP health checks disconnect without a handshake.
        if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) {
            return;
        }
        if let Some(suppressed) = self.warnings.admit() {
            let port = match self.port {
                Port::Client | Port::PlainClient => "client",
                Port::Peer => "peer",
            };
            let error = describe(error);
            tracing::warn!(port, %remote, error, suppressed, "TLS handshake failed");
        }
    }
}

/// Explains a failed handshake from the server's side.
pub(super) fn describe(error: &io::Error) -> String {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA,
    };
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(
            alert @ (BadCertificate | CertificateExpired | CertificateUnknown | DecryptError
            | UnknownCA),
        )) => format!(
            "the remote end rejected this node's certificate ({alert:?}); check the CA that it \
             trusts, the host name that it uses and its clock"
        ),
        Some(rustls::Error::NoCertificatesPresented) => {
            "the remote end has no client certificate, but this port requires one".to_owned()
        }
        Some(rustls::Error::InvalidCertificate(
            CertificateError::BadSignature | CertificateError::UnknownIssuer,
        )) => "the remote end's certificate is from a CA that this port does not trust".to_owned(),
        Some(rustls::Error::InvalidCertificate(error)) => {
            format!("the remote end's certificate is invalid: {error}")
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connection_times_out_only_while_protocol_is_unknown() {
        let handshaker = Handshaker::new(Security::default(), Port::Client);
        let timed_out = Err(io::ErrorKind::TimedOut);
        for (input, expected) in [
            (&b""[..], timed_out),
            (&HTTP2_PREFACE[..HTTP2_PREFACE.len() - 1], timed_out),
            (HTTP2_PREFACE, Ok(true)),
            // For HTTP/1, hyper enforces the header timeout.
            (b"G", Ok(false)),
            (b"PRI * HTTP/1.1", Ok(false)),
        ] {
            let (server, mut client) = duplex(100);
            client.write_all(input).await.unwrap();
            let result = handshaker.run(server, ([127, 0, 0, 1], 1).into()).await;
            let result = result.map(|established| established.is_http2);
            assert_eq!(result.map_err(|error| error.kind()), expected, "{input:?}");
        }
    }

    #[test]
    fn description_names_the_side_whose_certificate_was_rejected() {
        let text = |error: rustls::Error| describe(&io::Error::other(error));
        let ours = text(rustls::Error::AlertReceived(AlertDescription::UnknownCA));
        assert!(ours.contains("this node's certificate"), "{ours}");
        let theirs = text(CertificateError::UnknownIssuer.into());
        assert!(theirs.contains("remote end's certificate"), "{theirs}");
    }
}
