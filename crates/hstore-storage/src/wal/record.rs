//! Encodes and decodes WAL records: a fixed-size header, then the payload, padded with zeros.
//!
//! `replay` defines the effect of each record. See `docs/formats.md` for the layout, which the
//! golden tests below pin.
//!
//! Invariants:
//! 1. The checksum covers all other bytes of the record, including the padding.
//! 2. A record contains its segment tag and offset, so old contents of a recycled file, misdirected
//!    writes and client values are never mistaken for records.
//! 3. A record contains the durable length of its segment at creation (`synced`), which
//!    distinguishes a torn tail from corruption, and the checksum of the preceding record
//!    (`previous`).

use bytes::Bytes;
use crc32c::crc32c;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_core::injected_bugs::Bug;

use super::tag::SegmentTag;

pub(super) const HEADER_BYTES: u32 = 56;
/// Records start at multiples of this offset.
pub(super) const ALIGN_BYTES: u32 = 8;
/// A larger payload is rejected before anything is written.
pub(super) const PAYLOAD_BYTES_MAX: u32 = 256 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// The first record of a segment, which holds the log state at that point.
    Head,
    Entry,
    Vote,
    /// Removes the entries after the log ID, or all entries if there is no ID.
    Truncate,
    /// Removes the entries up to the log ID. The payload is the oldest segment still needed.
    Purge,
    /// Proves that all preceding records were complete and durable. Written on close, after crash
    /// recovery, and as a seal after a sync.
    Close,
}

impl RecordKind {
    const ALL: [RecordKind; 6] = [
        RecordKind::Head,
        RecordKind::Entry,
        RecordKind::Vote,
        RecordKind::Truncate,
        RecordKind::Purge,
        RecordKind::Close,
    ];

    fn code(self) -> u8 {
        match self {
            RecordKind::Head => 1,
            RecordKind::Entry => 2,
            RecordKind::Vote => 3,
            RecordKind::Truncate => 4,
            RecordKind::Purge => 5,
            RecordKind::Close => 6,
        }
    }

    fn from_code(code: u8) -> Option<RecordKind> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: RecordKind,
    pub(super) segment: SegmentTag,
    /// The offset of this record in its segment.
    pub(super) offset: u32,
    /// The durable length of the segment when this record was created.
    pub(super) synced: u32,
    /// The checksum of the preceding record, which may be in the previous segment.
    pub(super) previous: u32,
    /// The entry's log ID, or the boundary of a truncation or purge.
    pub(super) id: Option<LogId>,
}

/// A decoded header whose checksum has not been verified yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawHeader {
    pub(super) header: Header,
    /// The payload's length.
    pub(super) length: u32,
    pub(super) checksum: u32,
}

/// Returns the size of a record, including its header and padding.
pub(super) fn record_bytes(payload_len: u32) -> u32 {
    HEADER_BYTES + payload_len.next_multiple_of(ALIGN_BYTES)
}

