//! Segment files, which hold the store's blocks (ADR 0029).
//!
//! A segment is a run of consecutive blocks. Sealing it appends an outline, which repeats the
//! records without their values. This module does not depend on the index or the engine.
//!
//! Invariants:
//! - Bytes are only appended, and only by the process that created the file.
//! - A [`SegmentInfo`] matches only the contents that it was taken from.
//! - Damaged data is never returned. Finding it marks the file for repair.
//!
//! See docs/formats.md for the byte layout.

mod files;
mod outline;
mod writer;

use std::sync::Arc;

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};

pub(crate) use self::files::{EXTENSION, SegmentFile, SegmentFiles};
pub(crate) use self::outline::Outline;
use self::outline::OutlineBuilder;
pub(crate) use self::writer::SegmentWriter;
use crate::blocks::{self, Block, BlockInfo, Location};
use crate::snapshot::SnapshotError;

/// The start of every file, which ends with the format version.
const MAGIC: &[u8; 8] = b"hstdata\x01";

/// The size of the length that precedes a block. Together they are a frame.
pub(crate) const LENGTH_BYTES: u32 = 4;

/// A segment's entry in a manifest or in the engine.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct SegmentInfo {
    #[prost(uint32, tag = "1")]
    pub(crate) number: u32,
    /// The offset at which the blocks end.
    #[prost(uint32, tag = "2")]
    pub(crate) blocks_end: u32,
    /// The checksum of the headers of all blocks.
    #[prost(fixed32, tag = "3")]
    pub(crate) blocks_checksum: u32,
    /// Zero if the segment was not sealed.
    #[prost(uint32, tag = "4")]
    pub(crate) outline_bytes: u32,
    #[prost(fixed32, tag = "5")]
    pub(crate) outline_checksum: u32,
    /// The size of the blocks in a full snapshot.
    #[prost(uint64, tag = "6")]
    pub(crate) snapshot_bytes: u64,
}

/// The contents of a file at some time. The file is not removed while this exists.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) file: Arc<SegmentFile>,
    pub(crate) info: SegmentInfo,
    /// Whether a writer may still append to the file.
    pub(crate) is_active: bool,
}

impl Segment {
    /// Returns a reader for all blocks.
    pub(crate) fn blocks(&self) -> SegmentReader {
        SegmentReader {
            segment: self.clone(),
            offset: MAGIC.len() as u32,
            checksum: 0,
        }
    }

    /// Returns the outline. One that is missing or damaged is derived from the blocks.
    pub(crate) fn outline(&self) -> Result<Outline, SnapshotError> {
        match self.stored_outline() {
            Ok(bytes) if !bytes.is_empty() => return Ok(Outline::new(self.file.clone(), bytes)),
            Ok(_) | Err(SnapshotError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
        let mut blocks = self.blocks();
        let mut outline = OutlineBuilder::default();
        while let Some(bytes) = blocks.next()? {
            let block = blocks.decode(&bytes)?;
            let info = BlockInfo::new(&block, bytes.len(), Location::default());
            outline.add(&block, &info);
        }
        Ok(Outline::new(self.file.clone(), outline.finish().into()))
    }

    /// Lists the blocks of a segment that has no usable outline, with `None` for each damaged part.
    /// It only follows the lengths, because a search could find a block within a client's value.
    pub(crate) fn find_blocks(&self) -> Result<Vec<Option<BlockInfo>>, SnapshotError> {
        let mut reader = self.blocks();
        let mut found = Vec::new();
        loop {
            let segment = self.info.number;
            let offset = reader.offset;
            match reader.next() {
                Ok(None) => return Ok(found),
                Ok(Some(bytes)) => {
                    let block = reader.decode(&bytes).ok();
                    let location = Location { segment, offset };
                    found.push(block.map(|it| BlockInfo::new(&it, bytes.len(), location)));
                }
                Err(error) if !error.is_damage() => return Err(error),
                // If all blocks are valid, the file is another segment.
                Err(_) if offset == self.info.blocks_end => {
                    return Ok(if self.is_active || found.contains(&None) {
                        found
                    } else {
                        vec![None]
                    });
                }
                Err(_) => {
                    found.push(None);
                    let frame = self.file.read(offset, LENGTH_BYTES).unwrap_or_default();
                    let len = frame_len(&frame).filter(|len| *len > 0).unwrap_or(u32::MAX);
                    reader.offset = (offset + LENGTH_BYTES)
                        .saturating_add(len)
                        .min(self.info.blocks_end);
                }
            }
        }
    }

    /// Verifies all bytes that are not part of a frame.
    pub(crate) fn verify_metadata(&self) -> Result<(), SnapshotError> {
        if self.file.read(0, MAGIC.len() as u32)? != MAGIC[..] {
            return Err(self.file.damaged(0, "not a segment file"));
        }
        self.stored_outline().map(drop)
    }

    pub(crate) fn stored_outline(&self) -> Result<Bytes, SnapshotError> {
        let Segment { file, info, .. } = self;
        let bytes = file.read(info.blocks_end, info.outline_bytes)?;
        if crc32c(&bytes) != info.outline_checksum {
            return Err(file.damaged(info.blocks_end, "the outline does not match its checksum"));
        }
        Ok(bytes)
    }
}

/// Reads the blocks of a segment in order.
pub(crate) struct SegmentReader {
    segment: Segment,
    offset: u32,
    checksum: u32,
}

impl SegmentReader {
    /// Returns the next verified block, or `None` once they are known to be the expected ones.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        let Segment { file, info, .. } = &self.segment;
        let Some(room) = info.blocks_end.checked_sub(self.offset + LENGTH_BYTES) else {
            if (self.offset, self.checksum) != (info.blocks_end, info.blocks_checksum) {
                return Err(file.damaged(0, "the segment has other blocks than expected"));
            }
            return Ok(None);
        };
        let len = frame_len(&file.read(self.offset, LENGTH_BYTES)?).unwrap_or(0);
        let bytes = file.read_block(self.offset, len.min(room))?;
        self.checksum = chain(self.checksum, &bytes);
        self.offset += LENGTH_BYTES + len;
        Ok(Some(bytes))
    }

    /// Decodes a block that `next` returned.
    pub(crate) fn decode(&self, bytes: &Bytes) -> Result<Block, SnapshotError> {
        Block::decode_verified(bytes)
            .map_err(|_| self.segment.file.damaged(self.offset, "invalid block"))
    }
}

fn chain(checksum: u32, block: &[u8]) -> u32 {
    crc32c_append(checksum, &block[..blocks::HEADER_BYTES])
}

fn frame_len(frame: &[u8]) -> Option<u32> {
    frame.first_chunk().copied().map(u32::from_le_bytes)
}

fn put_frame(buffer: &mut Vec<u8>, block: &[u8]) {
    buffer.extend_from_slice(&(block.len() as u32).to_le_bytes());
    buffer.extend_from_slice(block);
}
