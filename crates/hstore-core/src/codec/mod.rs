//! The stable binary encoding of everything that is logged, stored or sent between nodes. It is
//! independent of files, sockets and the client API formats.
//!
//! Invariants:
//! - A frame is exactly a version byte, a varint length and a protobuf message, so truncated or
//!   padded input is rejected.
//! - An unknown version byte is rejected.
//! - Decoding an encoded value yields an equal value.
//! - Equal values encode to equal bytes on every node.
//! - Decoders never panic, and allocate in proportion to the input size, not to declared lengths.
//! - Decoded byte strings are slices of the input.

use bytes::Bytes;

use crate::auth::Auth;
use crate::id::LogId;
use crate::membership::Membership;
use crate::range::{Range, RangeResult};
use crate::record::Record;

pub use batch::{Batch, BatchSummary};
pub use error::DecodeError;
pub use fast_path::is_function_call;
pub(crate) use registry::FunctionsMessage;
pub(crate) use renewals::LeaderIdMessage;
pub(crate) use trust::TrustMessage;
pub use version::is_later_version;

mod auth;
mod batch;
mod change;
mod command;
mod credentials;
mod error;
mod fast_path;
pub(crate) mod frame;
mod membership;
mod outcome;
mod prepared;
mod range;
mod record;
mod registry;
mod renewals;
mod settings;
mod trust;
mod version;
pub(crate) mod wire;
mod write_options;

/// The current format version. Batches and the state machine state are versioned separately.
const VERSION: u8 = 1;

/// Encodes a range.
pub fn encode_range(range: &Range) -> Bytes {
    frame::encode(&wire::Range::from(range))
}

/// Decodes a range.
pub fn decode_range(bytes: Bytes) -> Result<Range, DecodeError> {
    frame::decode::<wire::Range>(bytes)?.try_into()
}

/// Encodes a range result.
pub fn encode_range_result(result: &RangeResult) -> Bytes {
    frame::encode(&wire::RangeResult::from(result))
}

/// Decodes a range result.
pub fn decode_range_result(bytes: Bytes) -> Result<RangeResult, DecodeError> {
    frame::decode::<wire::RangeResult>(bytes).map(RangeResult::from)
}

/// Encodes a record.
pub fn encode_record(record: &Record) -> Bytes {
    frame::encode(&wire::Record::from(record))
}

/// Decodes a record.
pub fn decode_record(bytes: Bytes) -> Result<Record, DecodeError> {
    frame::decode::<wire::Record>(bytes).map(Record::from)
}

/// Encodes a membership.
pub fn encode_membership(membership: &Membership) -> Bytes {
    frame::encode(&wire::Membership::from(membership))
}

/// Decodes a membership.
pub fn decode_membership(bytes: Bytes) -> Result<Membership, DecodeError> {
    frame::decode::<wire::Membership>(bytes)?.try_into()
}

/// Encodes users and roles, including the password hashes and the keys that sign tokens.
pub fn encode_auth(auth: &Auth) -> Bytes {
    frame::encode(&wire::Auth::from_core(auth).unwrap_or_default())
}

/// Decodes users and roles.
pub fn decode_auth(bytes: Bytes) -> Result<Auth, DecodeError> {
    let auth = frame::decode::<wire::Auth>(bytes)?;
    wire::Auth::try_into_core((auth != wire::Auth::default()).then_some(auth))
}

/// Encodes a log ID.
pub fn encode_log_id(log_id: &LogId) -> Bytes {
    frame::encode(&wire::LogId::from(*log_id))
}

/// Decodes a log ID.
pub fn decode_log_id(bytes: Bytes) -> Result<LogId, DecodeError> {
    frame::decode::<wire::LogId>(bytes).map(LogId::from)
}
