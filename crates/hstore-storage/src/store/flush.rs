//! Flushes the write buffer and the matching applied state.
//!
//! A small flush goes to the engine, where it extends the newest block, so that frequent flushes do
//! not create many small blocks. Once the engine's blocks and the buffer are large enough together,
//! both go to the active segment.
//!
//! Invariants:
//! - The engine's state, blocks, counts and segment list agree after every batch.
//! - The engine lists only synced bytes of a segment. After a failed sync, the page cache may have
//!   data that the disk never gets, and the next process must not put that in a manifest.
//! - A record leaves the write buffer under the same lock that adds its block to the directory.

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::record::{Position, Record};

use super::metadata::{COUNTS_KEY, SEGMENTS_KEY, STATE_KEY, encode_segments};
use super::state_chunks::StoredChunks;
use super::walk::CapturedState;
use super::{ActiveEngine, MIN_POSITION, Store, StoreFault, end_of, fetch};
use crate::blocks::{self, BlockInfo, Location, PackedBlock, Packer, Stamps};
use crate::cache::LARGE_VALUE_BYTES;
use crate::engine::WriteBatch;
use crate::segment::{Segment, SegmentWriter};
use crate::slab;
use crate::write_buffer::Entry;

/// Record bytes per step.
pub(super) const STEP_BYTES: usize = 1024 * 1024;

/// A flush extends the newest block if it is smaller than `block_bytes / TAIL_DIVISOR`.
const TAIL_DIVISOR: usize = 2;

/// A large flush syncs this often. With a fixed step, a busy disk would let the WAL outrun it.
const SYNCS_MAX: usize = 4;

impl Store {
    /// Writes all applied entries to disk. May run concurrently with reads and `apply`.
    pub fn flush(&self) -> Result<(), StoreFault> {
        let buffered = self.read().write_buffer.bytes();
        self.with_writer(|writer| self.flush_locked(writer))?;
        self.assist_compaction(buffered)
    }

    /// Runs `write` under the writer lock. An error fails the store.
    pub(super) fn with_writer<T>(
        &self,
        write: impl FnOnce(&mut SegmentWriter) -> Result<T, StoreFault>,
    ) -> Result<T, StoreFault> {
        let mut writer = self.lock_writer();
        self.check_healthy()?;
        self.record_failure(write(&mut writer))
    }

    /// Flushes the store, and returns the state to which the blocks now correspond.
    pub(super) fn flush_locked(
        &self,
        writer: &mut SegmentWriter,
    ) -> Result<CapturedState, StoreFault> {
        let active = self.active_engine()?;
        let capture = self.capture()?;
        self.update_watermark(capture.applied.map(|id| id.index));
        let (buffered, in_engine) = {
            let shared = self.read();
            if shared.flushed == capture.applied {
                return Ok(capture);
            }
            (shared.write_buffer.bytes(), shared.directory.in_engine)
        };
        let mut batch = WriteBatch::default();
        batch.put(STATE_KEY.into(), capture.encode_without_chunks());
        let chunks = StoredChunks::new(&capture.chunks);
        let stored = std::mem::replace(&mut self.write().stored_chunks, chunks);
        stored.replace(&capture.chunks, &mut batch);
        let until = end_of(capture.revision);
        let fits = in_engine.bytes + buffered as u64 <= self.setup.limits.engine_bytes_max();
        if fits && self.read().engine_written_bytes < self.segments.segment_bytes {
            self.flush_to_engine(&active, until, batch)?;
        } else {
            writer.sync_bytes = STEP_BYTES.max(buffered / SYNCS_MAX);
            self.drain_engine(writer)?;
            self.flush_to_segments(&active, until, writer)?;
            self.save_segments(writer, batch)?;
        }
        // The engine buffers writes. If the log loses its tail in a crash, they are the only copy.
        active.engine.flush()?;
        let mut shared = self.write();
        shared.flushed = capture.applied;
        shared.flushed_compacted = capture.compacted;
        if shared.swept < shared.compacted || shared.sweep_lag_bytes.is_some() {
            *shared.sweep_lag_bytes.get_or_insert(0) += buffered as u64;
        }
        Ok(capture)
    }

