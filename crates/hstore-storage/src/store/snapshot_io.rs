//! Writes, verifies and installs snapshots.
//!
//! A snapshot contains the applied state (state machine, applied index and membership) and every
//! readable record, as blocks in position order.
//!
//! Invariants:
//! - A snapshot reflects exactly one applied index.
//! - An installed snapshot is fully loaded and verified before `CURRENT` points to its engine, so a
//!   crash leaves either the old store or the new one.
//! - Stores at the same applied index write the same records, regardless of block layout.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use hstore_core::injected_bugs::{self, Bug};
use hstore_core::machine::Machine;
use hstore_core::membership::Membership;

use super::initial_snapshot::decode_snapshot_state;
use super::load::{Catalog, CatalogBuilder};
use super::metadata::{AppliedState, BlockCounts, COUNTS_KEY, STATE_KEY};
use super::snapshot_parts::{self, Part, PartReader, invalid_snapshot};
use super::walk::{CapturedState, CompactionGuard, EncodeMachine, WalkChunk};
use super::{Shared, Store, StoreError, StoreFault, StoreSetup, end_of, open};
use crate::blocks::{self, PackedBlock, Packer};
use crate::disk::Disk;
use crate::engine::{Engine, WriteBatch};
use crate::snapshot::{SnapshotError, SnapshotHeader, SnapshotReader, SnapshotWriter};

pub(super) type NewWriter =
    fn(Arc<dyn Disk>, &Path, &SnapshotHeader) -> Result<SnapshotWriter, SnapshotError>;

/// Block bytes per write batch when loading a snapshot.
const BATCH_BYTES: usize = 1024 * 1024;

impl Store {
    /// Writes a snapshot of the current state to the snapshot directory. Pauses compaction, but
    /// runs concurrently with all other operations.
    pub fn write_snapshot(&self) -> Result<(PathBuf, SnapshotHeader), StoreFault> {
        let (writer, header) =
            self.build_snapshot(SnapshotWriter::create, Machine::encode_state, &|| true)?;
        Ok((writer.finish()?, header))
    }

