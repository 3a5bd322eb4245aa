//! Appends blocks to new segment files.
//!
//! Invariants:
//! - The contents of a sealed segment are durable when it is returned. Its name is once the
//!   directory is synced.
//! - After an error, the writer and all segments that it has not returned must be discarded.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::injected_bugs::Bug;
use hstore_core::record::Position;

use super::outline::OutlineBuilder;
use super::{LENGTH_BYTES, MAGIC, Segment, SegmentFiles, SegmentInfo, chain, put_frame};
use crate::blocks::{Block, BlockInfo, Location};
use crate::disk::WRITEBACK_BYTES;
use crate::snapshot::{SnapshotError, chunked_len};

const BUFFER_BYTES: usize = 256 * 1024;

/// A segment is sealed early once its outline, which is built in memory, has this size.
const OUTLINE_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
pub(crate) struct SegmentWriter {
    files: Arc<SegmentFiles>,
    /// The file is synced after this many bytes, because more dirty pages would stall WAL syncs.
    pub(crate) sync_bytes: usize,
    is_bulk: bool,
    active: Option<Segment>,
    outline: OutlineBuilder,
    buffer: Vec<u8>,
    unsynced: usize,
    sealed: Vec<Segment>,
    /// The position of the last appended record.
    last: Option<Position>,
}

impl SegmentWriter {
    pub(crate) fn new(files: Arc<SegmentFiles>, sync_bytes: usize) -> SegmentWriter {
        SegmentWriter {
            files,
            sync_bytes,
            is_bulk: false,
            active: None,
            outline: OutlineBuilder::default(),
            buffer: Vec::new(),
            unsynced: 0,
            sealed: Vec::new(),
            last: None,
        }
    }

    /// Returns a writer for a node that does not append to its WAL meanwhile. It keeps the device
    /// busy, and waits for a segment only once the next one is complete.
    pub(crate) fn bulk(files: Arc<SegmentFiles>) -> SegmentWriter {
        SegmentWriter {
            is_bulk: true,
            ..SegmentWriter::new(files, WRITEBACK_BYTES as usize)
        }
    }

    /// Appends `bytes`, which decode to `block`. Positions must increase.
    pub(crate) fn append(
        &mut self,
        bytes: &Bytes,
        block: &Block,
    ) -> Result<BlockInfo, SnapshotError> {
        let previous = self.last.replace(block.last());
        assert!(previous < Some(block.first()), "positions must increase");
        let segment = match self.active.take() {
            Some(segment) => segment,
            None => self.create()?,
        };
        let segment = &mut self.active.insert(segment).info;
        let location = Location {
            segment: segment.number,
            offset: segment.blocks_end,
        };
        let info = BlockInfo::new(block, bytes.len(), location);
        put_frame(&mut self.buffer, bytes);
        self.outline.add(block, &info);
        segment.blocks_end += LENGTH_BYTES + info.bytes;
        segment.blocks_checksum = chain(segment.blocks_checksum, bytes);
        segment.snapshot_bytes += chunked_len(bytes.len());
        if u64::from(segment.blocks_end) >= self.files.segment_bytes
            || self.outline.len() >= OUTLINE_BYTES_MAX
        {
            self.seal()?;
        } else if self.unsynced + self.buffer.len() >= self.sync_bytes {
            self.sync()?;
        } else if self.buffer.len() >= BUFFER_BYTES {
            self.write_buffer()?;
        }
        Ok(info)
    }

    /// Makes all blocks readable. Returns the segments sealed since the last call, and then the
    /// active one.
    pub(crate) fn take_segments(&mut self) -> Result<Vec<Segment>, SnapshotError> {
        self.write_buffer()?;
        self.await_sealed()?;
        Ok(self.sealed.drain(..).chain(self.active.clone()).collect())
    }

    pub(crate) fn sync(&mut self) -> Result<(), SnapshotError> {
        self.write_buffer()?;
        if let Some(segment) = &self.active
            && let bytes @ 1.. = std::mem::take(&mut self.unsynced)
            && !Bug::DataSegmentNotSynced.is_enabled()
        {
            if self.is_bulk {
                segment.file.start_writeback(bytes as u64);
            } else {
                segment.file.sync()?;
            }
        }
        Ok(())
    }

    /// Completes the active segment, if there is one.
    pub(crate) fn seal(&mut self) -> Result<(), SnapshotError> {
        self.write_buffer()?;
        let Some(segment) = &mut self.active else {
            return Ok(());
        };
        let outline = std::mem::take(&mut self.outline).finish();
        segment.file.append(&outline)?;
        segment.info.outline_bytes = outline.len() as u32;
        segment.info.outline_checksum = crc32c::crc32c(&outline);
        segment.is_active = false;
        self.unsynced += outline.len();
        self.sync()?;
        self.await_sealed()?;
        self.sealed.extend(self.active.take());
        self.buffer = Vec::new();
        Ok(())
    }

    /// Makes the last sealed segment of a bulk writer durable.
    fn await_sealed(&self) -> Result<(), SnapshotError> {
        self.sealed
            .last()
            .filter(|_| self.is_bulk)
            .map_or(Ok(()), |it| it.file.sync())
    }

    fn create(&mut self) -> Result<Segment, SnapshotError> {
        let file = self.files.create()?;
        self.buffer.extend_from_slice(MAGIC);
        let info = SegmentInfo {
            number: file.number,
            blocks_end: MAGIC.len() as u32,
            ..SegmentInfo::default()
        };
        Ok(Segment {
            file,
            info,
            is_active: true,
        })
    }

    fn write_buffer(&mut self) -> Result<(), SnapshotError> {
        if let Some(segment) = self.active.as_ref().filter(|_| !self.buffer.is_empty()) {
            segment.file.append(&self.buffer)?;
            self.unsynced += self.buffer.len();
            self.buffer.clear();
        }
        Ok(())
    }
}
