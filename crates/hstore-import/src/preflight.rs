//! Checks etcd's endpoints for TLS and protocol mismatches before the import starts.
//!
//! gRPC channels reconnect indefinitely and report little about the cause. Connecting directly to
//! each endpoint finds the errors that retries cannot fix.
//!
//! Invariants:
//! - Only a definite misconfiguration is an error. An unreachable endpoint may recover.
//! - Only the HTTP/2 connection preface is sent, never a request.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use hstore_net::tls::describe_tls_error;
use hstore_term::{CommandError, command_error};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error as TlsError};

use super::endpoint::EtcdEndpoint;
use super::tls::{ALPN, Tls, probe_config};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The HTTP/2 client preface, including an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS_FRAME_TYPE: u8 = 4;
/// The first bytes of a TLS alert record.
const ALERT: [u8; 2] = [21, 3];

/// Probes all endpoints concurrently.
pub(super) async fn check_endpoints(
    endpoints: &[EtcdEndpoint],
    tls: Option<&Tls>,
) -> Result<(), CommandError> {
    let probes = endpoints.iter().map(|endpoint| async move {
        let result = match tls.filter(|_| endpoint.is_encrypted) {
            Some(tls) => timeout(PROBE_TIMEOUT, check_tls(endpoint, tls)).await,
            None => timeout(PROBE_TIMEOUT, check_plaintext(endpoint)).await,
        };
        result.unwrap_or(Ok(()))
    });
    join_all(probes).await.into_iter().collect()
}

async fn connect(endpoint: &EtcdEndpoint) -> io::Result<TcpStream> {
    TcpStream::connect((endpoint.address.host(), endpoint.address.port())).await
}

/// Fails if an endpoint configured as plaintext requires TLS.
async fn check_plaintext(endpoint: &EtcdEndpoint) -> Result<(), CommandError> {
    let Ok(mut stream) = connect(endpoint).await else {
        return Ok(());
    };
    let header = send_preface(&mut stream).await.unwrap_or_default();
    // etcd closes the connection silently both when it expects TLS and when it is shutting down.
    let is_unclear = header.is_empty() || header.starts_with(&ALERT);
    if !is_unclear || !supports_tls(endpoint).await {
        return Ok(());
    }
    let address = &endpoint.address;
    Err(tls_error(endpoint, "the server requires TLS").hint(format!(
        "use https://{address}, and pass its CA certificate with --cacert FILE"
    )))
}

/// Returns whether the endpoint responds to a TLS handshake, even with an untrusted certificate.
async fn supports_tls(endpoint: &EtcdEndpoint) -> bool {
    let name = ServerName::try_from(endpoint.address.host().to_owned());
    let (Ok(name), Ok(config), Ok(stream)) = (name, probe_config(), connect(endpoint).await) else {
        return false;
    };
    match TlsConnector::from(config).connect(name, stream).await {
        Ok(_stream) => true,
        Err(error) => {
            matches!(
                tls_cause(&error),
                Some(TlsError::InvalidCertificate(_) | TlsError::AlertReceived(_))
            )
        }
    }
}

/// Performs a TLS handshake and sends the HTTP/2 preface.
async fn check_tls(endpoint: &EtcdEndpoint, tls: &Tls) -> Result<(), CommandError> {
    let Ok(name) = ServerName::try_from(endpoint.address.host().to_owned()) else {
        return Err(tls_error(endpoint, "invalid TLS server name"));
    };
    let Ok(stream) = connect(endpoint).await else {
        return Ok(());
    };
    let connector = TlsConnector::from(tls.config.clone());
    let mut stream = match connector.connect(name, stream).await {
        Ok(stream) => stream,
        Err(error) => return diagnose_handshake(endpoint, tls, &error).await,
    };
    if stream.get_ref().1.alpn_protocol() != Some(ALPN) {
        return Err(tls_error(endpoint, "not an etcd server: no HTTP/2 support"));
    }
    // In TLS 1.3, the server verifies the client certificate after the client has finished its
    // handshake.
    match send_preface(&mut stream).await {
        Ok(_) => Ok(()),
        Err(error) => diagnose_handshake(endpoint, tls, &error).await,
    }
}

