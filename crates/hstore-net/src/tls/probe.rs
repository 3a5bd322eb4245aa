//! Finds out whether a gRPC server uses TLS. Only the HTTP/2 preface is sent, never a request.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::error::ErrorCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Failure, Tls, client_config};
use crate::address::Address;
use crate::tcp;

/// The bytes that start every HTTP/2 connection (RFC 9113, section 3.4).
pub(super) const MAGIC: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
/// The first two bytes of a TLS alert.
const ALERT_RECORD: u16 = 0x1503;
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns whether the server answers a plaintext HTTP/2 preface with a SETTINGS frame. The caller
/// limits the time.
pub fn is_plaintext(address: &Address) -> BoxFuture<'_, bool> {
    let probe = async {
        let mut header = [0; EMPTY_SETTINGS.len()];
        let mut stream = send_preface(address).await.ok()?;
        stream.read_exact(&mut header).await.ok()?;
        Some(header[3..] == EMPTY_SETTINGS[3..])
    };
    probe.map(Option::unwrap_or_default).boxed()
}

/// Returns whether the server rejects a plaintext connection but responds to a TLS handshake. The
/// caller limits the time.
pub fn requires_tls(address: &Address) -> BoxFuture<'_, bool> {
    let probe = async {
        if let Ok(start) = send_preface(address).await.ok()?.read_u16().await {
            return Some(start == ALERT_RECORD);
        }
        // Go servers send no alert. This handshake trusts no CA, so it ends at their certificate.
        let tls = Tls::from_config(client_config(Arc::default(), None).ok()?);
        let error = tls.connect(address).await.err()?;
        Some(Failure::find(&error)?.code == ErrorCode::AuthFailed)
    };
    probe.map(Option::unwrap_or_default).boxed()
}

/// Returns an error if [`requires_tls`] confirms within half a second that the server does.
pub fn check_accepts_plaintext(address: &Address) -> BoxFuture<'_, Result<(), Failure>> {
    let check = async {
        if timeout(CHECK_TIMEOUT, requires_tls(address)).await != Ok(true) {
            return Ok(());
        }
        Err(Failure {
            kind: crate::error::Cause::Handshake,
            code: ErrorCode::TlsFailed,
            cause: "the server requires TLS".to_owned(),
            remedy: "Connect with https:// and the cluster's CA certificate",
        })
    };
    check.boxed()
}

async fn send_preface(address: &Address) -> io::Result<TcpStream> {
    let mut stream = tcp::connect(address).await?;
    stream.write_all(&[MAGIC, &EMPTY_SETTINGS].concat()).await?;
    Ok(stream)
}
