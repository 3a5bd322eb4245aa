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
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_net::dial::Dial as _;
use hstore_net::dns::await_lookup;
use hstore_net::tls::{Failure, Tls, describe_tls_error, is_plaintext};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error as TlsError};

use super::endpoint::EtcdEndpoint;
use super::tls::TlsFiles;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The HTTP/2 client preface, including an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Probes all endpoints concurrently. `tls` was read from `files`.
pub(super) async fn check_endpoints(
    endpoints: &[EtcdEndpoint],
    tls: Option<&Tls>,
    files: &TlsFiles,
    has_user: bool,
) -> Result<(), CodedError> {
    let probes = endpoints.iter().map(|endpoint| async move {
        await_lookup(&[&endpoint.address]).await;
        let result = match tls.filter(|_| endpoint.is_encrypted) {
            Some(tls) => timeout(PROBE_TIMEOUT, check_tls(endpoint, tls, files)).await,
            None => timeout(PROBE_TIMEOUT, check_plaintext(endpoint, has_user)).await,
        };
        result.unwrap_or(Ok(()))
    });
    join_all(probes).await.into_iter().collect()
}

/// Fails if an endpoint configured as plaintext requires TLS, or may not receive the password.
async fn check_plaintext(endpoint: &EtcdEndpoint, has_user: bool) -> Result<(), CodedError> {
    let address = &endpoint.address;
    let dialing = endpoint.plaintext_dial(has_user).dial(&address.to_string());
    let Some(failure) = dialing.await.err().and_then(|error| Failure::find(&error)) else {
        return Ok(());
    };
    let error = coded_error!(TlsFailed, "etcd at {address}: {}", failure.cause);
    Err(error.hint(format!(
        "for TLS, use https://{address}, and pass its CA certificate with --cacert FILE"
    )))
}

/// Performs a TLS handshake and sends the HTTP/2 preface.
async fn check_tls(endpoint: &EtcdEndpoint, tls: &Tls, files: &TlsFiles) -> Result<(), CodedError> {
    if ServerName::try_from(endpoint.address.host()).is_err() {
        return Err(tls_error(endpoint, "invalid TLS server name"));
    }
    let mut stream = match tls.connect(&endpoint.address).await {
        Ok(stream) => stream,
        Err(error) => return diagnose_handshake(endpoint, files, &error).await,
    };
    if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
        return Err(tls_error(endpoint, "not an etcd server: no HTTP/2 support"));
    }
    // In TLS 1.3, the server verifies the client certificate after the client has finished its
    // handshake.
    let response = async {
        stream.write_all(PREFACE).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    match response.await {
        Ok(_) => Ok(()),
        Err(error) => diagnose_handshake(endpoint, files, &error).await,
    }
}

/// Returns the cause of a failed handshake as an error, or `Ok` if the cause is uncertain.
async fn diagnose_handshake(
    endpoint: &EtcdEndpoint,
    files: &TlsFiles,
    error: &io::Error,
) -> Result<(), CodedError> {
    let Some(cause) = tls_cause(error) else {
        // The connection closed without a TLS error, which is how a plaintext etcd reacts.
        return if is_plaintext(&endpoint.address).await {
            Err(plaintext_error(endpoint))
        } else {
            Ok(())
        };
    };
    Err(match cause {
        TlsError::InvalidMessage(_) => plaintext_error(endpoint),
        TlsError::InvalidCertificate(_) => certificate_error(endpoint, files, error),
        TlsError::AlertReceived(alert) => alert_error(endpoint, files, *alert),
        cause => tls_error(endpoint, format!("TLS handshake failed: {cause}")),
    })
}

fn tls_cause(error: &io::Error) -> Option<&TlsError> {
    error.get_ref()?.downcast_ref()
}

fn tls_error(endpoint: &EtcdEndpoint, cause: impl std::fmt::Display) -> CodedError {
    coded_error!(TlsFailed, "etcd at {endpoint}: {cause}")
}

fn plaintext_error(endpoint: &EtcdEndpoint) -> CodedError {
    tls_error(endpoint, "the server does not use TLS")
        .hint(format!("use http://{}", endpoint.address))
}

fn certificate_error(endpoint: &EtcdEndpoint, files: &TlsFiles, error: &io::Error) -> CodedError {
    if let Some(TlsError::InvalidCertificate(CertificateError::UnknownIssuer)) = tls_cause(error) {
        let cause = format!(
            "its certificate is not signed by {}",
            files.describe_roots()
        );
        return tls_error(endpoint, cause).hint("pass etcd's CA certificate with --cacert FILE");
    }
    let description = describe_tls_error(error).unwrap_or_default();
    tls_error(endpoint, description.replacen("the server's", "its", 1))
}

/// Converts a TLS alert from the server to an error.
fn alert_error(endpoint: &EtcdEndpoint, files: &TlsFiles, alert: AlertDescription) -> CodedError {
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
    match &files.identity {
        None if is_cert_alert => tls_error(endpoint, "it requires a client certificate")
            .hint("pass --cert FILE --key FILE, signed by a CA in etcd's --trusted-ca-file"),
        Some((path, _key)) if is_cert_alert => tls_error(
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