    /// Moves the write buffer to segments in the middle of an entry. The engine does not list the new
    /// blocks until the next flush, so a crash discards them.
    pub(super) fn spill(&self, writer: &mut SegmentWriter) -> Result<(), StoreFault> {
        self.drain_engine(writer)?;
        // Makes that flush go to the segments too.
        self.write().engine_written_bytes = self.segments.segment_bytes;
        self.flush_to_segments(&self.active_engine()?, end_of(Revision(i64::MAX)), writer)
    }

    /// Like `flush_locked`, but leaves every block in a sealed segment.
    pub(super) fn seal(&self, writer: &mut SegmentWriter) -> Result<CapturedState, StoreFault> {
        let capture = self.flush_locked(writer)?;
        self.drain_engine(writer)?;
        writer.seal()?;
        self.save_segments(writer, WriteBatch::default())?;
        self.active_engine()?.engine.flush()?;
        Ok(capture)
    }

    /// Writes `batch` to the engine, together with the current segment list.
    pub(super) fn save_segments(
        &self,
        writer: &mut SegmentWriter,
        mut batch: WriteBatch,
    ) -> Result<(), StoreFault> {
        writer.sync()?;
        let changed = writer.take_segments()?;
        self.write().directory.insert(changed, &[]);
        let entries = self.read().directory.segments();
        let segments = entries.iter().map(|entry| &entry.segment);
        batch.put(SEGMENTS_KEY.into(), encode_segments(segments));
        Ok(self.active_engine()?.engine.write(batch)?)
    }

    /// Moves the engine's blocks to segments. It commits one segment's worth at a time, because the
    /// engine of an earlier release holds all data.
    pub(super) fn drain_engine(&self, writer: &mut SegmentWriter) -> Result<(), StoreFault> {
        loop {
            let mut bytes = 0;
            let fits = |info: &BlockInfo| {
                let before = bytes;
                bytes += u64::from(info.bytes);
                before < self.segments.segment_bytes
            };
            let shared = self.read();
            let mut moved: Vec<_> = shared.directory.engine_blocks().take_while(fits).collect();
            drop(shared);
            if moved.is_empty() {
                self.write().engine_written_bytes = 0;
                return Ok(());
            }
            let mut batch = WriteBatch::default();
            for info in &mut moved {
                let raw = self.load_block(*info)?;
                *info = writer.append(&raw.bytes, &fetch::decode(&raw)?)?;
                batch.delete(blocks::engine_key(info.last));
            }
            let segments = writer.take_segments()?;
            {
                let directory = &mut self.write().directory;
                for info in &mut moved {
                    info.live = directory.remove(info.last).live;
                }
                directory.insert(segments, &moved);
                batch.put(COUNTS_KEY.into(), directory.in_engine.counts().encode());
            }
            self.save_segments(writer, batch)?;
        }
    }

    fn flush_to_engine(
        &self,
        active: &ActiveEngine,
        until: Position,
        mut batch: WriteBatch,
    ) -> Result<(), StoreFault> {
        let shared = self.read();
        let (buffered, _) = shared.write_buffer.copy(MIN_POSITION, until, usize::MAX);
        let last = shared.directory.last();
        let mut counts = shared.directory.in_engine.counts();
        drop(shared);
        let threshold = self.setup.limits.block_bytes / TAIL_DIVISOR;
        let mut step = FlushStep {
            replaced: last.filter(|it| {
                it.location.is_in_engine()
                    && (it.bytes as usize) < threshold
                    && !buffered.is_empty()
            }),
            ..FlushStep::default()
        };
        if let Some(tail) = step.replaced {
            let block = fetch::decode(&self.load_block(tail)?)?;
            step.records = block.entries().iter().map(|it| block.record(it)).collect();
            step.stamps = block.stamps;
            batch.delete(blocks::engine_key(tail.last));
            counts.blocks -= 1;
            counts.records -= u64::from(tail.records);
        }
        self.read()
            .write_buffer
            .copy_stamps(&buffered, &mut step.stamps);
        step.records.extend(buffered);
        for packed in self.pack(&step.records, &step.stamps, false) {
            let info = BlockInfo::new(&packed.decode(), packed.bytes.len(), Location::in_engine());
            batch.put(blocks::engine_key(info.last), packed.bytes.clone());
            counts.blocks += 1;
            counts.records += u64::from(info.records);
            step.blocks.push((info, packed.bytes));
        }
        batch.put(COUNTS_KEY.into(), counts.encode());
        self.write().engine_written_bytes += batch.bytes() as u64;
        let _publishing = self.lock_publishing();
        active.engine.write(batch)?;
        self.publish(active, step);
        Ok(())
    }

