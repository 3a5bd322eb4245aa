//! Tracks the position range, location and live records of every block, and their totals by
//! segment. Independent of keys and of the engine.
//!
//! Invariants:
//! - Blocks are ordered by position and do not overlap, and neither do segments.
//! - The engine's blocks follow those of all segments.
//! - `live` counts the records that are still in the index.

use std::collections::BTreeMap;

use hstore_core::record::Position;

use super::block_list::BlockList;
use super::metadata::BlockCounts;
use crate::blocks::BlockInfo;
use crate::segment::Segment;

/// Totals over some blocks. See [`BlockInfo`] for the accuracy of each.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) blocks: u64,
    pub(crate) records: u64,
    pub(crate) dead_records: u64,
    pub(crate) dead_tombstones: u64,
    pub(crate) bytes: u64,
    pub(crate) live_bytes: u64,
    pub(crate) garbage_bytes: u64,
    pub(crate) dead_tombstone_bytes: u64,
}

impl Usage {
    fn update(&mut self, info: &BlockInfo, apply: &impl Fn(&mut u64, u64)) {
        let tombstones = info.dead_tombstones();
        apply(&mut self.blocks, 1);
        apply(&mut self.records, info.records.into());
        apply(&mut self.dead_records, (info.records - info.live).into());
        apply(&mut self.dead_tombstones, tombstones.into());
        apply(&mut self.bytes, info.bytes.into());
        apply(&mut self.live_bytes, info.share(info.live));
        apply(&mut self.garbage_bytes, info.garbage_bytes());
        apply(&mut self.dead_tombstone_bytes, info.share(tombstones));
    }

    /// Returns the size without the garbage and the dead tombstones.
    pub(super) fn retained_bytes(&self) -> u64 {
        (self.bytes - self.garbage_bytes).saturating_sub(self.dead_tombstone_bytes)
    }

    pub(super) fn counts(&self) -> BlockCounts {
        BlockCounts {
            blocks: self.blocks,
            records: self.records,
        }
    }
}

/// A segment of the store.
#[derive(Clone, Debug)]
pub(crate) struct SegmentEntry {
    pub(crate) segment: Segment,
    pub(crate) first: Position,
    pub(crate) last: Position,
    pub(crate) usage: Usage,
}

#[derive(Debug, Default)]
pub(crate) struct BlockDirectory {
    blocks: BlockList,
    segments: BTreeMap<u32, SegmentEntry>,
    pub(crate) total: Usage,
    pub(crate) in_engine: Usage,
}

impl BlockDirectory {
    /// Adds or updates `segments`, and adds `blocks`, which are in position order.
    pub(crate) fn insert(&mut self, segments: Vec<Segment>, blocks: &[BlockInfo]) {
        for segment in segments {
            let entry = self.segments.entry(segment.info.number);
            let entry = entry.and_modify(|entry| entry.segment = segment.clone());
            entry.or_insert(SegmentEntry {
                segment,
                first: Position::default(),
                last: Position::default(),
                usage: Usage::default(),
            });
        }
        for info in blocks {
            if let Some(entry) = self.segments.get_mut(&info.location.segment) {
                if entry.usage.blocks == 0 {
                    entry.first = info.first;
                }
                entry.last = info.last;
            }
            self.account(info, |total, it| *total += it);
            self.blocks.insert(*info);
        }
    }

    /// Removes a block, and its segment if that has no others.
    pub(crate) fn remove(&mut self, last: Position) -> BlockInfo {
        let info = self
            .blocks
            .remove(last)
            .expect("only one writer removes it");
        if self.account(&info, |total, it| *total -= it).blocks == 0 {
            self.segments.remove(&info.location.segment);
        }
        info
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

    /// Estimates the size of the blocks after `position`, to within a segment.
    pub(crate) fn bytes_after(&self, position: Position) -> u64 {
        let later = self.segments.values().filter(|it| it.last > position);
        self.in_engine.bytes + later.map(|it| it.usage.bytes).sum::<u64>()
    }

    pub(crate) fn last(&self) -> Option<BlockInfo> {
        self.blocks.last().copied()
    }

    /// Returns the blocks of a segment.
    pub(crate) fn blocks_of(&self, entry: &SegmentEntry) -> impl Iterator<Item = BlockInfo> {
        let blocks = self.blocks.iter_from(entry.first).copied();
        blocks.take(entry.usage.blocks as usize)
    }

    pub(crate) fn engine_blocks(&self) -> impl Iterator<Item = BlockInfo> {
        let from = self.segments.values().map(|entry| entry.last).max();
        let blocks = self.blocks.iter_from(from.unwrap_or(super::MIN_POSITION));
        blocks.filter(|info| info.location.is_in_engine()).copied()
    }

    pub(crate) fn segment(&self, number: u32) -> Option<&Segment> {
        self.segments.get(&number).map(|entry| &entry.segment)
    }

    /// Returns the segments in position order.
    pub(crate) fn segments(&self) -> Vec<SegmentEntry> {
        let mut entries: Vec<_> = self.segments.values().cloned().collect();
        entries.sort_by_key(|entry| entry.first);
        entries
    }

    pub(crate) fn damaged_segments(&self) -> impl Iterator<Item = &SegmentEntry> {
        let entries = self.segments.values();
        entries.filter(|entry| entry.segment.file.is_damaged())
    }

    /// Accounts for the removal of records from the index, one block at a time. Ignores records that
    /// are not in a block.
    pub(crate) fn mark_dead(&mut self, positions: &mut [Position]) {
        positions.sort_unstable();
        let mut rest = &positions[..];
        while let Some(&position) = rest.first() {
            let info = self.blocks.find_mut(position);
            let Some(info) = info.filter(|info| info.first <= position) else {
                rest = &rest[1..];
                continue;
            };
            let count = rest.iter().take_while(|it| **it <= info.last).count();
            rest = &rest[count..];
            debug_assert!(info.live as usize >= count, "record marked dead twice");
            let before = *info;
            info.live -= count as u32;
            let after = *info;
            self.account(&before, |total, it| *total -= it);
            self.account(&after, |total, it| *total += it);
        }
    }

    /// Applies a block to the totals, and returns those of its segment or of the engine.
    fn account(&mut self, info: &BlockInfo, apply: impl Fn(&mut u64, u64)) -> &Usage {
        self.total.update(info, &apply);
        let usage = match self.segments.get_mut(&info.location.segment) {
            Some(entry) => &mut entry.usage,
            None => &mut self.in_engine,
        };
        usage.update(info, &apply);
        usage
    }
}
