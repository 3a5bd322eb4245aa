//! Frame encoding, and the requests and responses of a control connection.
//!
//! Invariants:
//! - Responses may arrive in any order. They are matched to requests by ID.
//! - A malformed frame closes the connection and never stops the node.

use bytes::{BufMut, Bytes, BytesMut};
use hstore_core::error::ErrorCode;
use prost::Message;

use crate::env::FRAME_BYTES_MAX;
use crate::error::NodeError;

/// The version byte that every frame of the peer protocol begins with.
const FRAME_VERSION: u8 = 1;

/// Encodes a message as one frame.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::with_capacity(1 + message.encoded_len());
    bytes.put_u8(FRAME_VERSION);
    message
        .encode(&mut bytes)
        .expect("the buffer grows as needed");
    bytes.freeze()
}

/// Decodes a frame. Returns `None` if it is malformed, too large or of an unknown version.
pub(crate) fn decode<M: Message + Default>(frame: &Bytes) -> Option<M> {
    if frame.len() > FRAME_BYTES_MAX || frame.first() != Some(&FRAME_VERSION) {
        return None;
    }
    M::decode(frame.slice(1..)).ok()
}

/// Decodes the body of a request, or returns the error to respond with.
pub(crate) fn decode_request<M: Message + Default>(body: &Bytes) -> Result<M, Rejection> {
    decode(body).ok_or_else(Rejection::malformed)
}

/// Reads the next message. Returns `None` if the connection closed or the frame is malformed.
pub(crate) async fn read_frame<M: Message + Default>(
    rx: &mut tokio::sync::mpsc::Receiver<Bytes>,
) -> Option<M> {
    let frame = rx.recv().await?;
    let message = decode(&frame);
    if message.is_none() {
        tracing::warn!("closing peer connection: malformed frame");
    }
    message
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RpcRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) kind: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) body: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RpcResponse {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) body: Bytes,
    /// Empty on success.
    #[prost(string, tag = "3")]
    pub(crate) error_code: String,
    /// The human-readable error message.
    #[prost(string, tag = "4")]
    pub(crate) reason: String,
}

/// An error response from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) code: ErrorCode,
    pub(crate) reason: String,
}

impl Rejection {
    /// The request may still take effect when the disk resumes.
    pub(crate) fn disk_hung() -> Rejection {
        Rejection::new(ErrorCode::OutcomeUnknown, "this member's disk is hung")
    }

    pub(crate) fn new(code: ErrorCode, reason: impl Into<String>) -> Rejection {
        let reason = reason.into();
        Rejection { code, reason }
    }

    pub(crate) fn malformed() -> Rejection {
        Rejection::new(ErrorCode::InvalidArgument, "malformed peer request")
    }
}

impl From<NodeError> for Rejection {
    fn from(error: NodeError) -> Rejection {
        Rejection::new(error.code(), error.to_string())
    }
}

impl RpcResponse {
    pub(crate) fn new(id: u64, result: Result<Bytes, Rejection>) -> RpcResponse {
        match result {
            Ok(body) => RpcResponse {
                id,
                body,
                ..RpcResponse::default()
            },
            Err(rejection) => RpcResponse {
                id,
                error_code: rejection.code.as_str().to_owned(),
                reason: rejection.reason,
                ..RpcResponse::default()
            },
        }
    }

    pub(crate) fn into_result(self) -> Result<Bytes, Rejection> {
        if self.error_code.is_empty() {
            return Ok(self.body);
        }
        // Codes of newer versions are unknown here.
        let mut codes = ErrorCode::ALL.iter().copied();
        let code = codes
            .find(|code| code.as_str() == self.error_code)
            .unwrap_or(ErrorCode::Internal);
        Err(Rejection::new(code, self.reason))
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn frames_round_trip_and_malformed_frames_are_rejected() {
        let request = RpcRequest {
            id: 7,
            kind: 2,
            body: Bytes::from_static(b"x"),
        };
        let frame = encode(&request);
        assert_eq!(&frame[..], &[1, 8, 7, 16, 2, 26, 1, 120]);
        assert_eq!(decode::<RpcRequest>(&frame), Some(request));
        assert_eq!(decode::<RpcRequest>(&Bytes::new()), None);
        assert_eq!(decode::<RpcRequest>(&Bytes::from_static(&[2, 8, 7])), None);
        assert_eq!(decode::<RpcRequest>(&Bytes::from_static(&[1, 255])), None);
    }

    #[test]
    fn response_carries_body_or_rejection() {
        let rejection = Rejection::new(ErrorCode::NoQuorum, "no leader");
        for result in [Err(rejection), Ok(Bytes::from_static(b"y"))] {
            assert_eq!(RpcResponse::new(1, result.clone()).into_result(), result);
        }
    }
}
