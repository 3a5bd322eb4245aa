//! Incremental compaction: sweeps dead records from the index, then removes them from the blocks.
//!
//! The oldest dirty blocks are deleted immediately if they have no live records. The others are
//! rewritten once a quarter of all records in blocks are dead, so reclaiming one byte costs at most
//! three bytes of writes.
//!
//! Dead records must leave the blocks oldest first. If a tombstone were removed before an older
//! record of its key, the next startup would resurrect that record.
//!
//! Invariants:
//! - A step blocks readers for at most a few milliseconds.
//! - Blocks change only after the stored state records the compaction (store invariant 5).
//! - Nothing is removed while a `CompactionGuard` exists.
//! - The records of a key that remain in blocks are always a suffix of its flushed history.

use std::sync::atomic::Ordering;

use super::block_directory::BlockInfo;
use super::{Progress, Store, StoreFault, WriterState};
use crate::blocks::{PackedBlock, Packer};
use crate::engine::WriteBatch;
use crate::index::Sweep;

/// Maximum keys swept per step.
const SWEEP_KEYS: usize = 1024;

/// Maximum dead blocks deleted per step.
const DELETE_BLOCKS_MAX: usize = 256;

/// Maximum dirty blocks merged per step: 2 MiB at the default block size.
const REWRITE_BLOCKS_MAX: usize = 128;

/// A step merges no further blocks once it reaches this size. This bounds the work for oversized
/// blocks that hold one large record.
const REWRITE_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// Rewriting starts when `1 / DEAD_RATIO_DIVISOR` of the records in blocks are dead.
const DEAD_RATIO_DIVISOR: u64 = 4;

impl Store {
    /// Runs one bounded compaction step. May run concurrently with reads and `apply`.
    pub fn maintain(&self) -> Result<Progress, StoreFault> {
        let result = self.maintain_timed(|| ());
        result.map(|(progress, ())| progress)
    }

    /// Like [`Store::maintain`], but also returns the step's start time according to `now`. Time
    /// spent waiting for a flush, or performing one, precedes that start.
    pub fn maintain_timed<T>(&self, now: impl Fn() -> T) -> Result<(Progress, T), StoreFault> {
        self.check_healthy()?;
        let mut writer = self.lock_writer();
        let started_at = now();
        let progress = match self.sweep(&mut writer.sweep) {
            SweepStatus::Paused => Progress::Idle,
            SweepStatus::More => Progress::More,
            SweepStatus::Done => {
                let result = self.reclaim(&mut writer);
                match self.record_failure(result)? {
                    ReclaimStatus::Flushed => return Ok((Progress::More, now())),
                    ReclaimStatus::More => Progress::More,
                    ReclaimStatus::Done => Progress::Idle,
                }
            }
        };
        Ok((progress, started_at))
    }

    /// Starts or advances the index sweep.
    fn sweep(&self, sweep: &mut Option<Sweep>) -> SweepStatus {
        let mut shared = self.write();
        let shared = &mut *shared;
        if shared.compaction_guards > 0 {
            return SweepStatus::Paused;
        }
        if sweep.is_none() && shared.swept < shared.compacted {
            shared.swept = shared.compacted;
            *sweep = Some(Sweep::new(shared.compacted));
        }
        let Some(current) = sweep else {
            return SweepStatus::Done;
        };
        let directory = &mut shared.directory;
        let done = shared.index.sweep(current, SWEEP_KEYS, &mut |position| {
            directory.mark_dead(position);
        });
        if done {
            *sweep = None;
        }
        SweepStatus::More
    }

    /// Deletes or rewrites a few blocks.
    fn reclaim(&self, writer: &mut WriterState) -> Result<ReclaimStatus, StoreFault> {
        let shared = self.read();
        let (dead_records, records) = (shared.directory.dead_records(), shared.directory.records());
        let dead = shared.directory.oldest_dead(DELETE_BLOCKS_MAX);
        let is_flushed = shared.flushed_compacted >= shared.swept;
        drop(shared);
        // Once started, rewriting continues until no block is dirty. The oldest blocks may have few
        // dead records, so repeatedly restarting from them would be wasteful.
        let forced = self.force_reclaim.swap(false, Ordering::AcqRel);
        writer.is_rewriting |= forced || dead_records * DEAD_RATIO_DIVISOR >= records;
        writer.is_rewriting &= dead_records > 0;
        if dead.is_empty() && !writer.is_rewriting {
            let mut shared = self.write();
            shared.reclaimed = shared.swept;
            return Ok(ReclaimStatus::Done);
        }
        if !is_flushed {
            self.flush_locked()?;
            return Ok(ReclaimStatus::Flushed);
        }
        if dead.is_empty() {
            let mut dirty = self.read().directory.oldest_dirty(REWRITE_BLOCKS_MAX);
            let mut bytes = 0;
            dirty.retain(|info| {
                let fits = bytes < REWRITE_BYTES_MAX;
                bytes += u64::from(info.bytes);
                fits
            });
            let merged = self.merge_blocks(&dirty)?;
            self.replace_blocks(&dirty, &merged)?;
        } else {
            self.replace_blocks(&dead, &[])?;
        }
        Ok(ReclaimStatus::More)
    }

    /// Repacks the live records of `dirty` into new blocks. Only adjacent blocks are merged, because
    /// a new block must not overlap one that stays.
    fn merge_blocks(&self, dirty: &[BlockInfo]) -> Result<Vec<PackedBlock>, StoreFault> {
        let mut packer = Packer::new(self.setup.options.block_bytes);
        packer.compresses = self.compresses();
        let mut merged = Vec::new();
        for (index, info) in dirty.iter().enumerate() {
            if index > 0 && self.read().directory.next_after(dirty[index - 1].last) != Some(*info) {
                merged.extend(packer.finish());
            }
            let block = self.load_block(*info)?;
            let liveness: Vec<bool> = {
                let index = &self.read().index;
                let is_alive = |entry| index.contains(block.key(entry), entry.meta.position());
                block.entries().iter().map(is_alive).collect()
            };
            for (entry, alive) in block.entries().iter().zip(liveness) {
                if alive {
                    merged.extend(packer.push(&block.record(entry)));
                }
            }
        }
        merged.extend(packer.finish());
        Ok(merged)
    }

    /// Atomically replaces the `old` blocks with `new` ones, which contain only live records.
    fn replace_blocks(&self, old: &[BlockInfo], new: &[PackedBlock]) -> Result<(), StoreFault> {
        let active = self.active_engine()?;
        let mut batch = WriteBatch::default();
        self.put_blocks(&mut batch, old, new);
        let _publishing = self.lock_publishing();
        active.engine.write(batch)?;
        let mut shared = self.write();
        for info in old {
            shared.directory.remove(info.last);
        }
        for packed in new {
            shared.directory.insert(packed, packed.records);
        }
        Ok(())
    }
}

enum SweepStatus {
    /// Nothing is left to sweep.
    Done,
    /// A `CompactionGuard` exists.
    Paused,
    /// The sweep advanced by one step.
    More,
}

enum ReclaimStatus {
    /// Nothing more is worth reclaiming.
    Done,
    /// The compaction revision had to be flushed first.
    Flushed,
    /// Some blocks were deleted or rewritten.
    More,
}

#[cfg(test)]
mod tests;
