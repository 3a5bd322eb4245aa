//! The block format. A block is a checksummed, optionally compressed run of consecutive records,
//! stored in a segment or as one engine value. This module must not depend on the index, the engine or record
//! liveness.
//!
//! Invariants:
//! - Positions strictly increase within a block.
//! - A block's engine key encodes its last position, so the first key at or above a position
//!   identifies the only block that can contain it.
//! - Decoding never panics on any input and never allocates more than [`BODY_BYTES_MAX`].
//! - Decoding returns exactly the records that were encoded.
//!
//! See docs/formats.md for the byte layout.

mod body;
mod info;
mod stamps;

use bytes::{BufMut, Bytes, BytesMut};
use hstore_core::stamp::Stamp;
use prost::encoding::encode_varint;

use hstore_core::id::Revision;
use hstore_core::record::{Meta, Position, Record};

pub(crate) use self::body::{Body, CachedBlock, Entry, Header};
pub(crate) use self::info::{BlockInfo, Location};
pub(crate) use self::stamps::Stamps;

const VERSION: u8 = 1;
/// The version of a block in which stamps follow the records.
const VERSION_WITH_STAMPS: u8 = 2;

const PLAIN: u8 = 0;
const LZ4: u8 = 1;

/// Version, compression, record count, body length, checksum.
pub(crate) const HEADER_BYTES: usize = 14;

/// Maximum uncompressed body size, far above the request size limit. A header with a larger size is
/// treated as damaged.
pub(crate) const BODY_BYTES_MAX: usize = 48 * 1024 * 1024;

/// A body is stored compressed only if that saves at least `1 / SAVING_MIN_DIVISOR` of its size.
const SAVING_MIN_DIVISOR: usize = 8;

/// Size of the sample that is compressed first, which detects most incompressible bodies cheaply.
const PROBE_BYTES: usize = 1024;

/// Maximum size of the varints that precede a record's key and value.
const RECORD_OVERHEAD_BYTES_MAX: usize = 60;

/// The first byte of every block's engine key.
pub(crate) const KEY_PREFIX: u8 = 1;

const KEY_BYTES: usize = 1 + 8 + 4;

/// Returns the engine key of the block that ends at `last`.
pub(crate) fn engine_key(last: Position) -> Bytes {
    let mut key = BytesMut::with_capacity(KEY_BYTES);
    key.put_u8(KEY_PREFIX);
    key.put_i64(last.revision.0);
    key.put_u32(last.sub);
    key.freeze()
}

/// The inverse of [`engine_key`].
pub(crate) fn parse_engine_key(key: &[u8]) -> Option<Position> {
    let (prefix, rest) = key.split_first()?;
    if *prefix != KEY_PREFIX || key.len() != KEY_BYTES {
        return None;
    }
    let (revision, sub) = rest.split_at(8);
    Some(Position {
        revision: Revision(i64::from_be_bytes(revision.try_into().ok()?)),
        sub: u32::from_be_bytes(sub.try_into().ok()?),
    })
}

/// An encoded block and the range of positions it covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PackedBlock {
    pub(crate) first: Position,
    pub(crate) last: Position,
    pub(crate) records: u32,
    pub(crate) bytes: Bytes,
}

impl PackedBlock {
    pub(crate) fn decode(&self) -> Block {
        Block::decode_verified(&self.bytes).expect("the packer writes valid blocks")
    }
}

/// Packs records into blocks.
#[derive(Debug)]
pub(crate) struct Packer {
    block_bytes: usize,
    pub(crate) compresses: bool,
    body: Vec<u8>,
    stamps: Stamps,
    records: u32,
    first: Position,
    last: Position,
}

impl Packer {
    /// Creates a packer for blocks of at most `block_bytes`. A larger record gets its own block.
    pub(crate) fn new(block_bytes: usize) -> Packer {
        Packer {
            block_bytes,
            compresses: true,
            body: Vec::new(),
            stamps: Stamps::default(),
            records: 0,
            first: Position::default(),
            last: Position::default(),
        }
    }

