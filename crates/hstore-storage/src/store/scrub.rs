//! Verifies the blocks and the metadata in the engine, bypassing the store's caches.
//!
//! Invariants:
//! - A failed step is repeated under the writer lock before it is reported, which rules out a race
//!   with a flush, a compaction or a snapshot installation.
//! - Damage does not mark the store as failed. The caller decides how to repair it.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use hstore_core::record::Position;

use super::metadata::{COUNTS_KEY, STATE_KEY};
use super::{MIN_POSITION, Store, StoreFault, fetch};
use crate::blocks;
use crate::disk::OpenMode;
use crate::engine::EngineFault;
use crate::scrub::{STEP_BYTES, Scrub, ScrubError, is_damage};

/// Files are evicted in aligned ranges of this size, because the kernel skips a huge page that is
/// only partly in the range.
const EVICT_BYTES: u64 = 2 << 20;

struct StoreScrub {
    store: Arc<Store>,
    /// The last position verified, or `None` at the end.
    cursor: Option<Position>,
    /// The end of the newest block when the scrub began, so that writes cannot prolong it.
    until: Position,
    /// The file and the range that was evicted last.
    evicted: Option<(PathBuf, Range<u64>)>,
}

impl Store {
    /// Returns a scrub of the flushed blocks. It ends at the first error, because the remedy for
    /// any damage is to rebuild the store.
    pub fn scrub(self: Arc<Store>) -> impl Scrub {
        let newest = self.read().directory.last();
        StoreScrub {
            store: self,
            cursor: Some(MIN_POSITION),
            until: newest.map_or(MIN_POSITION, |info| info.last),
            evicted: None,
        }
    }
}

impl Scrub for StoreScrub {
    fn step(&mut self) -> Result<Option<u64>, ScrubError> {
        let Some(cursor) = self.cursor.take() else {
            return Ok(None);
        };
        let verified = self.verify_from(cursor).or_else(|_suspected| {
            let store = self.store.clone();
            let _writer = store.lock_writer();
            self.evicted = None;
            self.verify_from(cursor)
        });
        verified.map(Some)
    }
}

impl StoreScrub {
    /// Verifies the blocks of one step, and sets `cursor` if more remain.
    fn verify_from(&mut self, mut cursor: Position) -> Result<u64, ScrubError> {
        let store = self.store.clone();
        if cursor == MIN_POSITION {
            for key in [STATE_KEY, COUNTS_KEY] {
                self.verify(key, || Ok(store.active_engine()?.engine.get(key)?))?;
            }
        }
        let mut bytes = 0;
        while cursor < self.until {
            if bytes >= STEP_BYTES.into() {
                self.cursor = Some(cursor);
                break;
            }
            let Some(info) = store.read().directory.next_after(cursor) else {
                break;
            };
            self.verify(&blocks::engine_key(info.last), || {
                let raw = store.read_block(|_| Some(info))?;
                fetch::decode(&raw.expect("a block was selected"))
            })?;
            bytes += u64::from(info.bytes);
            cursor = info.last;
        }
        Ok(bytes)
    }

    /// Evicts the value of `key` from the page cache, then reads it with `read`.
    fn verify<T>(
        &mut self,
        key: &[u8],
        read: impl FnOnce() -> Result<T, StoreFault>,
    ) -> Result<T, ScrubError> {
        let engine = self.store.active_engine().ok().map(|active| active.engine);
        let location = engine.as_ref().and_then(|engine| engine.locate(key));
        let extent = engine.and_then(|engine| engine.extent(key));
        if let Some((path, offset)) = &location {
            let end = offset + extent.map_or(1, |extent| u64::from(extent.len));
            let pages = offset - offset % EVICT_BYTES..end.next_multiple_of(EVICT_BYTES);
            let range = (path.clone(), pages);
            if self.evicted.as_ref() != Some(&range) {
                // Opening by name also detects a deleted file, which the engine can still read.
                let file = self.store.setup.disk.open(path, OpenMode::Read);
                let file = file.map_err(|error| ScrubError::io(path, &error))?;
                file.evict(range.1.start, range.1.end - range.1.start);
                self.evicted = Some(range);
            }
        }
        read().map_err(|fault| match (is_lost(&fault), location) {
            (false, _) => ScrubError::Failed(fault.to_string()),
            (true, Some((path, offset))) => ScrubError::damaged(&path, offset),
            (true, None) => ScrubError::Damaged {
                location: None,
                message: fault.to_string(),
            },
        })
    }
}

fn is_lost(fault: &StoreFault) -> bool {
    match fault {
        StoreFault::Engine(EngineFault::Io { source, .. }) => is_damage(source),
        StoreFault::Damaged { .. } | StoreFault::Engine(EngineFault::Damaged { .. }) => true,
        _ => false,
    }
}
