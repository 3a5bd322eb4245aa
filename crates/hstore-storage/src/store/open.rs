//! Opens the store, reusing the existing engine if it can be trusted and rebuilding it otherwise.
//!
//! The engine is reused after a clean shutdown, and after a process crash, since the OS still has
//! all written data. It is rebuilt after a power loss, or if it is missing, damaged, from another
//! cluster or version, or outside the log's range. A rebuild loads the newest snapshot, and the
//! caller replays the log from there. The old directory is removed once the new engine is active.
//!
//! Invariants:
//! - The engine is marked as in use before it is opened.
//! - `CURRENT` is switched only once the new engine is complete.
//! - If the store cannot be rebuilt, opening fails instead of losing data.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};

use bytes::Bytes;
use hstore_core::membership::Membership;
use tracing::{info, warn};

use hstore_core::id::{ClusterId, LogId, LogIndex, Revision};
use hstore_core::injected_bugs::Bug;

use super::load::{Catalog, CatalogBuilder, EngineContents, EngineLoader};
use super::marker::{Marker, MarkerError};
use super::metadata::{
    AppliedState, COUNTS_KEY, SEGMENTS_KEY, STATE_KEY, encode_segments, encode_state,
};
use super::recent_hashes::RecentHashes;
use super::state_chunks::StoredChunks;
use super::{
    ActiveEngine, LogRange, OpenOutcome, RebuildReason, Shared, Store, StoreConfig, StoreError,
    StoreFault, UnpackedSnapshot, checkpoint, end_of, flush, save_marker,
};
use crate::blocks;
use crate::cache::Cache;
use crate::engine::{EngineNumber, EngineSource, WriteBatch};
use crate::segment::{SegmentFiles, SegmentWriter};
use crate::slab::SlabPool;
use crate::snapshot::{self, SnapshotHeader};
use crate::write_buffer::WriteBuffer;

/// An open engine with the catalog and state loaded from it.
pub(super) struct LoadedEngine {
    pub(super) active: ActiveEngine,
    pub(super) catalog: Catalog,
    pub(super) state: AppliedState,
    pub(super) was_closed_cleanly: bool,
}

impl Store {
    /// Opens the store. Reuses the existing engine if it can be trusted, and otherwise rebuilds it
    /// from the newest valid snapshot. The caller must replay the log after [`Store::applied`].
    pub fn open(setup: StoreConfig) -> Result<(Store, OpenOutcome), StoreError> {
        let (segments, manifest) = checkpoint::open_segments(&setup)?;
        // The next checkpoint must supersede the manifest, so the store must not start behind it.
        let purged = setup
            .log
            .purged
            .into_iter()
            .chain(manifest)
            .max_by_key(|id| id.index);
        let log = LogRange {
            purged,
            ..setup.log
        };
        let (loaded, outcome) = match reuse(&setup, &segments, log)? {
            Ok(loaded) => (loaded, OpenOutcome::Reused),
            Err(reason) => {
                let loaded = rebuild(&setup, &segments, reason)?;
                let is_new = reason == RebuildReason::Missing
                    && setup.log == LogRange::default()
                    && loaded.state.applied.is_none();
                let outcome = if is_new {
                    OpenOutcome::Empty
                } else {
                    OpenOutcome::Rebuilt { reason }
                };
                (loaded, outcome)
            }
        };
        remove_other_engines(setup.engines.as_ref(), loaded.active.number);
        let reused = outcome == OpenOutcome::Reused;
        info!(reused, opened = ?outcome, applied = ?loaded.state.applied, "opened the store");
        let store = Store::new(setup, segments, loaded);
        while store.segments.remove_unused()? {}
        store.migrate()?;
        Ok((store, outcome))
    }

    /// Returns the last applied entry if the store was closed cleanly. It changes no file.
    pub fn closed_at(setup: &StoreConfig) -> Result<Option<LogId>, StoreFault> {
        let Ok(Some(number)) = setup.engines.current() else {
            return Ok(None);
        };
        let marker = check_marker(setup, number)?.ok();
        Ok(marker.and_then(|marker| marker.clean?.applied))
    }

    /// Returns the cluster to which the current engine belongs. It changes no file.
    pub fn cluster_of(engines: &dyn EngineSource) -> Option<ClusterId> {
        let bytes = engines.marker(engines.current().ok()??).ok()??;
        Some(Marker::decode(&bytes).ok()?.cluster_id)
    }