    /// Like [`Store::write_snapshot`], but writes an unnamed temporary file for a backup, without
    /// the trust document. Fails with [`StoreFault::Unwanted`] once `is_wanted` returns false.
    pub fn spool_snapshot(
        &self,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<SnapshotReader, StoreFault> {
        let (writer, _header) = self.build_snapshot(
            SnapshotWriter::spool,
            Machine::encode_backup_state,
            is_wanted,
        )?;
        Ok(writer.finish_spool()?)
    }

    pub(super) fn build_snapshot(
        &self,
        create: NewWriter,
        encode: EncodeMachine,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(SnapshotWriter, SnapshotHeader), StoreFault> {
        self.check_healthy()?;
        let guard = CompactionGuard::new(self);
        let mut capture = self.capture_with(encode)?;
        if injected_bugs::is_enabled(Bug::MembershipLostInSnapshot) {
            capture.membership = Membership::default();
        }
        let header = SnapshotHeader {
            cluster_id: self.setup.cluster_id,
            last: capture.applied.ok_or(StoreFault::NothingApplied)?,
            membership: capture.membership.clone(),
            revision: capture.revision,
            compacted: capture.compacted,
        };
        let disk = self.setup.disk.clone();
        let mut writer = create(disk, &self.setup.snapshots, &header)?;
        match self.write_parts(&guard, &capture, &mut writer, is_wanted) {
            Ok(()) => Ok((writer, header)),
            Err(fault) => {
                // Report the original fault even if the cleanup fails too.
                let _removed = writer.abandon();
                Err(fault)
            }
        }
    }

    fn write_parts(
        &self,
        guard: &CompactionGuard<&Store>,
        capture: &CapturedState,
        writer: &mut SnapshotWriter,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), StoreFault> {
        snapshot_parts::write_state(writer, &capture.encode())?;
        let mut packer = Packer::new(self.setup.options.block_bytes);
        self.walk(guard, capture, &mut |chunk| {
            if !is_wanted() {
                return Err(StoreFault::Unwanted);
            }
            match chunk {
                WalkChunk::Block(raw) => {
                    if let Some(packed) = packer.finish() {
                        snapshot_parts::write_block(writer, &packed.bytes)?;
                    }
                    snapshot_parts::write_block(writer, &raw.bytes)?;
                }
                WalkChunk::Records(records) => {
                    for record in &records {
                        if let Some(packed) = packer.push(record) {
                            snapshot_parts::write_block(writer, &packed.bytes)?;
                        }
                    }
                }
            }
            Ok(())
        })?;
        if let Some(packed) = packer.finish() {
            snapshot_parts::write_block(writer, &packed.bytes)?;
        }
        Ok(())
    }

    /// Replaces the store's contents with a snapshot. The caller must not apply entries meanwhile.
    ///
    /// Concurrent reads see either the old or the new state. Both are briefly in memory.
    pub fn install_snapshot(&self, path: &Path) -> Result<SnapshotHeader, StoreError> {
        self.check_healthy()?;
        let mut writer = self.lock_writer();
        let loaded = open::build_engine(&self.setup, Some(path))?;
        // `CURRENT` already names the new engine, so the old one must not be used after an error.
        let reader = SnapshotReader::open(self.setup.disk.as_ref(), path).map_err(StoreFault::from);
        let header = self.record_failure(reader)?.header().clone();
        let number = loaded.active.number;
        // Lock only now, so that lease queries do not wait for the file to load.
        let mut machine = self.lock_machine();
        *machine = loaded.state.machine.clone();
        writer.sweep = None;
        let old = {
            let mut shared = self.write();
            let guards = shared.compaction_guards;
            let old = std::mem::replace(&mut *shared, Shared::new(loaded));
            // Walks in progress will fail or see the new records, and still release their guards.
            shared.compaction_guards = guards;
            old
        };
        self.cache.clear();
        // Free the old index and engine while holding only the writer lock.
        drop(machine);
        drop(old);
        open::remove_other_engines(self.setup.engines.as_ref(), number);
        drop(writer);
        Ok(header)
    }
}

/// Loads a snapshot file into an empty engine.
pub(super) fn load_snapshot(
    setup: &StoreSetup,
    path: &Path,
    engine: &dyn Engine,
) -> Result<(Catalog, AppliedState), StoreError> {
    let reader = SnapshotReader::open(setup.disk.as_ref(), path)?;
    let header = reader.header().clone();
    if header.cluster_id != setup.cluster_id {
        return Err(StoreError::ForeignSnapshot {
            path: path.to_owned(),
            found: header.cluster_id,
            expected: setup.cluster_id,
        });
    }
    load_parts(reader, engine, &|_bytes| {})
}

/// Loads any cluster's snapshot into an empty engine. `progress` receives the bytes of each step.
pub(super) fn load_parts(
    reader: SnapshotReader,
    engine: &dyn Engine,
    progress: &dyn Fn(u64),
) -> Result<(Catalog, AppliedState), StoreError> {
    let mut batch = WriteBatch::default();
    let write = |mut batch: WriteBatch, counts: BlockCounts| {
        batch.put(COUNTS_KEY.into(), counts.encode());
        engine.write(batch)
    };
    let (catalog, state, encoded) = read_snapshot(reader, |packed, counts| {
        batch.put(blocks::engine_key(packed.last), packed.bytes);
        if batch.bytes() >= BATCH_BYTES {
            progress(batch.bytes() as u64);
            write(std::mem::take(&mut batch), counts)?;
        }
        Ok(())
    })?;
    batch.put(STATE_KEY.into(), encoded);
    write(batch, catalog.directory.counts())?;
    Ok((catalog, state))
}

/// Verifies and indexes a snapshot. `on_block` receives each block with the counts so far. Returns
/// the complete catalog, the state and the state's encoding.
pub(super) fn read_snapshot(
    reader: SnapshotReader,
    mut on_block: impl FnMut(PackedBlock, BlockCounts) -> Result<(), StoreFault>,
) -> Result<(Catalog, AppliedState, Bytes), StoreError> {
    let header = reader.header().clone();
    let mut builder = CatalogBuilder::default();
    let mut state = None;
    let mut parts = PartReader::new(reader);
    while let Some(part) = parts.next()? {
        match part {
            Part::State(bytes) if state.is_none() => {
                state = Some((decode_snapshot_state(&parts.reader, &bytes)?, bytes));
            }
            Part::State(_) => return Err(invalid_snapshot("duplicate state").into()),
            Part::Block(bytes) => {
                let packed = builder.add(&bytes)?;
                if packed.last > end_of(header.revision) {
                    return Err(invalid_snapshot("records beyond its revision").into());
                }
                on_block(packed, builder.counts())?;
            }
        }
    }
    let (state, encoded) = state.ok_or_else(|| invalid_snapshot("missing state"))?;
    Ok((builder.finish(header.compacted), state, encoded))
}
