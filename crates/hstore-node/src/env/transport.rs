//! The peer transport: bidirectional, framed connections. Each traffic class has its own
//! connection, so that a large append never delays a vote.
//!
//! Invariants:
//! - Frames arrive in order, or the connection closes.
//! - Both directions are bounded and apply backpressure.
//! - The transport closes both directions of a [`Duplex`] when either one closes.

use bytes::Bytes;
use futures::future::BoxFuture;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, Incarnation, LogIndex, NodeId};
use prost::Message;
use tokio::sync::mpsc;

/// The maximum number of queued frames per direction. At the limit, the sender waits.
pub const FRAMES_IN_FLIGHT_MAX: usize = 64;

/// The maximum frame size; a larger frame closes the connection. It fits the largest proposal and
/// the largest block. A member that does not support cluster version 4 accepts only 16 MiB.
pub const FRAME_BYTES_MAX: usize = 48 * 1024 * 1024;

/// The version byte at the start of an encoded [`Hello`].
const HELLO_VERSION: u8 = 1;

/// Opens connections to peers.
pub trait Transport: Send + Sync {
    /// Connects to a peer and performs the handshake. Fails fast if the peer is unreachable or
    /// rejects the connection. Drop the future to enforce a deadline.
    fn connect(
        &self,
        to: PeerAddress,
        hello: Hello,
    ) -> BoxFuture<'static, Result<Duplex, TransportError>>;

    /// Returns a number that changes when peers may soon close the existing connections, as when
    /// certificates change. The node then forwards proposals over a new connection, because those
    /// in flight on a closed one have an unknown outcome.
    fn generation(&self) -> u64 {
        0
    }
}

/// A network address and the peer expected there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The peer's ID.
    pub node: NodeId,
    /// The address, as `host:port` or a [URL](hstore_core::peer_url).
    pub address: String,
}

/// The traffic class of a connection. Classes never share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Log entries.
    Append,
    /// Votes, heartbeats, status, read index, transfer of leadership, membership changes.
    Control,
    /// Proposals forwarded to the leader.
    Forward,
    /// Snapshot files.
    Snapshot,
}

impl Class {
    /// Every class.
    pub const ALL: [Class; 4] = [
        Class::Append,
        Class::Control,
        Class::Forward,
        Class::Snapshot,
    ];

    /// Returns the name used in logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Class::Append => "append",
            Class::Control => "control",
            Class::Forward => "forward",
            Class::Snapshot => "snapshot",
        }
    }

    fn number(self) -> u32 {
        match self {
            Class::Append => 1,
            Class::Control => 2,
            Class::Forward => 3,
            Class::Snapshot => 4,
        }
    }

    fn from_number(number: u32) -> Option<Class> {
        Class::ALL
            .into_iter()
            .find(|class| class.number() == number)
    }
}

/// The handshake message that opens a peer connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's cluster ID.
    pub cluster: ClusterId,
    /// The sender's node ID.
    pub from: NodeId,
    /// The ID of the sender's data directory.
    pub incarnation: Incarnation,
    /// The intended recipient.
    pub to: NodeId,
    /// The connection's traffic class.
    pub class: Class,
    /// The index of the latest applied membership that includes the sender. It lets the recipient
    /// distinguish a new member from a removed one.
    pub membership: Option<LogIndex>,
}

impl Hello {
    /// Encodes the message for the transport to embed in its own handshake.
    pub fn encode(&self) -> Bytes {
        let wire = HelloWire {
            cluster: self.cluster.0,
            from: self.from.0,
            incarnation: self.incarnation.0,
            to: self.to.0,
            class: self.class.number(),
            membership: self.membership.map(|index| index.0),
        };
        let mut bytes = Vec::with_capacity(1 + wire.encoded_len());
        bytes.push(HELLO_VERSION);
        bytes.extend(wire.encode_to_vec());
        bytes.into()
    }

