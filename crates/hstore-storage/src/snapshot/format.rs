//! Encodes and decodes the parts of a snapshot file: preamble, header, numbered chunks and footer.
//! See `docs/formats.md` for the layout, which a golden test pins.
//!
//! Invariants:
//! 1. Every byte is covered by a checksum, and the footer has a checksum of all preceding bytes.
//! 2. A chunk's checksum covers its number, so missing, duplicate and reordered chunks are
//!    detected.
//! 3. A length read from the file is checked against its limit before anything is allocated.

use bytes::{Buf, BufMut, Bytes};
use crc32c::{crc32c, crc32c_append};
use hstore_core::{
    codec,
    id::{ClusterId, LogId, LogIndex, NodeId, Revision, Term},
};

use super::{CHUNK_BYTES_MAX, SnapshotHeader};

/// The start of every snapshot file.
pub const MAGIC: &[u8; 7] = b"hstsnap";
/// The format version of a full snapshot.
pub(super) const FULL_VERSION: u8 = 1;

/// The format version of a manifest, and the newest that this release reads.
pub(super) const VERSION: u8 = 2;
/// The size of the magic, version, header length and header checksum.
pub(super) const PREAMBLE_BYTES: usize = 16;
/// A larger header length indicates corruption.
pub(super) const HEADER_BYTES_MAX: usize = 1 << 20;
/// The size of the fixed-length header fields, which precede the membership.
const FIXED_BYTES: usize = 48;
/// The size of a chunk's checksum, length, number and kind.
pub(super) const FRAME_BYTES: usize = 16;
pub(super) const FOOTER_KIND: u8 = 255;
const FOOTER_PAYLOAD_BYTES: usize = 20;
pub(super) const FOOTER_BYTES: usize = FRAME_BYTES + FOOTER_PAYLOAD_BYTES;

/// The decoded first bytes of a file.
pub(super) enum Preamble {
    /// A supported format, with the length and checksum of the header that follows.
    Supported {
        header_bytes: usize,
        checksum: u32,
        is_manifest: bool,
    },
    /// A newer format version.
    TooNew(u8),
    /// Not a snapshot file.
    Invalid,
}

/// The fields that precede a chunk's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) checksum: u32,
    pub(super) length: usize,
    pub(super) number: u32,
    pub(super) kind: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Footer {
    /// The number of chunks, excluding the footer.
    pub(super) chunks: u64,
    /// The number of bytes before the footer.
    pub(super) bytes: u64,
    /// The checksum of all bytes before the footer.
    pub(super) checksum: u32,
}

/// Encodes the preamble and the header.
pub(super) fn encode_header(header: &SnapshotHeader, version: u8) -> Vec<u8> {
    let membership = codec::encode_membership(&header.membership);
    let mut bytes = Vec::with_capacity(PREAMBLE_BYTES + FIXED_BYTES + membership.len());
    bytes.extend_from_slice(MAGIC);
    bytes.push(version);
    bytes.extend_from_slice(&((FIXED_BYTES + membership.len()) as u32).to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.put_u64_le(header.cluster_id.0);
    bytes.put_u64_le(header.last.index.0);
    bytes.put_u64_le(header.last.term.0);
    bytes.put_u64_le(header.last.leader.0);
    bytes.put_i64_le(header.revision.0);
    bytes.put_i64_le(header.compacted.0);
    bytes.extend_from_slice(&membership);
    let checksum = header_checksum(&bytes, &bytes[PREAMBLE_BYTES..]);
    bytes[12..PREAMBLE_BYTES].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

pub(super) fn decode_preamble(bytes: &[u8; PREAMBLE_BYTES]) -> Preamble {
    match bytes[7] {
        _ if bytes[..7] != *MAGIC => Preamble::Invalid,
        FULL_VERSION | VERSION => Preamble::Supported {
            is_manifest: bytes[7] == VERSION,
            header_bytes: (&bytes[8..]).get_u32_le() as usize,
            checksum: (&bytes[12..]).get_u32_le(),
        },
        version if codec::is_later_version(version, VERSION) => Preamble::TooNew(version),
        _ => Preamble::Invalid,
    }
}

/// Returns the checksum of the preamble, without its checksum field, and the header.
pub(super) fn header_checksum(preamble: &[u8], header: &[u8]) -> u32 {
    crc32c_append(crc32c(&preamble[..12]), header)
}

pub(super) fn decode_header(bytes: &Bytes) -> Option<SnapshotHeader> {
    let mut fixed = bytes.get(..FIXED_BYTES)?;
    Some(SnapshotHeader {
        cluster_id: ClusterId(fixed.get_u64_le()),
        last: LogId {
            index: LogIndex(fixed.get_u64_le()),
            term: Term(fixed.get_u64_le()),
            leader: NodeId(fixed.get_u64_le()),
        },
        revision: Revision(fixed.get_i64_le()),
        compacted: Revision(fixed.get_i64_le()),
        membership: codec::decode_membership(bytes.slice(FIXED_BYTES..)).ok()?,
    })
}

/// Appends a framed chunk to `buffer`.
pub(super) fn encode_chunk(buffer: &mut Vec<u8>, number: u32, kind: u8, payload: &[u8]) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 4]);
    buffer.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    buffer.extend_from_slice(&number.to_le_bytes());
    buffer.extend_from_slice(&[kind, 0, 0, 0]);
    buffer.extend_from_slice(payload);
    let checksum = crc32c(&buffer[start + 4..]);
    buffer[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// Decodes a frame. Returns `None` if the length or the reserved bytes are invalid.
pub(super) fn decode_frame(bytes: &[u8; FRAME_BYTES]) -> Option<Frame> {
    let mut rest = &bytes[..];
    let frame = Frame {
        checksum: rest.get_u32_le(),
        length: rest.get_u32_le() as usize,
        number: rest.get_u32_le(),
        kind: rest.get_u8(),
    };
    (frame.length <= CHUNK_BYTES_MAX && rest == [0; 3]).then_some(frame)
}

pub(super) fn checksum_matches(frame: &Frame, frame_bytes: &[u8], payload: &[u8]) -> bool {
    crc32c_append(crc32c(&frame_bytes[4..]), payload) == frame.checksum
}

pub(super) fn encode_footer(buffer: &mut Vec<u8>, footer: &Footer) {
    let mut payload = [0; FOOTER_PAYLOAD_BYTES];
    payload[..8].copy_from_slice(&footer.chunks.to_le_bytes());
    payload[8..16].copy_from_slice(&footer.bytes.to_le_bytes());
    payload[16..].copy_from_slice(&footer.checksum.to_le_bytes());
    encode_chunk(buffer, footer.chunks as u32, FOOTER_KIND, &payload);
}

pub(super) fn decode_footer(mut payload: &[u8]) -> Option<Footer> {
    (payload.len() == FOOTER_PAYLOAD_BYTES).then(|| Footer {
        chunks: payload.get_u64_le(),
        bytes: payload.get_u64_le(),
        checksum: payload.get_u32_le(),
    })
}