    /// Adds a record. If it does not fit, finishes and returns the current block.
    pub(crate) fn push(&mut self, record: &Record) -> Option<PackedBlock> {
        self.push_parts(&record.key, &record.value, &record.meta)
    }

    /// Like `push_parts`, with the record's stamp.
    #[inline]
    pub(crate) fn push_stamped(
        &mut self,
        key: &[u8],
        value: &[u8],
        meta: &Meta,
        stamp: &Stamp,
    ) -> Option<PackedBlock> {
        let packed = self.push_parts(key, value, meta);
        self.stamps.push(meta.mod_revision, stamp);
        packed
    }

    /// Adds the `kept` records of `block`, which `bytes` encode, and returns the finished blocks. A
    /// block that is kept whole and is not small is passed on as it is.
    pub(crate) fn repack(
        &mut self,
        bytes: Bytes,
        block: &Block,
        kept: &[bool],
    ) -> Vec<PackedBlock> {
        if !kept.contains(&false) && block.body.bytes.len() >= self.block_bytes / 2 {
            let whole = PackedBlock {
                first: block.first(),
                last: block.last(),
                records: kept.len() as u32,
                bytes,
            };
            return self.finish().into_iter().chain([whole]).collect();
        }
        let entries = block.entries().iter().zip(kept).filter(|(_, kept)| **kept);
        entries
            .filter_map(|(it, _)| {
                self.push_stamped(
                    block.key(it),
                    block.value(it),
                    &it.meta,
                    block.stamps.get(it.meta.mod_revision),
                )
            })
            .collect()
    }

    /// Returns whether no further record fits in the current block.
    pub(crate) fn is_full(&self) -> bool {
        self.body.len() >= self.block_bytes
    }

    /// Like `push`, for a record that is borrowed from elsewhere.
    #[inline]
    pub(crate) fn push_parts(
        &mut self,
        key: &[u8],
        value: &[u8],
        meta: &Meta,
    ) -> Option<PackedBlock> {
        let position = meta.position();
        let len_max = RECORD_OVERHEAD_BYTES_MAX + key.len() + value.len();
        let full = self.records > 0 && self.body.len() + len_max > self.block_bytes;
        let packed = if full { self.finish() } else { None };
        if self.records == 0 {
            self.first = position;
        }
        // Revisions are delta-encoded, starting from 0 in each block.
        let base = if self.records == 0 {
            0
        } else {
            self.last.revision.0
        };

        debug_assert!(
            self.records == 0 || position > self.last,
            "unordered record"
        );
        encode_varint(
            meta.mod_revision.0.wrapping_sub(base) as u64,
            &mut self.body,
        );
        encode_varint(u64::from(meta.sub), &mut self.body);
        encode_varint(meta.create_revision.0 as u64, &mut self.body);
        encode_varint(meta.version as u64, &mut self.body);
        encode_varint(meta.lease as u64, &mut self.body);
        encode_varint(key.len() as u64, &mut self.body);
        encode_varint(value.len() as u64, &mut self.body);
        self.body.extend_from_slice(key);
        self.body.extend_from_slice(value);
        self.last = position;
        self.records += 1;
        packed
    }

    /// Finishes and returns the current block, unless it is empty.
    pub(crate) fn finish(&mut self) -> Option<PackedBlock> {
        if self.records == 0 {
            return None;
        }
        self.stamps.encode(self.first.revision, &mut self.body);
        let version = if self.stamps.is_empty() {
            VERSION
        } else {
            VERSION_WITH_STAMPS
        };
        let packed = PackedBlock {
            first: self.first,
            last: self.last,
            records: self.records,
            bytes: encode_block(version, &self.body, self.records, self.compresses),
        };
        self.body.clear();
        self.stamps.keep_from(None);
        self.records = 0;
        Some(packed)
    }
}