    /// Writes a snapshot of the existing engine, whatever the log contains. Returns `None` if the
    /// engine cannot be trusted, is behind the newest manifest, or its membership is not accepted. It
    /// removes no segment.
    pub fn checkpoint_engine(
        setup: StoreConfig,
        accepts: impl FnOnce(&Membership) -> bool,
    ) -> Result<Option<(PathBuf, SnapshotHeader)>, StoreError> {
        let (segments, purged) = checkpoint::open_segments(&setup)?;
        let last = Some(LogId {
            index: LogIndex(u64::MAX),
            ..LogId::default()
        });
        let loaded = reuse(&setup, &segments, LogRange { purged, last })?.ok();
        let Some(loaded) = loaded.filter(|it| it.state.applied.is_some()) else {
            return Ok(None);
        };
        let is_accepted = accepts(&loaded.state.membership);
        let store = Store::new(setup, segments, loaded);
        let snapshot = is_accepted.then(|| store.checkpoint()).transpose()?;
        store.close_as(store.was_closed_cleanly)?;
        Ok(snapshot)
    }

    /// Moves the blocks out of the engine of an earlier release. After a crash, this continues.
    fn migrate(&self) -> Result<(), StoreFault> {
        let bytes = self.read().directory.in_engine.bytes;
        if bytes > self.setup.limits.engine_bytes_max() {
            info!(bytes, "moving the store's data to segment files");
            self.with_writer(|writer| {
                writer.sync_bytes = usize::MAX;
                self.seal(writer)
            })?;
            self.rewrite_engine(&|| true)?;
        }
        Ok(())
    }

    pub(super) fn new(
        setup: StoreConfig,
        segments: Arc<SegmentFiles>,
        loaded: LoadedEngine,
    ) -> Store {
        let machine = loaded.state.machine.clone();
        Store {
            cache: Cache::new(setup.limits.cache_bytes),
            setup,
            write_buffer_hits: AtomicU64::new(0),
            compresses: AtomicBool::new(true),
            was_closed_cleanly: loaded.was_closed_cleanly,
            idempotency_usage: AtomicU64::new(machine.idempotency_usage_thousandths()),
            loaded_bytes: AtomicU64::new(0),
            read_slabs: SlabPool::default(),
            retained: Mutex::default(),
            force_reclaim: AtomicBool::new(false),
            capture_hook: None,
            synced_index: None,
            failure: OnceLock::new(),
            lease_observer: Mutex::new(None),
            checkpointing: Mutex::new(()),
            index_gate: RwLock::new(()),
            compactor: Mutex::default(),
            writer: Mutex::new(SegmentWriter::new(segments.clone(), flush::STEP_BYTES)),
            segments,
            machine: Mutex::new(machine),
            slab: Mutex::default(),
            publishing: Mutex::new(()),
            shared: RwLock::new(Shared::new(loaded)),
        }
    }
}

impl Shared {
    pub(super) fn new(loaded: LoadedEngine) -> Shared {
        let state = loaded.state;
        let mut recent_hashes = RecentHashes::default();
        if let Some(applied) = state.applied {
            recent_hashes.push(applied.index, state.machine.state_hash());
        }
        Shared {
            index: loaded.catalog.index,
            stamp_clock: state.machine.stamp_clock(),
            clock_history: state.machine.clock_history().clone(),
            write_buffer: WriteBuffer::after(end_of(state.machine.revision())),
            directory: loaded.catalog.directory,
            engine: Some(loaded.active),
            applied: state.applied,
            membership: state.membership,
            revision: state.machine.revision(),
            compacted: state.machine.compacted(),
            gaps: state.machine.revision_gaps().clone(),
            state_hash: state.machine.state_hash(),
            recent_hashes,
            lease_clock: state.machine.lease_clock(),
            lease_count: state.machine.lease_count(),
            least_memory: state.machine.least_memory(),
            next_lease_end: state.machine.next_lease_end(),
            auth: Arc::clone(state.machine.auth()),
            settings: Arc::clone(state.machine.settings()),
            trust: state.machine.trust().clone(),
            topology: Arc::clone(state.machine.topology()),
            functions: Arc::clone(state.machine.functions()),
            notices: Arc::new(state.machine.notices()),
            notices_version: state.machine.notices_version(),
            cluster_version: state.machine.cluster_version(),
            // Loading has already dropped compacted records from the index.
            swept: state.machine.compacted(),
            live_bytes_before_sweep: 0,
            sweep_lag_bytes: None,
            is_sweeping: false,
            bytes_before_backup: Weak::new(),
            reclaimed: state.machine.compacted(),
            flushed: state.applied,
            stored_chunks: StoredChunks::new(&state.machine.state_chunks()),
            engine_written_bytes: 0,
            flushed_compacted: state.machine.compacted(),
            compaction_guards: 0,
        }
    }
}

