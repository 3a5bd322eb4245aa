//! Opens TLS connections for gRPC, and reports every TLS failure as a failure to connect.
//!
//! In TLS 1.3, a server verifies the client certificate after the client has finished its
//! handshake. hyper would send a request at once and report the alert as a broken connection, which
//! hides the cause and makes the outcome of a write unknown. So the dialer sends the start of the
//! HTTP/2 preface itself and waits for the server's first byte, at the cost of one round trip.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::error::ErrorCode;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf,
};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::{self, InvalidMessage, RootCertStore};

use super::{Failure, Tls, client_config};
use crate::address::Address;
use crate::dial::{Dial, Wire};

/// The bytes that start every HTTP/2 connection (RFC 9113, section 3.4).
const MAGIC: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
/// The first two bytes of a TLS alert.
const ALERT_RECORD: u16 = 0x1503;
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// A dialer whose connections the server has accepted.
#[derive(Debug)]
pub struct Http2Dial(Tls);

impl Http2Dial {
    /// Creates a dialer that connects with `tls`.
    pub fn new(tls: Tls) -> Http2Dial {
        Http2Dial(tls)
    }
}

impl Dial for Http2Dial {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
        connect(self.0.clone(), address.to_owned()).boxed()
    }
}

async fn connect(tls: Tls, address: String) -> io::Result<Box<dyn Wire>> {
    use io::ErrorKind::{ConnectionReset, InvalidData, UnexpectedEof};
    let mut stream = match tls.connect(&address).await {
        Ok(stream) => stream,
        // Both a plaintext server and one that is shutting down may disconnect without a word.
        Err(error)
            if matches!(error.kind(), ConnectionReset | UnexpectedEof)
                && is_plaintext(&address).await.unwrap_or(false) =>
        {
            let cause = rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType);
            return Err(io::Error::new(InvalidData, cause));
        }
        Err(error) => return Err(error),
    };
    let sent = async {
        stream.write_all(MAGIC).await?;
        stream.flush().await
    };
    // If the write failed, the alert that explains it is still waiting to be read.
    let sent = sent.await;
    match stream.fill_buf().await {
        Ok([_, ..]) => {}
        Err(error) if !matches!(error.kind(), ConnectionReset | UnexpectedEof) => {
            return Err(error);
        }
        // Without an alert this is retryable, since a server that shuts down does the same.
        _ => {
            let message = "the server closed the connection after the TLS handshake; if it \
                           rejected the client certificate, its log has the reason";
            return Err(io::Error::new(UnexpectedEof, message));
        }
    }
    sent?;
    Ok(Box::new(Accepted {
        stream,
        skip_bytes: MAGIC.len(),
    }))
}

/// Returns whether the server answers a plaintext HTTP/2 preface with a SETTINGS frame.
async fn is_plaintext(address: &str) -> io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(&[MAGIC, &EMPTY_SETTINGS].concat()).await?;
    let mut header = [0; EMPTY_SETTINGS.len()];
    stream.read_exact(&mut header).await?;
    Ok(header[3..] == EMPTY_SETTINGS[3..])
}

/// Returns an error if the server rejects a plaintext connection but responds to a TLS handshake.
pub fn check_accepts_plaintext(address: &Address) -> BoxFuture<'_, Result<(), Failure>> {
    accepts_plaintext(address).boxed()
}

async fn accepts_plaintext(address: &Address) -> Result<(), Failure> {
    let requires_tls = async {
        let mut stream = TcpStream::connect((address.host(), address.port()))
            .await
            .ok()?;
        stream.write_all(MAGIC).await.ok()?;
        if let Ok(start) = stream.read_u16().await {
            return Some(start == ALERT_RECORD);
        }
        // Go servers send no alert. This handshake trusts no CA, so it ends at their certificate.
        let tls = Tls::from_config(client_config(RootCertStore::empty().into(), None).ok()?);
        let error = tls.connect(&address.to_string()).await.err()?;
        Some(Failure::find(&error)?.code == ErrorCode::AuthFailed)
    };
    if timeout(CHECK_TIMEOUT, requires_tls).await != Ok(Some(true)) {
        return Ok(());
    }
    Err(Failure {
        code: ErrorCode::TlsFailed,
        cause: "the server requires TLS".to_owned(),
        remedy: "Connect with https:// and the cluster's CA certificate",
    })
}

/// A stream that discards hyper's copy of [`MAGIC`].
struct Accepted {
    stream: TlsStream<TcpStream>,
    skip_bytes: usize,
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.skip_bytes == 0 {
            return Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        }
        let offered: usize = slices.iter().map(|slice| slice.len()).sum();
        let skipped = offered.min(self.skip_bytes);
        self.skip_bytes -= skipped;
        Poll::Ready(Ok(skipped))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