/// Compresses `body`, or returns `None` if that saves too little.
fn compress(body: &[u8]) -> Option<Vec<u8>> {
    let try_compress = |input: &[u8], divisor| {
        let compressed = lz4_flex::block::compress(input);
        (compressed.len() + input.len() / divisor <= input.len()).then_some(compressed)
    };
    if let Some(probe) = body[body.len() / 2..].get(..PROBE_BYTES) {
        // A sample compresses less well than the whole body, so require half the saving.
        try_compress(probe, 2 * SAVING_MIN_DIVISOR)?;
    }
    try_compress(body, SAVING_MIN_DIVISOR)
}

fn encode_block(version: u8, body: &[u8], records: u32, compresses: bool) -> Bytes {
    let compressed = compresses.then_some(body).and_then(compress);
    let (kind, stored) = match &compressed {
        Some(compressed) => (LZ4, &compressed[..]),
        None => (PLAIN, body),
    };
    let mut bytes = BytesMut::with_capacity(HEADER_BYTES + stored.len());
    bytes.put_u8(version);
    bytes.put_u8(kind);
    bytes.put_u32_le(records);
    bytes.put_u32_le(body.len() as u32);
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes), stored);
    bytes.put_u32_le(checksum);
    bytes.put_slice(stored);
    bytes.freeze()
}

/// A verified and decoded block.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    body: Body,
    entries: Vec<Entry>,
    pub(crate) stamps: Stamps,
}

impl Block {
    pub(crate) fn decode(bytes: &Bytes) -> Result<Block, BlockError> {
        verify(bytes)?;
        Block::decode_verified(bytes)
    }

    /// Decodes a block whose checksum is known to match.
    pub(crate) fn decode_verified(bytes: &Bytes) -> Result<Block, BlockError> {
        let body = Body::extract(bytes)?;
        let (entries, stamps) = body.decode()?;
        Ok(Block {
            body,
            entries,
            stamps,
        })
    }

    /// Returns the entries in position order. There is at least one.
    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(crate) fn first(&self) -> Position {
        self.entries
            .first()
            .map_or_else(Position::default, |entry| entry.meta.position())
    }

    pub(crate) fn last(&self) -> Position {
        self.entries
            .last()
            .map_or_else(Position::default, |entry| entry.meta.position())
    }

    pub(crate) fn key(&self, entry: &Entry) -> &[u8] {
        &self.body.bytes[entry.key.clone()]
    }

    pub(crate) fn value(&self, entry: &Entry) -> &[u8] {
        &self.body.bytes[entry.value.clone()]
    }

    /// Returns a record that shares the block's buffer, keeping all of it in memory.
    pub(crate) fn record(&self, entry: &Entry) -> Record {
        Record {
            key: self.body.bytes.slice(entry.key.clone()),
            value: self.body.bytes.slice(entry.value.clone()),
            meta: entry.meta,
        }
    }
}

/// Returns the record count from a block's header without verifying it.
pub(crate) fn record_count(bytes: &[u8]) -> Option<u32> {
    let field = bytes.get(2..6)?.try_into().ok()?;
    Some(u32::from_le_bytes(field))
}

/// Verifies a block's version and checksum without decoding its records.
pub(crate) fn verify(bytes: &[u8]) -> Result<(), BlockError> {
    let Some((header, stored)) = bytes.split_at_checked(HEADER_BYTES) else {
        return Err(BlockError::Short);
    };
    if ![VERSION, VERSION_WITH_STAMPS].contains(&header[0]) {
        return Err(BlockError::Version { found: header[0] });
    }
    let (covered, checksum) = header.split_at(HEADER_BYTES - 4);
    let computed = crc32c::crc32c_append(crc32c::crc32c(covered), stored);
    if checksum != computed.to_le_bytes() {
        return Err(BlockError::Checksum);
    }
    Ok(())
}

/// An error from verifying or decoding a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BlockError {
    #[error("checksum mismatch")]
    Checksum,
    #[error("cannot decompress the body")]
    Compression,
    #[error("invalid body length")]
    Length,
    #[error("records are out of order")]
    Order,
    #[error("malformed record")]
    Record,
    #[error("truncated header")]
    Short,
    #[error("unsupported format version {found}")]
    Version { found: u8 },
}

#[cfg(test)]
mod tests;