    /// Decodes a handshake message.
    pub fn decode(bytes: &[u8]) -> Result<Hello, HelloError> {
        let (version, rest) = bytes.split_first().ok_or(HelloError::Malformed)?;
        if *version != HELLO_VERSION {
            return Err(HelloError::Version { found: *version });
        }
        let wire = HelloWire::decode(rest).map_err(|_error| HelloError::Malformed)?;
        Ok(Hello {
            cluster: ClusterId(wire.cluster),
            from: NodeId(wire.from),
            incarnation: Incarnation(wire.incarnation),
            to: NodeId(wire.to),
            class: Class::from_number(wire.class).ok_or(HelloError::Malformed)?,
            membership: wire.membership.map(LogIndex),
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct HelloWire {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(uint64, tag = "2")]
    from: u64,
    #[prost(fixed64, tag = "3")]
    incarnation: u64,
    #[prost(uint64, tag = "4")]
    to: u64,
    #[prost(uint32, tag = "5")]
    class: u32,
    #[prost(uint64, optional, tag = "6")]
    membership: Option<u64>,
}

/// A failure to decode a [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The message is malformed.
    #[error("malformed peer handshake")]
    Malformed,
    /// The protocol version is not supported.
    #[error(
        "the peer speaks version {found} of the peer protocol, but this node only supports \
         version 1"
    )]
    Version {
        /// The peer's protocol version.
        found: u8,
    },
}

impl HelloError {
    /// Returns the error code to reject the connection with.
    pub fn code(self) -> ErrorCode {
        match self {
            HelloError::Malformed => ErrorCode::InvalidArgument,
            HelloError::Version { .. } => ErrorCode::FormatTooNew,
        }
    }
}

/// One end of a connection.
#[derive(Debug)]
pub struct Duplex {
    /// Frames to the peer.
    pub tx: mpsc::Sender<Bytes>,
    /// Frames from the peer.
    pub rx: mpsc::Receiver<Bytes>,
}

impl Duplex {
    /// Creates both ends of an in-process connection.
    pub fn pair() -> (Duplex, Duplex) {
        let (a_tx, b_rx) = mpsc::channel(FRAMES_IN_FLIGHT_MAX);
        let (b_tx, a_rx) = mpsc::channel(FRAMES_IN_FLIGHT_MAX);
        (Duplex { tx: a_tx, rx: a_rx }, Duplex { tx: b_tx, rx: b_rx })
    }
}

/// A failure to connect to a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The peer rejected the handshake.
    #[error("the peer rejected the connection: {reason}")]
    Refused {
        /// The error code (see [`crate::AcceptError::code`]).
        code: ErrorCode,
        /// The peer's error message.
        reason: String,
    },
    /// The host refused the connection, so the peer's process is not running.
    #[error("the peer is not running: {reason}")]
    ConnectionRefused {
        /// The underlying error.
        reason: String,
    },
    /// The peer did not respond.
    #[error("the peer cannot be reached: {reason}")]
    Unreachable {
        /// The underlying error.
        reason: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            cluster: ClusterId(0x0102_0304_0506_0708),
            from: NodeId(3),
            incarnation: Incarnation(9),
            to: NodeId(1),
            class: Class::Forward,
            membership: Some(LogIndex(17)),
        }
    }

    #[test]
    fn hello_matches_golden_bytes() {
        let golden = [
            1, 9, 8, 7, 6, 5, 4, 3, 2, 1, 16, 3, 25, 9, 0, 0, 0, 0, 0, 0, 0, 32, 1, 40, 3, 48, 17,
        ];
        assert_eq!(&hello().encode()[..], &golden[..]);
        assert_eq!(Hello::decode(&golden), Ok(hello()));
    }

    #[test]
    fn rejects_malformed_or_newer_hello() {
        let mut newer = hello().encode().to_vec();
        newer[0] = 2;
        assert_eq!(Hello::decode(&newer), Err(HelloError::Version { found: 2 }));
        assert_eq!(Hello::decode(&[]), Err(HelloError::Malformed));
        assert_eq!(Hello::decode(&[1, 255]), Err(HelloError::Malformed));
        // A class that does not exist.
        assert_eq!(Hello::decode(&[1, 40, 9]), Err(HelloError::Malformed));
    }
}
