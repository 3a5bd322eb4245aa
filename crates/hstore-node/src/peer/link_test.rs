//! Tests what replication needs from a link, and heartbeats do not: a new connection, and packets
//! of the full size.
//!
//! Invariant: each test has a connection of its own. A lost packet would block all later requests
//! on a shared one.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::NodeId;
use tokio::time::timeout;

use super::directory::Directory;
use super::frame::{RpcRequest, RpcResponse, encode, read_frame};
use crate::env::Class;

/// More than a jumbo frame holds.
const PADDING: &[u8] = &[0; 10 << 10];

/// The reason that a link failed its test.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkFault {
    /// No connection can be opened. The packets of a TLS handshake can be too large as well.
    #[error("new connections fail ({0})")]
    Connection(String),
    /// A padded request gets no response.
    #[error("large packets are lost")]
    LargePackets,
}

/// Sends a padded request of a kind that ignores its body, and waits for up to `limit` once the
/// connection is open. Returns the response, or `None` if the peer rejects the request.
pub(crate) async fn test_link(
    directory: &Directory,
    to: NodeId,
    kind: u32,
    limit: Duration,
) -> Result<Option<Bytes>, LinkFault> {
    let connection = directory.connect(to, Class::Control).await;
    let mut duplex = connection.map_err(|error| LinkFault::Connection(error.to_string()))?;
    let body = Bytes::from_static(PADDING);
    let exchange = async {
        let request = encode(&RpcRequest { id: 1, kind, body });
        duplex.tx.send(request).await.ok()?;
        read_frame::<RpcResponse>(&mut duplex.rx).await
    };
    match timeout(limit, exchange).await {
        Ok(Some(response)) => Ok(response.into_result().ok()),
        Ok(None) => Err(LinkFault::Connection("closed by the peer".to_owned())),
        Err(_elapsed) => Err(LinkFault::LargePackets),
    }
}
