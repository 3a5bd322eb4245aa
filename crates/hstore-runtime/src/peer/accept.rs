//! Accepts incoming peer connections.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use hstore_core::error::ErrorCode;
use hstore_node::{AcceptError, Duplex, Hello, Node};
use hstore_tls::{Access, Caller};
use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::relay::{Relay, relay_pair};
use super::wire::{FrameReader, FrameWriter, PREFACE, READ_TIMEOUT};

const HELLO_BYTES_MAX: usize = 1024;

/// The receiver of peer connections, implemented by [`Node`].
pub trait Accept: Send + Sync + 'static {
    /// Accepts or rejects a connection based on its hello.
    fn accept(&self, hello: &Hello, duplex: Duplex) -> Result<(), AcceptError>;
}

impl Accept for Node {
    fn accept(&self, hello: &Hello, duplex: Duplex) -> Result<(), AcceptError> {
        Node::accept(self, hello, duplex)
    }
}

/// Serves plaintext `connections` until the stream ends and all have closed.
pub async fn serve<S>(connections: impl Stream<Item = io::Result<S>>, node: Arc<impl Accept>)
where
    S: AsyncRead + AsyncWrite + Send + 'static,
{
    let tasks = TaskTracker::new();
    let mut connections = pin!(connections);
    while let Some(connection) = connections.next().await {
        let node = Arc::clone(&node);
        tasks.spawn(async move {
            let serving = async { serve_connection(connection?, None, node.as_ref()).await };
            if let Err(error) = serving.await {
                tracing::debug!(%error, "peer handshake failed");
            }
        });
    }
    tasks.close();
    tasks.wait().await;
}

/// Serves one connection from `caller` until it closes.
pub async fn serve_caller(
    stream: impl AsyncRead + AsyncWrite,
    caller: &Caller,
    node: &impl Accept,
) -> io::Result<()> {
    serve_connection(stream, Some(caller), node).await
}

/// Performs the handshake and, if the node accepts the connection, relays its frames.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite,
    caller: Option<&Caller>,
    node: &impl Accept,
) -> io::Result<()> {
    let (read, write) = split(stream);
    let mut reader = FrameReader::new(read);
    let mut writer = FrameWriter::new(write);
    let hello = async {
        if reader.preface().await? != PREFACE {
            return Err(io::ErrorKind::InvalidData.into());
        }
        reader.next_limited(HELLO_BYTES_MAX).await
    };
    let Some(hello) = timeout(READ_TIMEOUT, hello).await?? else {
        return Ok(());
    };
    match admit(&hello, caller, node) {
        Ok(relay) => {
            writer.send([Bytes::new()]).await?;
            relay.run(reader, writer).await;
        }
        Err((code, reason)) => {
            writer.send([format!("{code} {reason}").into()]).await?;
            writer.shutdown().await?;
            // Closing with unread input resets the connection, which could discard the response.
            let drain = async { while let Ok(Some(_frame)) = reader.next().await {} };
            timeout(READ_TIMEOUT, drain).await?;
        }
    }
    Ok(())
}

fn admit(
    hello: &[u8],
    caller: Option<&Caller>,
    node: &impl Accept,
) -> Result<Relay, (ErrorCode, String)> {
    let hello = Hello::decode(hello).map_err(|error| (error.code(), error.to_string()))?;
    if let Some(caller) = caller {
        // Checked first, so that an unverified caller learns nothing about the membership.
        authorize(caller, &hello).map_err(|reason| (ErrorCode::TlsFailed, reason))?;
    }
    let (duplex, relay) = relay_pair(hello.from);
    let accepted = node.accept(&hello, duplex);
    accepted.map_err(|error| (error.code(), error.to_string()))?;
    Ok(relay)
}

/// Returns the reason that `caller` may not send `hello`, if any.
fn authorize(caller: &Caller, hello: &Hello) -> Result<(), String> {
    match caller.access {
        Access::Peer if caller.may_be(hello.cluster, hello.from) => Ok(()),
        Access::Peer => Err(format!(
            "the certificate was not issued to node {} of cluster {}",
            hello.from, hello.cluster
        )),
        Access::Plaintext => {
            Err("the peer port requires TLS, but the connection is plaintext".to_owned())
        }
        Access::Anonymous | Access::Enrolling { .. } | Access::Open | Access::User(_) => {
            Err("the peer port requires a node certificate from the cluster's CA".to_owned())
        }
    }
}
