//! Finds out whether a gRPC server uses TLS. Only the HTTP/2 preface is sent, never a request.

use std::io;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::error::ErrorCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{Failure, Tls, client_config};
use crate::address::Address;
use crate::preface::MAGIC;
use crate::tcp;

const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
/// The header of a HEADERS frame whose payload never follows. A node in standby waits for it.
const UNFINISHED_REQUEST: [u8; 9] = [0, 0, 1, 1, 0, 0, 0, 0, 1];
/// The first two bytes of a TLS alert.
const ALERT_RECORD: u16 = 0x1503;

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
pub(crate) fn requires_tls(address: &Address) -> BoxFuture<'_, bool> {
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

async fn send_preface(address: &Address) -> io::Result<TcpStream> {
    let mut stream = tcp::connect(address).await?;
    let preface = [MAGIC, &EMPTY_SETTINGS, &UNFINISHED_REQUEST].concat();
    stream.write_all(&preface).await?;
    Ok(stream)
}
