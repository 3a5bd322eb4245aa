//! The encoding of the trust document, in commands and in the state.

use bytes::Bytes;
use prost::Message;

use super::DecodeError;
use crate::trust::{ReplaceTrust, TRUST_BYTES_MAX, TrustDocument};

/// A trust document. In a command, `version` is the version that it replaces.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TrustMessage {
    #[prost(uint64, tag = "1")]
    version: u64,
    /// Decoded as a copy, because a slice would keep the whole entry or state in memory.
    #[prost(bytes = "vec", tag = "2")]
    contents: Vec<u8>,
}

impl From<&ReplaceTrust> for TrustMessage {
    fn from(replace: &ReplaceTrust) -> Self {
        TrustMessage {
            version: replace.expected_version,
            contents: replace.bytes.to_vec(),
        }
    }
}

impl TryFrom<TrustMessage> for ReplaceTrust {
    type Error = DecodeError;

    fn try_from(trust: TrustMessage) -> Result<Self, DecodeError> {
        Ok(ReplaceTrust {
            expected_version: trust.version,
            bytes: checked_contents(trust.contents)?,
        })
    }
}

impl TrustMessage {
    /// Returns `None` if there is no document, so that the field is omitted.
    pub(crate) fn from_core(trust: &TrustDocument) -> Option<TrustMessage> {
        (trust.version > 0).then(|| TrustMessage {
            version: trust.version,
            contents: trust.bytes.to_vec(),
        })
    }

    pub(crate) fn try_into_core(trust: Option<TrustMessage>) -> Result<TrustDocument, DecodeError> {
        match trust {
            None => Ok(TrustDocument::default()),
            Some(TrustMessage { version: 0, .. }) => {
                Err(DecodeError::Malformed("trust document without a version"))
            }
            Some(TrustMessage { version, contents }) => Ok(TrustDocument {
                version,
                bytes: checked_contents(contents)?,
            }),
        }
    }
}

fn checked_contents(contents: Vec<u8>) -> Result<Bytes, DecodeError> {
    if contents.len() > TRUST_BYTES_MAX {
        return Err(DecodeError::Malformed("trust document too large"));
    }
    Ok(contents.into())
}
