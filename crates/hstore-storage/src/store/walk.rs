//! Walks all records in position order as of one applied index, concurrently with other operations.
//! Used for hashes and repairs.
//!
//! Invariants:
//! - A walk visits exactly the records that were readable when it started, once and in order.
//! - A [`CompactionGuard`] prevents their removal during the walk.
//! - The visited records do not depend on block layout or compaction progress.

use std::ops::Deref;

use bytes::Bytes;

use hstore_core::id::{LogId, Revision};
use hstore_core::machine::StateCopy;
use hstore_core::membership::Membership;
use hstore_core::record::{Position, Record};

use super::fetch::{self, RawBlock};
use super::metadata::encode_state;
use super::{MIN_POSITION, Store, StoreFault, end_of};
use crate::blocks::{self, Block, Entry};
use crate::engine::EngineNumber;

/// Bytes copied from the write buffer at a time.
const COPY_STEP_BYTES: usize = 1024 * 1024;

/// Pauses compaction until dropped, so that all currently readable records remain available.
pub(super) struct CompactionGuard<S: Deref<Target = Store>> {
    store: S,
}

impl<S: Deref<Target = Store>> CompactionGuard<S> {
    pub(super) fn new(store: S) -> CompactionGuard<S> {
        store.write().compaction_guards += 1;
        CompactionGuard { store }
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }
}

impl<S: Deref<Target = Store>> Drop for CompactionGuard<S> {
    fn drop(&mut self) {
        self.store.write().compaction_guards -= 1;
    }
}

/// A point-in-time copy of the store's state, excluding the records.
pub(super) struct CapturedState {
    pub(super) applied: Option<LogId>,
    pub(super) membership: Membership,
    /// The state machine, without `chunks`.
    pub(super) machine: StateCopy,
    pub(super) chunks: Vec<Bytes>,
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    /// The engine at capture time. A different one means that a snapshot was installed.
    pub(super) engine: EngineNumber,
}

impl CapturedState {
    /// Encodes the complete state, for a snapshot.
    pub(super) fn encode(&self) -> Bytes {
        let machine = self.machine.encode(self.chunks.clone());
        encode_state(self.applied, &self.membership, machine, self.revision, &[])
    }

    /// Encodes the state for the engine, which stores the chunks separately.
    pub(super) fn encode_without_chunks(&self) -> Bytes {
        let machine = self.machine.encode(Vec::new());
        let chunks = &self.chunks;
        encode_state(
            self.applied,
            &self.membership,
            machine,
            self.revision,
            chunks,
        )
    }
}

/// The records yielded by one step of a walk.
pub(super) enum WalkChunk {
    /// A block whose records are all part of the walk.
    Block(RawBlock),
    /// Records from part of a block or from the write buffer.
    Records(Vec<Record>),
}

impl WalkChunk {
    pub(super) fn for_each(&self, mut visit: impl FnMut(&Record)) -> Result<(), StoreFault> {
        match self {
            WalkChunk::Block(raw) => {
                let block = fetch::decode(raw)?;
                for entry in block.entries() {
                    visit(&block.record(entry));
                }
            }
            WalkChunk::Records(records) => records.iter().for_each(visit),
        }
        Ok(())
    }
}

impl Store {
    /// Captures the current state. Copying the state machine blocks `apply` for at most a few
    /// milliseconds.
    pub(super) fn capture(&self) -> Result<CapturedState, StoreFault> {
        let machine = self.lock_machine();
        // An entry may have failed partway while this thread waited for the lock.
        self.check_healthy()?;
        let shared = self.read();
        let active = shared.engine.as_ref().ok_or(StoreFault::Closed)?;
        let capture = CapturedState {
            applied: shared.applied,
            membership: shared.membership.clone(),
            machine: machine.copy_state(),
            chunks: machine.state_chunks(),
            revision: shared.revision,
            compacted: shared.compacted,
            engine: active.number,
        };
        drop((shared, machine));
        if let Some(hook) = &self.capture_hook {
            hook();
        }
        Ok(capture)
    }

