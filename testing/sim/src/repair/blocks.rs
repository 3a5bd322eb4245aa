//! Finds blocks to damage, in the engine and in the segments of the newest manifest.

use std::ops::{ControlFlow, Range, RangeInclusive};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::disk::{Disk as _, OpenMode};
use hstore_storage::engine::{Engine, EngineSource, WriteBatch};
use hstore_storage::store::RecordReader;

use crate::invariants::snapshot::open_newest;
use crate::nemesis::segment_files;

/// The first byte of a block's engine key (docs/formats.md).
const BLOCK_PREFIX: u8 = 1;

/// The kind of a snapshot chunk that ends a block.
const BLOCK_CHUNK: u8 = 2;

pub(super) struct EngineBlock {
    engine: Arc<dyn Engine>,
    key: Bytes,
    bytes: Vec<u8>,
}

impl EngineBlock {
    /// Returns the engine's oldest block. There is none between a checkpoint and the next flush.
    pub(super) fn oldest(engines: &dyn EngineSource) -> Option<EngineBlock> {
        let mut oldest = None;
        let engine = engines.open(engines.current().ok()??, &mut |key, value| {
            if key.first() != Some(&BLOCK_PREFIX) {
                return ControlFlow::Continue(());
            }
            oldest = Some((Bytes::copy_from_slice(key), value.to_vec()));
            ControlFlow::Break(())
        });
        let (engine, (key, bytes)) = engine.ok().zip(oldest)?;
        Some(EngineBlock { engine, key, bytes })
    }

    /// Flips one bit.
    pub(super) fn damage(mut self) {
        *self.bytes.last_mut().expect("a block has a header") ^= 1;
        let mut batch = WriteBatch::default();
        batch.put(self.key, self.bytes.into());
        self.engine.write(batch).expect("the engine is open");
    }
}

pub(super) struct SegmentBlock {
    pub(super) revisions: RangeInclusive<Revision>,
    bytes: Bytes,
}

impl SegmentBlock {
    /// Returns the blocks of the newest snapshot, if there is an intact one.
    pub(super) fn all(disk: &MemoryDisk) -> Option<Vec<SegmentBlock>> {
        let mut chunks = open_newest(disk).ok()??;
        let (_machine, mut records) = RecordReader::open(&open_newest(disk).ok()??).ok()?;
        let mut blocks = Vec::new();
        while let Some(chunk) = chunks.next_chunk().ok()? {
            if chunk.kind == BLOCK_CHUNK {
                let records = records.next_block().ok()??;
                let first = records.first()?.meta;
                let last = records.last()?.meta;
                blocks.push(SegmentBlock {
                    revisions: first.mod_revision..=last.mod_revision,
                    bytes: chunk.payload,
                });
            }
        }
        Some(blocks)
    }

    pub(super) fn overlaps(&self, other: &RangeInclusive<Revision>) -> bool {
        self.revisions.start() <= other.end() && other.start() <= self.revisions.end()
    }

    /// Returns the newest segment that contains the block, and the offsets in it.
    pub(super) fn locate(&self, disk: &MemoryDisk) -> Option<(PathBuf, Range<u64>)> {
        let mut files = segment_files(disk).into_iter().rev();
        files.find_map(|(path, len)| {
            let mut contents = vec![0; len as usize];
            let file = disk.open(&path, OpenMode::Read).ok()?;
            file.read_exact_at(0, &mut contents).ok()?;
            let mut windows = contents.windows(self.bytes.len());
            let start = windows.position(|it| *it == *self.bytes)? as u64;
            Some((path, start..start + self.bytes.len() as u64))
        })
    }
}
