//! Flushes the write buffer and the matching applied state to the engine.
//!
//! A flush captures the state, then writes the records up to it in batches of about 1 MiB to keep
//! engine stalls short. The last batch contains the state. A crash between batches leaves blocks
//! beyond the stored state, which the next startup removes.
//!
//! A single-batch flush extends the newest block if it is small, so that frequent flushes do not
//! create many small blocks. A multi-batch flush does not, because its first batch must not modify
//! a block that the stored state depends on.
//!
//! Invariants:
//! - Blocks and block counts change in the same batch.
//! - A record leaves the write buffer under the same lock that adds its block to the directory.
//! - All blocks needed by the previous state remain until the new state is written.

use hstore_core::record::Record;

use super::block_directory::BlockInfo;
use super::metadata::{COUNTS_KEY, STATE_KEY};
use super::{MIN_POSITION, Store, StoreFault, end_of};
use crate::blocks::{self, PackedBlock, Packer};
use crate::cache::LARGE_VALUE_BYTES;
use crate::engine::WriteBatch;
use crate::slab;
use crate::write_buffer::Entry;

/// Record bytes per batch.
const STEP_BYTES: usize = 1024 * 1024;

/// A flush extends the newest block if it is smaller than `block_bytes / TAIL_DIVISOR`.
const TAIL_DIVISOR: usize = 2;

impl Store {
    /// Writes all applied entries to the engine. May run concurrently with reads and `apply`.
    pub fn flush(&self) -> Result<(), StoreFault> {
        self.check_healthy()?;
        let _writer = self.lock_writer();
        let result = self.flush_locked();
        self.record_failure(result)
    }

    /// Flushes the store. The caller must hold the writer lock.
    pub(super) fn flush_locked(&self) -> Result<(), StoreFault> {
        let active = self.active_engine()?;
        let capture = self.capture()?;
        if self.read().flushed == capture.applied {
            return Ok(());
        }
        let until = end_of(capture.revision);
        let mut tail = self.small_tail();
        loop {
            let (buffered, more) = self
                .read()
                .write_buffer
                .copy(MIN_POSITION, until, STEP_BYTES);
            let mut batch = WriteBatch::default();
            let mut step = FlushStep::default();
            if !buffered.is_empty() {
                step = self.pack(tail.take().filter(|_| !more), buffered, more)?;
                self.put_blocks(&mut batch, step.replaced.as_slice(), &step.blocks);
            }
            if !more {
                batch.put(STATE_KEY.into(), capture.encode());
            }
            let flushed = {
                let _publishing = self.lock_publishing();
                active.engine.write(batch)?;
                self.publish(&step)
            };
            for packed in &step.blocks {
                self.cache_extents(&active, packed.last, &packed.bytes);
            }
            self.cache_newest(flushed);
            if !more {
                let mut shared = self.write();
                shared.flushed = capture.applied;
                shared.flushed_compacted = capture.compacted;
                return Ok(());
            }
        }
    }

    /// Returns the newest block if it is small and there are buffered records to append.
    fn small_tail(&self) -> Option<BlockInfo> {
        let shared = self.read();
        let threshold = self.setup.options.block_bytes / TAIL_DIVISOR;
        let tail = shared.directory.last()?;
        ((tail.bytes as usize) < threshold && shared.write_buffer.len() > 0).then_some(tail)
    }

    /// Packs the records of `tail`, if any, followed by `buffered` into blocks.
    fn pack(
        &self,
        tail: Option<BlockInfo>,
        buffered: Vec<Record>,
        more: bool,
    ) -> Result<FlushStep, StoreFault> {
        let mut step = FlushStep::default();
        if let Some(tail) = tail {
            let block = self.load_block(tail)?;
            let old = block.entries().iter().map(|entry| block.record(entry));
            step.records.extend(old);
            step.replaced = Some(tail);
        }
        step.records.extend(buffered);
        let mut packer = Packer::new(self.setup.options.block_bytes);
        packer.compresses = self.compresses();
        for record in &step.records {
            step.blocks.extend(packer.push(record));
        }
        // Leave a partial block for the next step, unless this step would make no progress.
        if !more || step.blocks.is_empty() {
            step.blocks.extend(packer.finish());
        }
        step.live = self.count_live(&step);
        Ok(step)
    }

    /// Counts the records of each block that are still in the index.
    fn count_live(&self, step: &FlushStep) -> Vec<u32> {
        let mut records = step.records.iter();
        let mut count = |packed: &PackedBlock| {
            let shared = self.read();
            let swept = shared.swept;
            let in_index = records
                .by_ref()
                .take(packed.records as usize)
                .filter(|record| {
                    let meta = &record.meta;
                    // Only records below `swept` can have been removed.
                    meta.mod_revision >= swept
                        || shared.index.contains(&record.key, meta.position())
                });
            in_index.count() as u32
        };
        step.blocks.iter().map(&mut count).collect()
    }

    /// Adds to `batch` the replacement of `old` blocks by `new` ones, and the updated counts.
    pub(super) fn put_blocks(
        &self,
        batch: &mut WriteBatch,
        old: &[BlockInfo],
        new: &[PackedBlock],
    ) {
        let mut counts = self.read().directory.counts();
        for info in old {
            batch.delete(blocks::engine_key(info.last));
            counts.blocks -= 1;
            counts.records -= u64::from(info.records);
        }
        for packed in new {
            batch.put(blocks::engine_key(packed.last), packed.bytes.clone());
            counts.blocks += 1;
            counts.records += u64::from(packed.records);
        }
        batch.put(COUNTS_KEY.into(), counts.encode());
    }

    /// Adds the step's blocks to the directory, and removes and returns their buffered records.
    fn publish(&self, step: &FlushStep) -> Vec<Entry> {
        let mut shared = self.write();
        if let Some(replaced) = step.replaced {
            shared.directory.remove(replaced.last);
        }
        for (packed, live) in step.blocks.iter().zip(&step.live) {
            shared.directory.insert(packed, *live);
        }
        let last = step.blocks.last();
        last.map_or_else(Vec::new, |last| shared.write_buffer.take(last.last))
    }

    /// Caches the newest value of each flushed key if it is small, and evicts the value it
    /// superseded. A value superseded concurrently is evicted by the next flush.
    fn cache_newest(&self, flushed: Vec<Entry>) {
        for entry in flushed {
            if let Some(replaced) = entry.replaced {
                self.cache.remove_value(replaced);
            }
            let Record { value, meta, .. } = entry.record;
            if entry.is_newest && !meta.is_tombstone() && value.len() < LARGE_VALUE_BYTES {
                self.cache
                    .insert_value(meta.position(), slab::detach_value(&value));
            }
        }
    }
}

/// One batch of a flush.
#[derive(Default)]
struct FlushStep {
    /// The tail block that this step extends and replaces.
    replaced: Option<BlockInfo>,
    /// The records of `replaced`, then buffered ones. The last few may be left for the next step.
    records: Vec<Record>,
    blocks: Vec<PackedBlock>,
    /// The live record count of each block.
    live: Vec<u32>,
}
