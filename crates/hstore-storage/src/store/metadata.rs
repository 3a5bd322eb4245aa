//! The metadata stored in the engine next to the blocks: the applied state, the block counts and
//! the list of segments.
//!
//! The counts are written in the same batch as their blocks, so startup detects a block that the
//! engine silently lost. Blocks beyond the state's revision come from an interrupted flush of an
//! earlier release, and are ignored.
//!
//! Invariants:
//! - The keys sort before every block key.
//! - Decoding never panics.
//!
//! See docs/formats.md for the byte layout.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use hstore_core::codec::{self, DecodeError};
use hstore_core::id::{LogId, Revision};
use hstore_core::machine::{LEASES_BYTES_MAX, Machine, STATE_BYTES_MAX, join_state};
use hstore_core::membership::Membership;

use crate::engine::VALUE_BYTES_MAX;
use crate::segment::{Segment, SegmentInfo};

/// The current format version.
const VERSION: u8 = 1;

/// Version and checksum.
const HEADER_BYTES: usize = 5;

/// The start of the engine keys of the state machine's chunks, which sort before the state.
pub(crate) const CHUNK_PREFIX: &[u8] = &[0, b'r'];

/// The engine key of the [`AppliedState`].
pub(crate) const STATE_KEY: &[u8] = &[0, b's'];
const _: () = assert!(STATE_BYTES_MAX + LEASES_BYTES_MAX < VALUE_BYTES_MAX);

/// The engine key of the [`BlockCounts`].
pub(crate) const COUNTS_KEY: &[u8] = &[0, b't'];

/// The engine key of the list of segments.
pub(crate) const SEGMENTS_KEY: &[u8] = &[0, b'u'];

/// The store's state as of an applied entry, excluding the records.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppliedState {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: Membership,
    pub(crate) machine: Machine,
}

/// The number of blocks in the engine and of the records they contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlockCounts {
    pub(crate) blocks: u64,
    pub(crate) records: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetadataError {
    Damaged,
    /// Written by a newer version of hstore. Holds the found and supported formats, if known.
    TooNew(Option<(u8, u8)>),
}

#[derive(Clone, PartialEq, Message)]
struct StateMessage {
    #[prost(bytes = "bytes", optional, tag = "1")]
    applied: Option<Bytes>,
    #[prost(bytes = "bytes", tag = "2")]
    membership: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    machine: Bytes,
    /// Repeats the state machine's revision to make it visible in a hex dump. Verified on decode.
    #[prost(int64, tag = "4")]
    revision: i64,
    /// The total size of the chunks that `machine` omits. Always 0 in a snapshot.
    #[prost(uint64, tag = "5")]
    chunk_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct CountsMessage {
    #[prost(uint64, tag = "1")]
    blocks: u64,
    #[prost(uint64, tag = "2")]
    records: u64,
}

#[derive(Clone, PartialEq, Message)]
struct SegmentsMessage {
    #[prost(message, repeated, tag = "1")]
    segments: Vec<SegmentInfo>,
}

impl AppliedState {
    /// Decodes the output of [`encode_state`].
    pub(crate) fn decode(bytes: &Bytes) -> Result<AppliedState, MetadataError> {
        AppliedState::decode_with(bytes, Vec::new())
    }

    /// Like `decode`, for a state that omits `chunks`.
    pub(crate) fn decode_with(
        bytes: &Bytes,
        chunks: Vec<Bytes>,
    ) -> Result<AppliedState, MetadataError> {
        let message = StateMessage::decode(unframe(bytes)?).map_err(|_| MetadataError::Damaged)?;
        let damaged = |_| MetadataError::Damaged;
        let applied = message.applied.map(codec::decode_log_id).transpose();
        if message.chunk_bytes != total_bytes(&chunks) {
            return Err(MetadataError::Damaged);
        }
        let machine = join_state(message.machine, chunks).and_then(Machine::decode_state);
        let machine = machine.map_err(|error| match error {
            DecodeError::TooNew { found, known } => MetadataError::TooNew(Some((found, known))),
            _ if error.needs_newer_version() => MetadataError::TooNew(None),
            _ => MetadataError::Damaged,
        })?;
        if machine.revision().0 != message.revision {
            return Err(MetadataError::Damaged);
        }
        Ok(AppliedState {
            applied: applied.map_err(damaged)?,
            membership: codec::decode_membership(message.membership).map_err(damaged)?,
            machine,
        })
    }
}

/// Encodes an [`AppliedState`] whose state machine is already encoded, without `omitted`.
pub(crate) fn encode_state(
    applied: Option<LogId>,
    membership: &Membership,
    machine: Bytes,
    revision: Revision,
    omitted: &[Bytes],
) -> Bytes {
    frame(&StateMessage {
        applied: applied.as_ref().map(codec::encode_log_id),
        membership: codec::encode_membership(membership),
        machine,
        revision: revision.0,
        chunk_bytes: total_bytes(omitted),
    })
}

fn total_bytes(chunks: &[Bytes]) -> u64 {
    chunks.iter().map(|chunk| chunk.len() as u64).sum()
}

pub(crate) fn encode_chunk(chunk: &Bytes) -> Bytes {
    frame(chunk)
}

pub(crate) fn decode_chunk(bytes: &Bytes) -> Result<Bytes, MetadataError> {
    Bytes::decode(unframe(bytes)?).map_err(|_| MetadataError::Damaged)
}

impl BlockCounts {
    pub(crate) fn encode(&self) -> Bytes {
        frame(&CountsMessage {
            blocks: self.blocks,
            records: self.records,
        })
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<BlockCounts, MetadataError> {
        let message = CountsMessage::decode(unframe(bytes)?).map_err(|_| MetadataError::Damaged)?;
        Ok(BlockCounts {
            blocks: message.blocks,
            records: message.records,
        })
    }
}

pub(crate) fn encode_segments<'s>(segments: impl Iterator<Item = &'s Segment>) -> Bytes {
    let segments = segments.map(|segment| segment.info).collect();
    frame(&SegmentsMessage { segments })
}

pub(crate) fn decode_segments(bytes: &Bytes) -> Result<Vec<SegmentInfo>, MetadataError> {
    let message = SegmentsMessage::decode(unframe(bytes)?);
    Ok(message.map_err(|_| MetadataError::Damaged)?.segments)
}

fn frame(message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::with_capacity(HEADER_BYTES + message.encoded_len());
    bytes.put_u8(VERSION);
    bytes.put_u32_le(0);
    message.encode_raw(&mut bytes);
    let checksum = crc32c::crc32c(&bytes[HEADER_BYTES..]);
    bytes[1..HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
    bytes.freeze()
}

fn unframe(bytes: &Bytes) -> Result<Bytes, MetadataError> {
    if bytes.len() < HEADER_BYTES {
        return Err(MetadataError::Damaged);
    }
    match bytes[0] {
        0 => return Err(MetadataError::Damaged),
        version if version > VERSION => {
            return Err(MetadataError::TooNew(Some((version, VERSION))));
        }
        _ => {}
    }
    let body = bytes.slice(HEADER_BYTES..);
    if bytes[1..HEADER_BYTES] == crc32c::crc32c(&body).to_le_bytes() {
        Ok(body)
    } else {
        Err(MetadataError::Damaged)
    }
}
