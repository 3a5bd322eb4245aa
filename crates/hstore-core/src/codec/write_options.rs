//! The encoding of a write's options. They are a field of the proposal, so they cannot nest.

use std::num::NonZeroU64;

use prost::Message;

use super::{DecodeError, wire};
use crate::write_options::{IdempotencyKey, WriteOptions};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WriteOptionsMessage {
    /// The digest and then the fingerprint.
    #[prost(bytes = "vec", optional, tag = "1")]
    idempotency_key: Option<Vec<u8>>,
    #[prost(message, optional, tag = "2")]
    earlier: Option<wire::RequestId>,
    #[prost(uint64, tag = "3")]
    ttl_s: u64,
}

impl From<WriteOptions> for WriteOptionsMessage {
    fn from(options: WriteOptions) -> Self {
        let key = options.idempotency_key;
        WriteOptionsMessage {
            idempotency_key: key.map(|key| [&key.digest[..], &key.fingerprint].concat()),
            earlier: key.and_then(|key| key.earlier).map(Into::into),
            ttl_s: options.ttl_s.map_or(0, NonZeroU64::get),
        }
    }
}

impl TryFrom<WriteOptionsMessage> for WriteOptions {
    type Error = DecodeError;

    fn try_from(message: WriteOptionsMessage) -> Result<Self, DecodeError> {
        let parse = |bytes: &[u8]| {
            let (digest, fingerprint) = bytes.split_first_chunk()?;
            Some(IdempotencyKey {
                digest: *digest,
                fingerprint: fingerprint.try_into().ok()?,
                earlier: message.earlier.map(Into::into),
            })
        };
        let invalid = DecodeError::Malformed("invalid idempotency key");
        let key = message
            .idempotency_key
            .map(|key| parse(&key).ok_or(invalid));
        Ok(WriteOptions::new(
            key.transpose()?,
            NonZeroU64::new(message.ttl_s),
        ))
    }
}
