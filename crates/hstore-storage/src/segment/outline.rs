//! The outline of a segment: its records without their values, from which startup builds the index.
//!
//! An outline is itself a run of blocks. The last record of each outlined block has that block's
//! size and largest share as its value, and all others have none.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use hstore_core::record::Meta;

use super::{LENGTH_BYTES, MAGIC, SegmentFile, put_frame};
use crate::blocks::{Block, BlockInfo, Location, Packer};
use crate::snapshot::SnapshotError;

const BLOCK_BYTES: usize = 32 * 1024;

#[derive(Debug)]
pub(super) struct OutlineBuilder {
    packer: Packer,
    frames: Vec<u8>,
}

impl Default for OutlineBuilder {
    fn default() -> OutlineBuilder {
        OutlineBuilder {
            packer: Packer::new(BLOCK_BYTES),
            frames: Vec::new(),
        }
    }
}

impl OutlineBuilder {
    pub(super) fn add(&mut self, block: &Block, info: &BlockInfo) {
        let mut summary = [0; 6];
        summary[..4].copy_from_slice(&info.bytes.to_le_bytes());
        summary[4..].copy_from_slice(&info.largest_share.to_le_bytes());
        for entry in block.entries() {
            let is_last = entry.meta.position() == info.last;
            let value = if is_last { &summary[..] } else { &[] };
            if let Some(packed) = self.packer.push_parts(block.key(entry), value, &entry.meta) {
                put_frame(&mut self.frames, &packed.bytes);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.frames.len()
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        if let Some(packed) = self.packer.finish() {
            put_frame(&mut self.frames, &packed.bytes);
        }
        self.frames
    }
}

pub(crate) struct Outline {
    file: Arc<SegmentFile>,
    frames: Bytes,
}

impl Outline {
    pub(super) fn new(file: Arc<SegmentFile>, frames: Bytes) -> Outline {
        Outline { file, frames }
    }

    /// Visits the segment's records in order, and returns its blocks.
    pub(crate) fn visit(
        self,
        mut on_record: impl FnMut(&[u8], &Meta),
    ) -> Result<Vec<BlockInfo>, SnapshotError> {
        let mut blocks = Vec::new();
        let visited = self.try_visit(|key, meta, block| {
            on_record(key, meta);
            blocks.extend(block);
            Ok(())
        });
        visited.map(|()| blocks)
    }

    /// Visits the segment's records in order, each with the block that it ends, if any.
    pub(crate) fn try_visit<E: From<SnapshotError>>(
        mut self,
        mut on_record: impl FnMut(&[u8], &Meta, Option<BlockInfo>) -> Result<(), E>,
    ) -> Result<(), E> {
        let invalid = || self.file.damaged(0, "invalid outline");
        let mut location = Location {
            segment: self.file.number,
            offset: MAGIC.len() as u32,
        };
        let mut info = BlockInfo::default();
        while let Ok(len) = self.frames.try_get_u32_le() {
            let bytes = self.frames.split_to(self.frames.len().min(len as usize));
            let block = Block::decode(&bytes).map_err(|_| invalid())?;
            for entry in block.entries() {
                let mut ended = None;
                info.count(entry);
                let mut summary = block.value(entry);
                if let Ok(bytes) = summary.try_get_u32_le() {
                    ended = Some(BlockInfo {
                        location,
                        bytes,
                        largest_share: summary.try_get_u16_le().map_err(|_| invalid())?,
                        ..std::mem::take(&mut info)
                    });
                    let frame = bytes.saturating_add(LENGTH_BYTES);
                    location.offset = location.offset.checked_add(frame).ok_or_else(invalid)?;
                }
                on_record(block.key(entry), &entry.meta, ended)?;
            }
        }
        Ok(())
    }
}
