//! Builds the index and the block directory from blocks in position order, at startup and when
//! installing a snapshot.
//!
//! Invariants:
//! - The blocks of a segment are not read. Its outline and all other blocks are fully verified.
//! - The loaded index contains no compacted records.
//! - Loading takes the memory of the index and of one batch, however many dead records are stored.
//! - Loaded data is not used until `finish` has checked it against the block counts and the state.

use std::ops::ControlFlow;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::injected_bugs::Bug;
use hstore_core::record::{Meta, Position};

use super::block_directory::BlockDirectory;
use super::metadata::{
    AppliedState, BlockCounts, CHUNK_PREFIX, COUNTS_KEY, MetadataError, SEGMENTS_KEY, STATE_KEY,
    decode_chunk, decode_segments,
};
use super::record_sorter::RecordSorter;
use super::{LogRange, RebuildReason, StoreFault, end_of, open};
use crate::blocks::{self, Block, BlockInfo, Location};
use crate::index::{Index, IndexBuilder};
use crate::segment::{Segment, SegmentFiles};

/// The in-memory structures that locate records.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) index: Index,
    pub(super) directory: BlockDirectory,
}

/// Builds a [`Catalog`] block by block.
#[derive(Debug)]
pub(super) struct CatalogBuilder {
    directory: BlockDirectory,
    last: Option<Position>,
    compacted: Revision,
    /// The records that are not in `index` yet.
    records: RecordSorter,
    batch_bytes_max: usize,
    index: Index,
}

impl CatalogBuilder {
    /// The index will omit the records that are dead at `compacted`.
    pub(super) fn new(compacted: Revision, batch_bytes_max: usize) -> CatalogBuilder {
        CatalogBuilder {
            directory: BlockDirectory::default(),
            last: None,
            compacted,
            records: RecordSorter::default(),
            batch_bytes_max,
            index: Index::default(),
        }
    }

    /// Verifies and adds the next block, which is not in a segment.
    pub(super) fn add(&mut self, bytes: &Bytes) -> Result<BlockInfo, StoreFault> {
        let block = Block::decode(bytes).map_err(|error| {
            StoreFault::damaged(format!("block after {:?}: {error}", self.last))
        })?;
        for entry in block.entries() {
            self.add_record(block.key(entry), &entry.meta);
        }
        let info = BlockInfo::new(&block, bytes.len(), Location::in_engine());
        self.add_block(info).map(|()| info)
    }

    /// Adds the next segment from its outline.
    pub(super) fn add_segment(&mut self, segment: Segment) -> Result<(), StoreFault> {
        let outline = segment.outline()?;
        self.directory.insert(vec![segment], &[]);
        outline.try_visit(|key, meta, block| {
            self.add_record(key, meta);
            block.map_or(Ok(()), |info| self.add_block(info))
        })
    }

    fn add_record(&mut self, key: &[u8], meta: &Meta) {
        if !(Bug::TombstoneLost.is_enabled() && meta.is_tombstone()) {
            self.records.add(key, *meta);
        }
    }

    fn add_block(&mut self, info: BlockInfo) -> Result<(), StoreFault> {
        if self.last.replace(info.last) >= Some(info.first) {
            return Err(StoreFault::damaged(format!(
                "blocks overlap at {:?}",
                info.first
            )));
        }
        self.directory.insert(Vec::new(), &[info]);
        if self.records.bytes() > self.batch_bytes_max {
            self.index_batch(true);
        }
        Ok(())
    }

    /// Merges the sorted records into the index.
    fn index_batch(&mut self, is_partial: bool) {
        let mut builder =
            IndexBuilder::new(self.compacted).merging(std::mem::take(&mut self.index), is_partial);
        let on_drop = &mut |position| self.directory.mark_dead(&mut [position]);
        std::mem::take(&mut self.records).finish(|key, meta| builder.push(key, meta, on_drop));
        self.index = builder.finish();
    }

    pub(super) fn finish(mut self) -> Catalog {
        self.index_batch(false);
        Catalog {
            index: self.index,
            directory: self.directory,
        }
    }
}

/// Loads and verifies the contents of an existing engine.
pub(super) struct EngineLoader<'s> {
    segments: &'s SegmentFiles,
    log: LogRange,
    builder: CatalogBuilder,
    /// The chunks that wait for the state.
    chunks: Vec<Bytes>,
    state: Option<AppliedState>,
    expected: BlockCounts,
    seen: BlockCounts,
    /// Blocks beyond the stored state, left by an interrupted flush.
    leftover: Vec<Position>,
    error: Option<RebuildReason>,
}