    /// Visits every record readable as of `capture`. The guard must predate the capture.
    pub(super) fn walk(
        &self,
        _guard: &CompactionGuard<&Store>,
        capture: &CapturedState,
        visit: &mut dyn FnMut(WalkChunk) -> Result<(), StoreFault>,
    ) -> Result<(), StoreFault> {
        let until = end_of(capture.revision);
        let mut cursor = MIN_POSITION;
        while let Some((chunk, next)) = self.walk_step(capture, cursor, until)? {
            cursor = next;
            visit(chunk)?;
        }
        Ok(())
    }

    /// Returns the chunk after `cursor` and the next cursor, or `None` at the end of the walk.
    pub(super) fn walk_step(
        &self,
        capture: &CapturedState,
        cursor: Position,
        until: Position,
    ) -> Result<Option<(WalkChunk, Position)>, StoreFault> {
        let _index = self.hold_index()?;
        let step = loop {
            if cursor >= until {
                break None;
            }
            let raw = self.read_block(|shared| shared.directory.next_after(cursor))?;
            let (chunk, next) = if let Some(raw) = raw {
                let next = raw.info.last;
                let chunk = self.filter_block(raw, cursor, until, capture.compacted)?;
                (chunk, next)
            } else {
                let shared = self.read();
                // A concurrent flush may have moved the next records into a block.
                if shared.directory.next_after(cursor).is_some() {
                    continue;
                }
                let (mut records, _) = shared.write_buffer.copy(cursor, until, COPY_STEP_BYTES);
                let Some(next) = records.last().map(|last| last.meta.position()) else {
                    break None;
                };
                records.retain(|record| {
                    let meta = &record.meta;
                    meta.mod_revision >= capture.compacted
                        || shared
                            .index
                            .is_live(&record.key, meta.position(), capture.compacted)
                });
                (WalkChunk::Records(records), next)
            };
            break Some((chunk, next));
        };
        // An installed snapshot has the same history, but may lack older records.
        if self.active_engine()?.number != capture.engine {
            return Err(StoreFault::Replaced);
        }
        Ok(step)
    }

    /// Returns the block's records in `(after, until]` that survive compaction at `compacted`.
    fn filter_block(
        &self,
        raw: RawBlock,
        after: Position,
        until: Position,
        compacted: Revision,
    ) -> Result<WalkChunk, StoreFault> {
        let info = raw.info;
        // Records at or above the compaction revision always survive, so such a block can be passed
        // on without decoding it.
        if info.first > after && info.last <= until && info.first.revision >= compacted {
            blocks::verify(&raw.bytes).map_err(|error| fetch::damaged(&info, error))?;
            return Ok(WalkChunk::Block(raw));
        }
        let block = fetch::decode(&raw)?;
        let entries = self.readable_entries(&block, after, until, compacted);
        if entries.len() == block.entries().len() {
            return Ok(WalkChunk::Block(raw));
        }
        let records = entries.into_iter().map(|entry| block.record(entry));
        Ok(WalkChunk::Records(records.collect()))
    }

    /// Returns the entries in `(after, until]` that survive compaction at `compacted`.
    fn readable_entries<'b>(
        &self,
        block: &'b Block,
        after: Position,
        until: Position,
        compacted: Revision,
    ) -> Vec<&'b Entry> {
        let in_range = block.entries().iter().filter(|entry| {
            let position = entry.meta.position();
            position > after && position <= until
        });
        // Records at or above the compaction revision need no index lookup.
        if block.first().revision >= compacted {
            return in_range.collect();
        }
        let shared = self.read();
        let is_live = |entry: &&Entry| {
            entry.meta.mod_revision >= compacted
                || shared
                    .index
                    .is_live(block.key(entry), entry.meta.position(), compacted)
        };
        in_range.filter(is_live).collect()
    }
}
