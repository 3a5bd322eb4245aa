//! Opens TLS connections for gRPC, and reports every TLS failure as a failure to connect.
//!
//! In TLS 1.3, a server verifies the client certificate after the client has finished its
//! handshake. hyper would send a request at once and report the alert as a broken connection, which
//! hides the cause and makes the outcome of a write unknown. So the dialer sends the start of the
//! HTTP/2 preface itself and waits for the server's first byte, at the cost of one round trip.

use std::io;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
use tokio_rustls::rustls::{self, InvalidMessage};

use super::Tls;
use super::probe::is_plaintext;
use crate::address::Address;
use crate::dial::{Dial, Wire};
use crate::preface::{MAGIC, Prefaced};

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
    let address: Address = address.parse().map_err(io::Error::other)?;
    let mut stream = match tls.connect(&address).await {
        Ok(stream) => stream,
        // Both a plaintext server and one that is shutting down may disconnect without a word.
        Err(error)
            if matches!(error.kind(), ConnectionReset | UnexpectedEof)
                && is_plaintext(&address).await =>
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
    Ok(Box::new(Prefaced::accepted(Box::new(stream))))
}