/// The verified contents of an engine.
pub(super) struct EngineContents {
    pub(super) catalog: Catalog,
    pub(super) state: AppliedState,
    /// Last positions of the blocks of an interrupted flush. They must be deleted before any write.
    pub(super) leftover: Vec<Position>,
    /// Number of records in all blocks, including leftover ones.
    pub(super) records: u64,
}

impl EngineLoader<'_> {
    pub(super) fn new(
        segments: &SegmentFiles,
        log: LogRange,
        batch_bytes_max: usize,
    ) -> EngineLoader<'_> {
        EngineLoader {
            segments,
            log,
            builder: CatalogBuilder::new(Revision(0), batch_bytes_max),
            chunks: Vec::new(),
            state: None,
            expected: BlockCounts::default(),
            seen: BlockCounts::default(),
            leftover: Vec::new(),
            error: None,
        }
    }

    /// Loads the engine's next key-value pair, in key order.
    pub(super) fn visit(&mut self, key: &[u8], value: &[u8]) -> ControlFlow<()> {
        if let Err(reason) = self.load_pair(key, value) {
            self.error = Some(reason);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn load_pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), RebuildReason> {
        let reason = |error| match error {
            MetadataError::Damaged => RebuildReason::Damaged,
            MetadataError::TooNew(_) => RebuildReason::OtherVersion,
        };
        let value = Bytes::copy_from_slice(value);
        if key.starts_with(CHUNK_PREFIX) {
            self.chunks.push(decode_chunk(&value).map_err(reason)?);
            return Ok(());
        }
        if key == STATE_KEY {
            let chunks = std::mem::take(&mut self.chunks);
            let state = AppliedState::decode_with(&value, chunks).map_err(reason)?;
            // The state sorts before the segment list and the blocks.
            self.builder.compacted = state.machine.compacted();
            self.state = Some(state);
            return self.check_log();
        }
        if key == COUNTS_KEY {
            self.expected = BlockCounts::decode(&value).map_err(reason)?;
            return Ok(());
        }
        if key == SEGMENTS_KEY {
            let listed = self.segments.listed();
            for info in decode_segments(&value).map_err(reason)? {
                let segment = self
                    .segments
                    .get(info)
                    .map_err(|_| RebuildReason::Damaged)?;
                // The snapshot and the log can replace a segment that no manifest lists.
                if segment.file.is_damaged() && !listed.contains(&info.number) {
                    return Err(RebuildReason::Damaged);
                }
                self.builder
                    .add_segment(segment)
                    .map_err(|_| RebuildReason::Damaged)?;
            }
            return Ok(());
        }
        let last = blocks::parse_engine_key(key).ok_or(RebuildReason::Damaged)?;
        // Metadata sorts before all blocks, so a missing state means that no flush completed.
        let state = self.state.as_ref();
        let revision = state.map_or(Revision(i64::MIN), |state| state.machine.revision());
        self.seen.blocks += 1;
        if last > end_of(revision) {
            let block = Block::decode(&value).map_err(|_| RebuildReason::Damaged)?;
            self.seen.records += block.entries().len() as u64;
            self.leftover.push(last);
            return Ok(());
        }
        let packed = self
            .builder
            .add(&value)
            .map_err(|_| RebuildReason::Damaged)?;
        self.seen.records += u64::from(packed.records);
        if packed.last == last {
            Ok(())
        } else {
            Err(RebuildReason::Damaged)
        }
    }

    fn check_log(&self) -> Result<(), RebuildReason> {
        let applied = self.state.as_ref().and_then(|state| state.applied);
        let can_replay = open::can_replay_from(applied, &self.log);
        can_replay
            .then_some(())
            .ok_or(RebuildReason::AppliedOutOfRange)
    }

    /// Returns the contents if they are complete and valid.
    pub(super) fn finish(self) -> Result<EngineContents, RebuildReason> {
        if let Some(reason) = self.error {
            return Err(reason);
        }
        if self.expected != self.seen || !self.chunks.is_empty() {
            return Err(RebuildReason::Damaged);
        }
        self.check_log()?;
        let directory = &self.builder.directory;
        let records = directory.total.records - directory.in_engine.records + self.seen.records;
        // There is no state if the node stopped before completing its first flush.
        let state = self.state.unwrap_or_default();
        Ok(EngineContents {
            catalog: self.builder.finish(),
            state,
            leftover: self.leftover,
            records,
        })
    }
}