/// Appends a record to `buffer` and returns its checksum.
pub(super) fn encode(buffer: &mut Vec<u8>, header: &Header, payload: &[u8]) -> u32 {
    let start = buffer.len();
    let id = header.id.unwrap_or_default();
    buffer.extend_from_slice(&[0; 4]);
    buffer.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    buffer.extend_from_slice(&header.segment.0.to_le_bytes());
    buffer.extend_from_slice(&header.offset.to_le_bytes());
    buffer.extend_from_slice(&header.synced.to_le_bytes());
    buffer.extend_from_slice(&header.previous.to_le_bytes());
    buffer.extend_from_slice(&[header.kind.code(), u8::from(header.id.is_some()), 0, 0]);
    encode_id(buffer, id);
    buffer.extend_from_slice(payload);
    buffer.resize(start + record_bytes(payload.len() as u32) as usize, 0);
    let checksum = crc32c(&buffer[start + 4..]);
    buffer[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
    checksum
}

/// Decodes a header without verifying the checksum. Returns `None` if it is malformed.
pub(super) fn decode_header(bytes: &[u8]) -> Option<RawHeader> {
    let bytes: &[u8; HEADER_BYTES as usize] = bytes.first_chunk()?;
    let length = u32_at(bytes, 4)?;
    let id = match (bytes[29], bytes[30], bytes[31]) {
        (0, 0, 0) if bytes[32..].iter().all(|byte| *byte == 0) => None,
        (1, 0, 0) => Some(decode_id(&bytes[32..])?),
        _ => return None,
    };
    let header = Header {
        kind: RecordKind::from_code(bytes[28])?,
        segment: SegmentTag(u64_at(bytes, 8)?),
        offset: u32_at(bytes, 16)?,
        synced: u32_at(bytes, 20)?,
        previous: u32_at(bytes, 24)?,
        id,
    };
    let checksum = u32_at(bytes, 0)?;
    (length <= PAYLOAD_BYTES_MAX).then_some(RawHeader {
        header,
        length,
        checksum,
    })
}

/// Decodes and verifies the entry record expected at `segment` and `offset`. The payload is a slice
/// of `bytes`.
pub(super) fn decode_entry(bytes: &Bytes, segment: u64, offset: u32) -> Option<(LogId, Bytes)> {
    let raw = decode_header(bytes)?;
    let location_matches = raw.header.segment.sequence() == segment && raw.header.offset == offset;
    let record = bytes.get(..record_bytes(raw.length) as usize)?;
    let intact = raw.checksum == crc32c(&record[4..]) || Bug::LogChecksumNotChecked.is_enabled();
    let is_valid = location_matches && raw.header.kind == RecordKind::Entry && intact;
    let payload = HEADER_BYTES as usize..(HEADER_BYTES + raw.length) as usize;
    is_valid.then_some(())?;
    Some((raw.header.id?, bytes.slice(payload)))
}

pub(super) fn encode_id(buffer: &mut Vec<u8>, id: LogId) {
    buffer.extend_from_slice(&id.index.0.to_le_bytes());
    buffer.extend_from_slice(&id.term.0.to_le_bytes());
    buffer.extend_from_slice(&id.leader.0.to_le_bytes());
}

pub(super) fn decode_id(bytes: &[u8]) -> Option<LogId> {
    Some(LogId {
        index: LogIndex(u64_at(bytes, 0)?),
        term: Term(u64_at(bytes, 8)?),
        leader: NodeId(u64_at(bytes, 16)?),
    })
}

pub(super) fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

pub(super) fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn id() -> LogId {
        LogId {
            index: LogIndex(0x0102),
            term: Term(0x0304),
            leader: NodeId(0x0506),
        }
    }

    fn header(kind: RecordKind, id: Option<LogId>) -> Header {
        Header {
            kind,
            segment: SegmentTag(9),
            offset: 0x1_0000,
            synced: 0x8000,
            previous: 0xaabb_ccdd,
            id,
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes
            .iter()
            .fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
    }

    /// The fields between the length and the kind, which are the same in all golden records.
    const COMMON: &str = "0900000000000000 00000100 00800000 ddccbbaa";
    const ID: &str = "020100000000000004030000000000000605000000000000";
    const NO_ID: &str = "000000000000000000000000000000000000000000000000";

    #[test]
    fn records_match_golden_bytes() {
        use RecordKind::{Close, Entry, Head, Purge, Truncate, Vote};
        // Kind, its code, whether there is a log ID, payload, then the checksum and length fields.
        let table: [(RecordKind, u8, bool, &[u8], &str); 7] = [
            (Head, 1, false, b"head", "f113b54b 04000000"),
            (Entry, 2, true, b"12345678", "522dfa71 08000000"),
            (Vote, 3, false, b"v", "ea78cedd 01000000"),
            (Truncate, 4, true, b"", "e1455655 00000000"),
            (Truncate, 4, false, b"", "46eed91f 00000000"),
            (Purge, 5, true, b"\x07\0\0\0\0\0\0\0", "72386bfc 08000000"),
            (Close, 6, false, b"", "df8e1e5e 00000000"),
        ];
        for (kind, code, has_id, payload, start) in table {
            let mut buffer = Vec::new();
            encode(&mut buffer, &header(kind, has_id.then(id)), payload);
            let (flag, id) = if has_id { ("01", ID) } else { ("00", NO_ID) };
            let body = hex(payload);
            let padded = 2 * payload.len().next_multiple_of(8);
            let golden = format!("{start}{COMMON}{code:02x}{flag}0000{id}{body:0<padded$}");
            assert_eq!(hex(&buffer), golden.replace(' ', ""), "{kind:?}");
        }
    }

    #[test]
    fn header_round_trips() {
        for kind in RecordKind::ALL {
            for id in [None, Some(id())] {
                let mut buffer = Vec::new();
                let checksum = encode(&mut buffer, &header(kind, id), b"abc");
                let raw = decode_header(&buffer).unwrap();
                assert_eq!((raw.header, raw.length), (header(kind, id), 3));
                assert_eq!(raw.checksum, checksum);
            }
        }
    }

    #[test]
    fn rejects_corrupt_or_misplaced_entry() {
        let mut buffer = Vec::new();
        let header = header(RecordKind::Entry, Some(id()));
        encode(&mut buffer, &header, b"payload");
        let decode = |bytes: &[u8]| decode_entry(&Bytes::copy_from_slice(bytes), 9, 0x1_0000);
        let good = Bytes::from(buffer.clone());
        assert_eq!(decode(&good), Some((id(), "payload".into())));
        assert_eq!(decode_entry(&good, 8, 0x1_0000), None);
        assert_eq!(decode_entry(&good, 9, 0x1_0008), None);
        assert_eq!(decode(&good[..good.len() - 1]), None);
        for offset in 0..buffer.len() {
            for bit in 0..8 {
                let mut bad = buffer.clone();
                bad[offset] ^= 1 << bit;
                assert_eq!(decode(&bad), None, "byte {offset}");
            }
        }
    }
}