/// Sends the preface and returns the first frame header, or fewer bytes if the server disconnects.
async fn send_preface(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<Vec<u8>> {
    stream.write_all(PREFACE).await?;
    stream.flush().await?;
    let mut header = Vec::with_capacity(FRAME_HEADER_BYTES);
    stream
        .take(FRAME_HEADER_BYTES as u64)
        .read_to_end(&mut header)
        .await?;
    Ok(header)
}

/// Returns the cause of a failed handshake as an error, or `Ok` if the cause is uncertain.
async fn diagnose_handshake(
    endpoint: &EtcdEndpoint,
    tls: &Tls,
    error: &io::Error,
) -> Result<(), CommandError> {
    let Some(cause) = tls_cause(error) else {
        // The connection closed without a TLS error, which is how a plaintext etcd reacts.
        return if is_plaintext_http2(endpoint).await {
            Err(plaintext_error(endpoint))
        } else {
            Ok(())
        };
    };
    Err(match cause {
        TlsError::InvalidMessage(_) => plaintext_error(endpoint),
        TlsError::InvalidCertificate(_) => certificate_error(endpoint, tls, error),
        TlsError::AlertReceived(alert) => alert_error(endpoint, tls, *alert),
        cause => tls_error(endpoint, format!("TLS handshake failed: {cause}")),
    })
}

fn tls_cause(error: &io::Error) -> Option<&TlsError> {
    error.get_ref()?.downcast_ref()
}

async fn is_plaintext_http2(endpoint: &EtcdEndpoint) -> bool {
    let Ok(mut stream) = connect(endpoint).await else {
        return false;
    };
    let header = send_preface(&mut stream).await.unwrap_or_default();
    header.get(3) == Some(&SETTINGS_FRAME_TYPE)
}

fn tls_error(endpoint: &EtcdEndpoint, cause: impl std::fmt::Display) -> CommandError {
    command_error!(TlsFailed, "etcd at {endpoint}: {cause}")
}

fn plaintext_error(endpoint: &EtcdEndpoint) -> CommandError {
    tls_error(endpoint, "the server does not use TLS")
        .hint(format!("use http://{}", endpoint.address))
}

fn certificate_error(endpoint: &EtcdEndpoint, tls: &Tls, error: &io::Error) -> CommandError {
    if let Some(TlsError::InvalidCertificate(CertificateError::UnknownIssuer)) = tls_cause(error) {
        let cause = format!("its certificate is not signed by {}", tls.describe_roots());
        return tls_error(endpoint, cause).hint("pass etcd's CA certificate with --cacert FILE");
    }
    let description = describe_tls_error(error).unwrap_or_default();
    tls_error(endpoint, description.replacen("the server's", "its", 1))
}

/// Converts a TLS alert from the server to an error.
fn alert_error(endpoint: &EtcdEndpoint, tls: &Tls, alert: AlertDescription) -> CommandError {
    let is_cert_alert = matches!(
        alert,
        AlertDescription::AccessDenied
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRequired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate
    );
    match tls.client_cert_path() {
        None if is_cert_alert => tls_error(endpoint, "it requires a client certificate")
            .hint("pass --cert FILE --key FILE, signed by a CA in etcd's --trusted-ca-file"),
        Some(path) if is_cert_alert => tls_error(
            endpoint,
            format!(
                "it does not accept the client certificate {} ({alert:?})",
                path.display()
            ),
        )
        .hint("pass --cert FILE --key FILE, signed by a CA in etcd's --trusted-ca-file"),
        _other if alert == AlertDescription::NoApplicationProtocol => {
            tls_error(endpoint, "not an etcd server: no HTTP/2 support")
        }
        _other => tls_error(endpoint, format!("it aborted the handshake ({alert:?})")),
    }
}
