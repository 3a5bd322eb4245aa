//! Verifies the segments and the engine, bypassing the store's caches.
//!
//! Invariants:
//! - A segment that is written after the scrub began is not verified, so writes cannot prolong it.
//! - Damage does not mark the store as failed. The caller decides how to repair it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::metadata::{COUNTS_KEY, SEGMENTS_KEY, STATE_KEY};
use super::{Store, StoreFault, fetch};
use crate::blocks;
use crate::disk::open_evicted;
use crate::scrub::{STEP_BYTES, Scrub, ScrubError};
use crate::segment::{Segment, SegmentFile, SegmentReader};
use crate::snapshot::SnapshotError;

struct StoreScrub {
    store: Arc<Store>,
    is_engine_verified: bool,
    /// The numbers of the remaining segments.
    pending: Vec<u32>,
    /// The segment in progress, and a reader with a handle of its own.
    current: Option<(Segment, SegmentReader)>,
}

impl Store {
    /// Returns a scrub of the flushed blocks. It reports at most one error for the engine, and one
    /// for each segment, which it marks as [damaged](Store::damaged_segments).
    pub fn scrub(self: Arc<Store>) -> impl Scrub {
        let entries = self.read().directory.segments();
        StoreScrub {
            store: self,
            is_engine_verified: false,
            pending: entries
                .iter()
                .rev()
                .map(|it| it.segment.info.number)
                .collect(),
            current: None,
        }
    }

    /// Verifies the engine's contents, which are small, while they cannot change.
    fn verify_engine(&self) -> Result<u64, ScrubError> {
        let _writer = self.lock_writer();
        let active = self.active_engine();
        let engine = active
            .map_err(|it| ScrubError::Failed(it.to_string()))?
            .engine;
        let mut evicted = BTreeSet::new();
        let mut verify = |key: &[u8], read: &dyn Fn() -> Result<(), StoreFault>| {
            let location = engine.locate(key);
            if let Some((path, _)) = location.as_ref().filter(|it| evicted.insert(it.0.clone())) {
                // Opening by name also detects a deleted file, which the engine can still read.
                open_evicted(&*self.setup.disk, path).map_err(|it| ScrubError::io(path, &it))?;
            }
            read().map_err(|fault| match (fault.is_damage(), location) {
                (false, _) => ScrubError::Failed(fault.to_string()),
                (true, Some((path, offset))) => ScrubError::damaged(&path, offset),
                (true, None) => ScrubError::Damaged {
                    location: None,
                    message: fault.to_string(),
                },
            })
        };
        let chunks = self.read().stored_chunks.keys();
        let chunks = chunks.iter().map(|key| &key[..]);
        for key in chunks.chain([STATE_KEY, COUNTS_KEY, SEGMENTS_KEY]) {
            verify(key, &|| Ok(engine.get(key).map(drop)?))?;
        }
        let infos: Vec<_> = self.read().directory.engine_blocks().collect();
        for info in &infos {
            let read = || fetch::decode(&self.load_block(*info)?).map(drop);
            verify(&blocks::engine_key(info.last), &read)?;
        }
        Ok(infos.iter().map(|info| u64::from(info.bytes)).sum())
    }
}

impl Scrub for StoreScrub {
    fn step(&mut self) -> Result<Option<u64>, ScrubError> {
        if !std::mem::replace(&mut self.is_engine_verified, true) {
            return self.store.verify_engine().map(Some);
        }
        let (segment, reader) = self.current.take().unzip();
        let Some(segment) = segment.or_else(|| self.next_segment()) else {
            return Ok(None);
        };
        match self.advance(&segment, reader) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(SnapshotError::Damaged { path, offset, .. }) => {
                segment.file.mark_damaged();
                Err(ScrubError::damaged(&path, offset))
            }
            Err(error) => Err(ScrubError::Failed(error.to_string())),
        }
    }
}

impl StoreScrub {
    /// Returns the next segment that has not been rewritten.
    fn next_segment(&mut self) -> Option<Segment> {
        let directory = &self.store.read().directory;
        std::iter::from_fn(|| self.pending.pop()).find_map(|it| directory.segment(it).cloned())
    }

    fn advance(
        &mut self,
        segment: &Segment,
        reader: Option<SegmentReader>,
    ) -> Result<u64, SnapshotError> {
        let Some(mut reader) = reader else {
            let setup = &self.store.setup;
            let open = |path: &_| open_evicted(&*setup.disk, path);
            let uncached = Segment {
                file: Arc::new(SegmentFile::open(
                    &setup.snapshots,
                    segment.info.number,
                    open,
                )?),
                ..segment.clone()
            };
            uncached.verify_metadata()?;
            self.current = Some((segment.clone(), uncached.blocks()));
            return Ok(segment.info.outline_bytes.into());
        };
        let mut bytes = 0;
        while let Some(block) = reader.next()? {
            bytes += block.len() as u64;
            if bytes >= STEP_BYTES.into() {
                self.current = Some((segment.clone(), reader));
                break;
            }
        }
        Ok(bytes)
    }
}
