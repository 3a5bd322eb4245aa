//! Builds the index and the block directory from blocks in position order, at startup and when
//! installing a snapshot.
//!
//! Invariants:
//! - Every block is fully verified.
//! - The loaded index contains no compacted records.
//! - Loaded data is not used until `finish` has checked it against the block counts and the state.

use std::ops::ControlFlow;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::injected_bugs::{self, Bug};
use hstore_core::record::Position;

use super::block_directory::BlockDirectory;
use super::metadata::{AppliedState, BlockCounts, COUNTS_KEY, MetadataError, STATE_KEY};
use super::record_sorter::RecordSorter;
use super::{RebuildReason, StoreFault, end_of};
use crate::blocks::{self, Block, PackedBlock};
use crate::index::{Index, IndexBuilder};

/// The in-memory structures that locate records.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) index: Index,
    pub(super) directory: BlockDirectory,
}

/// Builds a [`Catalog`] block by block.
#[derive(Debug, Default)]
pub(super) struct CatalogBuilder {
    directory: BlockDirectory,
    last: Option<Position>,
    records: RecordSorter,
}

impl CatalogBuilder {
    /// Verifies and adds the next block, and returns it with its position range.
    pub(super) fn add(&mut self, bytes: &Bytes) -> Result<PackedBlock, StoreFault> {
        let block = Block::decode(bytes).map_err(|error| {
            StoreFault::damaged(format!("block after {:?}: {error}", self.last))
        })?;
        if self.last.is_some_and(|last| block.first() <= last) {
            return Err(StoreFault::damaged(format!(
                "blocks overlap at {:?}",
                block.first()
            )));
        }
        let packed = PackedBlock {
            first: block.first(),
            last: block.last(),
            records: block.entries().len() as u32,
            bytes: bytes.clone(),
        };
        self.last = Some(packed.last);
        self.directory.insert(&packed, packed.records);
        for entry in block.entries() {
            if injected_bugs::is_enabled(Bug::TombstoneLost) && entry.meta.is_tombstone() {
                continue;
            }
            self.records.add(block.key(entry), entry.meta);
        }
        Ok(packed)
    }

    /// Returns the counts of the blocks added so far.
    pub(super) fn counts(&self) -> BlockCounts {
        self.directory.counts()
    }

    /// Builds the index, without the records that are dead at `compacted`.
    pub(super) fn finish(self, compacted: Revision) -> Catalog {
        let (mut index, mut directory) = (IndexBuilder::new(compacted), self.directory);
        self.records.finish(|key, meta| {
            index.push(key, meta, &mut |position| directory.mark_dead(position));
        });
        Catalog {
            index: index.finish(),
            directory,
        }
    }
}

/// Loads and verifies the contents of an existing engine.
#[derive(Debug, Default)]
pub(super) struct EngineLoader {
    builder: CatalogBuilder,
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

impl EngineLoader {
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
        if key == STATE_KEY {
            self.state = Some(AppliedState::decode(&value).map_err(reason)?);
            return Ok(());
        }
        if key == COUNTS_KEY {
            self.expected = BlockCounts::decode(&value).map_err(reason)?;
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

    /// Returns the contents if they are complete and valid.
    pub(super) fn finish(self) -> Result<EngineContents, RebuildReason> {
        if let Some(reason) = self.error {
            return Err(reason);
        }
        if self.expected != self.seen {
            return Err(RebuildReason::Damaged);
        }
        // There is no state if the node stopped before completing its first flush.
        let state = self.state.unwrap_or_default();
        Ok(EngineContents {
            catalog: self.builder.finish(state.machine.compacted()),
            state,
            leftover: self.leftover,
            records: self.seen.records,
        })
    }
}
