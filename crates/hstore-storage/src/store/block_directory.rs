//! Tracks the position range and live record count of every block. Independent of keys and of the
//! engine.
//!
//! Invariants:
//! - Blocks are ordered by position and do not overlap.
//! - `live` counts the records that are still in the index.
//! - Block numbers are unique within the process, even across snapshot installations, so a cached
//!   block is never mistaken for its replacement.
//! - `dirty` contains exactly the blocks that have a dead record.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use hstore_core::record::Position;

use super::block_list::BlockList;
use super::metadata::BlockCounts;
use crate::blocks::PackedBlock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockInfo {
    /// The block's cache key.
    pub(crate) number: u64,
    pub(crate) first: Position,
    /// The position of the last record, which determines the engine key.
    pub(crate) last: Position,
    pub(crate) records: u32,
    /// Number of records still in the index.
    pub(crate) live: u32,
    /// The encoded size.
    pub(crate) bytes: u32,
}

impl BlockInfo {
    /// Estimates the size of the live records.
    fn live_bytes(&self) -> u64 {
        let share = u64::from(self.bytes) * u64::from(self.live);
        share.checked_div(u64::from(self.records)).unwrap_or(0)
    }
}

/// The engine's blocks.
#[derive(Debug, Default)]
pub(crate) struct BlockDirectory {
    blocks: BlockList,
    records: u64,
    live: u64,
    bytes: u64,
    live_bytes: u64,
    dirty: BTreeSet<Position>,
}

impl BlockDirectory {
    /// Adds a block that has `live` records in the index.
    pub(crate) fn insert(&mut self, packed: &PackedBlock, live: u32) {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        let info = BlockInfo {
            number: NEXT_NUMBER.fetch_add(1, Ordering::Relaxed),
            first: packed.first,
            last: packed.last,
            records: packed.records,
            live,
            bytes: packed.bytes.len() as u32,
        };
        self.records += u64::from(info.records);
        self.live += u64::from(info.live);
        self.bytes += u64::from(info.bytes);
        self.live_bytes += info.live_bytes();
        if info.live < info.records {
            self.dirty.insert(info.last);
        }
        self.blocks.insert(info);
    }

    pub(crate) fn remove(&mut self, last: Position) {
        if let Some(info) = self.blocks.remove(last) {
            self.records -= u64::from(info.records);
            self.live -= u64::from(info.live);
            self.bytes -= u64::from(info.bytes);
            self.live_bytes -= info.live_bytes();
            self.dirty.remove(&last);
        }
    }

    /// Returns the block whose range contains `position`.
    pub(crate) fn locate(&self, position: Position) -> Option<BlockInfo> {
        let info = self.blocks.find(position)?;
        (info.first <= position).then_some(*info)
    }

    /// Returns the first block that ends after `position`.
    pub(crate) fn next_after(&self, position: Position) -> Option<BlockInfo> {
        let mut blocks = self.blocks.iter_from(position);
        blocks.find(|info| info.last > position).copied()
    }

    pub(crate) fn last(&self) -> Option<BlockInfo> {
        self.blocks.last().copied()
    }

    /// Accounts for a record's removal from the index. Ignores records that are not in a block.
    pub(crate) fn mark_dead(&mut self, position: Position) {
        let Some(info) = self.blocks.find_mut(position) else {
            return;
        };
        if info.first > position {
            return;
        }
        debug_assert!(info.live > 0, "record marked dead twice");
        self.live_bytes -= info.live_bytes();
        info.live -= 1;
        self.live_bytes += info.live_bytes();
        self.live -= 1;
        self.dirty.insert(info.last);
    }

    /// Returns up to `max` of the oldest dirty blocks, stopping at the first with a live record.
    pub(crate) fn oldest_dead(&self, max: usize) -> Vec<BlockInfo> {
        let infos = self.oldest_dirty(max).into_iter();
        infos.take_while(|info| info.live == 0).collect()
    }

    /// Returns up to `max` of the oldest dirty blocks.
    pub(crate) fn oldest_dirty(&self, max: usize) -> Vec<BlockInfo> {
        let dirty = self.dirty.iter().take(max);
        let infos = dirty.filter_map(|last| self.blocks.find(*last));
        infos.copied().collect()
    }

    pub(crate) fn dead_records(&self) -> u64 {
        self.records - self.live
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the estimated size of all live records.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(super) fn counts(&self) -> BlockCounts {
        BlockCounts {
            blocks: self.blocks(),
            records: self.records,
        }
    }

    pub(crate) fn blocks(&self) -> u64 {
        self.blocks.len()
    }

    /// Returns the number of records in blocks, including dead ones.
    pub(crate) fn records(&self) -> u64 {
        self.records
    }
}