/// Loads the existing engine, or returns the reason to rebuild it.
fn reuse(
    setup: &StoreConfig,
    segments: &SegmentFiles,
    log: LogRange,
) -> Result<Result<LoadedEngine, RebuildReason>, StoreError> {
    let engines = setup.engines.as_ref();
    let number = match engines.current() {
        Ok(Some(number)) => number,
        Ok(None) => return Ok(Err(RebuildReason::Missing)),
        Err(fault) => {
            warn!(%fault, "cannot determine the current engine");
            return Ok(Err(RebuildReason::Damaged));
        }
    };
    let clean = match check_marker(setup, number)? {
        Ok(marker) => marker.clean,
        Err(reason) => return Ok(Err(reason)),
    };
    save_marker(setup, number, None)?;
    let mut loader = EngineLoader::new(segments, log, setup.limits.spare_bytes());
    let active = match engines.open(number, &mut |key, value| loader.visit(key, value)) {
        Ok(engine) => ActiveEngine { number, engine },
        Err(fault) => {
            warn!(%number, %fault, "cannot open the existing engine");
            return Ok(Err(RebuildReason::Damaged));
        }
    };
    let loaded = match loader.finish() {
        Ok(loaded) => loaded,
        Err(reason) => return Ok(Err(reason)),
    };
    if clean.is_some_and(|it| it.applied != loaded.state.applied || it.records != loaded.records) {
        return Ok(Err(RebuildReason::Damaged));
    }
    delete_leftover_blocks(&active, &loaded)?;
    Ok(Ok(LoadedEngine {
        active,
        catalog: loaded.catalog,
        state: loaded.state,
        was_closed_cleanly: clean.is_some(),
    }))
}

/// Reads an engine's marker and checks that it allows reuse.
fn check_marker(
    setup: &StoreConfig,
    number: EngineNumber,
) -> Result<Result<Marker, RebuildReason>, StoreFault> {
    let engines = setup.engines.as_ref();
    let bytes = match engines.marker(number).map_err(StoreFault::from) {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Ok(Err(RebuildReason::Missing)),
        Err(fault) if fault.is_damage() => return Ok(Err(RebuildReason::Damaged)),
        Err(fault) => return Err(fault),
    };
    let marker = match Marker::decode(&bytes) {
        Ok(marker) => marker,
        Err(MarkerError::Damaged) => return Ok(Err(RebuildReason::Damaged)),
        Err(MarkerError::OtherVersion) => return Ok(Err(RebuildReason::OtherVersion)),
    };
    if marker.cluster_id != setup.cluster_id {
        return Ok(Err(RebuildReason::Foreign));
    }
    let rebooted = marker.boot_id != engines.boot_id();
    if marker.clean.is_none() && rebooted && !Bug::EngineTrustedAfterPowerLoss.is_enabled() {
        return Ok(Err(RebuildReason::PowerLoss));
    }
    Ok(Ok(marker))
}

/// Returns whether the log can be replayed starting after `applied`.
pub(super) fn can_replay_from(applied: Option<LogId>, log: &LogRange) -> bool {
    let agrees = |applied: LogId, known: LogId| applied.index != known.index || applied == known;
    match (applied, log.purged, log.last) {
        (None, None, _) => true,
        (None, Some(_), _) | (Some(_), None, None) => false,
        (Some(applied), purged, last) => {
            // A fully purged log has no last entry.
            let newest = if last.map(|id| id.index) > purged.map(|id| id.index) {
                last
            } else {
                purged
            };
            purged.is_none_or(|purged| applied.index >= purged.index && agrees(applied, purged))
                && newest
                    .is_some_and(|newest| applied.index <= newest.index && agrees(applied, newest))
        }
    }
}

