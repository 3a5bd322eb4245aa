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
    #[prost(bytes = "vec", optional, tag = "4")]
    former_key: Option<Vec<u8>>,
}

impl From<WriteOptions> for WriteOptionsMessage {
    fn from(options: WriteOptions) -> Self {
        let key = options.idempotency_key;
        let join =
            |(digest, fingerprint): ([u8; 12], [u8; 4])| [&digest[..], &fingerprint].concat();
        WriteOptionsMessage {
            idempotency_key: key.map(|key| join((key.digest, key.fingerprint))),
            former_key: key.and_then(|key| key.former).map(join),
            earlier: key.and_then(|key| key.earlier).map(Into::into),
            ttl_s: options.ttl_s.map_or(0, NonZeroU64::get),
        }
    }
}

impl TryFrom<WriteOptionsMessage> for WriteOptions {
    type Error = DecodeError;

    fn try_from(message: WriteOptionsMessage) -> Result<Self, DecodeError> {
        let split = |bytes: Vec<u8>| {
            let parts = bytes.split_first_chunk();
            parts
                .and_then(|(digest, fingerprint)| Some((*digest, fingerprint.try_into().ok()?)))
                .ok_or(DecodeError::Malformed("invalid idempotency key"))
        };
        let former = message.former_key.map(split).transpose()?;
        let key = message.idempotency_key.map(split).transpose()?;
        let key = key.map(|(digest, fingerprint)| IdempotencyKey {
            digest,
            fingerprint,
            earlier: message.earlier.map(Into::into),
            former,
        });
        Ok(WriteOptions::new(key, NonZeroU64::new(message.ttl_s)))
    }
}