    fn flush_to_segments(
        &self,
        active: &ActiveEngine,
        until: Position,
        writer: &mut SegmentWriter,
    ) -> Result<(), StoreFault> {
        let mut more = true;
        while more {
            let mut step = FlushStep::default();
            (step.records, more) = self
                .read()
                .write_buffer
                .copy(MIN_POSITION, until, STEP_BYTES);
            self.read()
                .write_buffer
                .copy_stamps(&step.records, &mut step.stamps);
            for packed in self.pack(&step.records, &step.stamps, more) {
                let info = writer.append(&packed.bytes, &packed.decode())?;
                step.blocks.push((info, packed.bytes));
            }
            step.segments = writer.take_segments()?;
            self.publish(active, step);
        }
        Ok(())
    }

    pub(super) fn packer(&self) -> Packer {
        let mut packer = Packer::new(self.setup.limits.block_bytes);
        packer.compresses = self.compresses();
        packer
    }

    /// Packs records into blocks. If there are `more`, a partial block is left for the next step,
    /// unless this step would make no progress.
    pub(super) fn pack(&self, records: &[Record], stamps: &Stamps, more: bool) -> Vec<PackedBlock> {
        let mut packer = self.packer();
        let push = |Record { key, value, meta }: &Record| {
            packer.push_stamped(key, value, meta, stamps.get(meta.mod_revision))
        };
        let mut blocks: Vec<_> = records.iter().filter_map(push).collect();
        if !more || blocks.is_empty() || packer.is_full() {
            blocks.extend(packer.finish());
        }
        blocks
    }

    /// Moves the records of the step's blocks from the write buffer to the directory and the cache.
    fn publish(&self, active: &ActiveEngine, step: FlushStep) {
        let mut shared = self.write();
        // Only records below `swept` can have left the index.
        let is_live = |Record { key, meta, .. }: &&Record| {
            meta.mod_revision >= shared.swept || shared.index.contains(key, meta.position())
        };
        let mut records = step.records.iter();
        let mut infos: Vec<BlockInfo> = step.blocks.iter().map(|(info, _)| *info).collect();
        for info in infos
            .iter_mut()
            .take_while(|it| it.first.revision < shared.swept)
        {
            let records = records.by_ref().take(info.records as usize);
            info.live = records.filter(is_live).count() as u32;
        }
        if let Some(replaced) = step.replaced {
            shared.directory.remove(replaced.last);
        }
        shared.directory.insert(step.segments, &infos);
        let flushed = infos.last().map(|it| shared.write_buffer.take(it.last));
        drop(shared);
        for (info, bytes) in &step.blocks {
            self.cache_extents(active, info, bytes);
        }
        self.cache_newest(flushed.unwrap_or_default());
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

/// The blocks that become visible together.
#[derive(Default)]
struct FlushStep {
    /// The tail block that this step extends and replaces.
    replaced: Option<BlockInfo>,
    /// The records of `replaced`, then buffered ones. The last few may be left for the next step.
    records: Vec<Record>,
    stamps: Stamps,
    blocks: Vec<(BlockInfo, Bytes)>,
    segments: Vec<Segment>,
}