/// Deletes the blocks of an interrupted flush, which the next flush would overlap.
fn delete_leftover_blocks(
    active: &ActiveEngine,
    loaded: &EngineContents,
) -> Result<(), StoreFault> {
    if loaded.leftover.is_empty() {
        return Ok(());
    }
    let mut batch = WriteBatch::default();
    for last in &loaded.leftover {
        batch.delete(blocks::engine_key(*last));
    }
    let counts = loaded.catalog.directory.in_engine.counts().encode();
    batch.put(Bytes::from_static(COUNTS_KEY), counts);
    Ok(active.engine.write(batch)?)
}

/// Builds and activates a new engine from the newest valid snapshot.
fn rebuild(
    setup: &StoreConfig,
    segments: &Arc<SegmentFiles>,
    reason: RebuildReason,
) -> Result<LoadedEngine, StoreError> {
    let newest = snapshot::newest_valid(setup.disk.as_ref(), &setup.snapshots)?;
    for (path, error) in &newest.damaged {
        warn!(path = %path.display(), %error, "skipping an unusable snapshot file");
    }
    let (path, header) = newest.snapshot.unzip();
    let snapshot = header.map(|header| header.last.index);
    if let Some(purged) = setup.log.purged.map(|purged| purged.index)
        && snapshot < Some(purged)
    {
        return Err(StoreError::Gap { purged, snapshot });
    }
    info!(%reason, snapshot = ?snapshot.map(|index| index.0), "creating a new store");
    // A full snapshot needs the space of the old store's segments. They are kept beside a manifest
    // or a damaged snapshot, in case the rebuild fails.
    while newest.damaged.is_empty() && segments.listed().is_empty() && segments.remove_unused()? {}
    let snapshot = path.map(|path| UnpackedSnapshot::open(setup, segments, &path));
    Ok(build_engine(setup, snapshot.transpose()?, true)?)
}

/// Creates an engine for `snapshot`, or an empty one, and makes it the current engine. The next
/// start may use it only if it `is_reusable` or has been closed.
pub(super) fn build_engine(
    setup: &StoreConfig,
    snapshot: Option<UnpackedSnapshot>,
    is_reusable: bool,
) -> Result<LoadedEngine, StoreFault> {
    let compacted = snapshot
        .as_ref()
        .map_or(Revision(0), |it| it.state.machine.compacted());
    let mut builder = CatalogBuilder::new(compacted, setup.limits.spare_bytes());
    let mut batch = WriteBatch::default();
    let mut state = AppliedState::default();
    if let Some(snapshot) = snapshot {
        let checkpoint = snapshot.checkpoint;
        drop(checkpoint.state);
        batch.put(
            SEGMENTS_KEY.into(),
            encode_segments(checkpoint.segments.iter()),
        );
        for segment in checkpoint.segments {
            builder.add_segment(segment)?;
        }
        state = snapshot.state;
        let machine = &state.machine;
        let chunks = state.machine.state_chunks();
        let encoded = machine.encode_state_without_chunks();
        let revision = machine.revision();
        let encoded = encode_state(state.applied, &state.membership, encoded, revision, &chunks);
        batch.put(STATE_KEY.into(), encoded);
        StoredChunks::default().replace(&chunks, &mut batch);
    }
    let engines = setup.engines.as_ref();
    let (number, engine) = engines.create()?;
    engine.write(batch)?;
    if is_reusable {
        engine.sync()?;
        save_marker(setup, number, None)?;
    }
    engines.switch(number)?;
    Ok(LoadedEngine {
        active: ActiveEngine { number, engine },
        catalog: builder.finish(),
        state,
        was_closed_cleanly: false,
    })
}

/// Removes every engine except `number`. Failures only waste disk space, so they are just logged.
pub(super) fn remove_other_engines(engines: &dyn EngineSource, number: EngineNumber) {
    let removed = engines.list().and_then(|numbers| {
        let mut others = numbers.into_iter().filter(|other| *other != number);
        others.try_for_each(|other| engines.remove(other))
    });
    if let Err(fault) = removed {
        warn!(%fault, "cannot remove an obsolete engine");
    }
}
