//! Reads the stamps of revisions, and finds the revision of a time (ADR 0038).
//!
//! Stamps are stored with their records, so they need no index and are compacted with them.

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::record::Position;
use hstore_core::stamp::{Stamp, StampClock};

use super::{Store, StoreFault, fetch};
use crate::blocks::Block;
use crate::engine::IoMode;

/// The reason that a time has no revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeRefusal {
    /// The cluster does not stamp its revisions yet.
    NoTimes,
    /// The time precedes the history, which starts at this one.
    TooOld(u64),
    /// The next revision has this time, which is in the future and so cannot be its real one.
    ClockAhead(u64),
}

/// Reads stamps, and keeps the last block for the next one.
pub(super) struct StampReader<'s> {
    store: &'s Store,
    block: Option<Block>,
}

impl<'s> StampReader<'s> {
    pub(super) fn new(store: &'s Store) -> StampReader<'s> {
        StampReader { store, block: None }
    }

    /// Returns the stamp of the first record at or after `position`. Imports and restores can skip
    /// revisions.
    pub(super) fn read(&mut self, position: Position) -> Result<Stamp, StoreFault> {
        self.block
            .take_if(|it| !(it.first()..=it.last()).contains(&position));
        loop {
            if let Some(block) = &self.block {
                let next = block
                    .entries()
                    .iter()
                    .find(|it| it.meta.position() >= position);
                return Ok(next
                    .map(|it| block.stamps.get(it.meta.mod_revision).clone())
                    .unwrap_or_default());
            }
            let shared = self.store.read();
            if shared.directory.last().is_none_or(|it| it.last < position) {
                return Ok(shared
                    .write_buffer
                    .stamp_from(position)
                    .cloned()
                    .unwrap_or_default());
            }
            drop(shared);
            let raw = self.store.read_block(|shared| {
                shared
                    .directory
                    .locate(position)
                    .or_else(|| shared.directory.next_after(position))
            })?;
            self.block = raw.as_ref().map(fetch::decode).transpose()?;
        }
    }
}

#[doc(hidden)]
impl Store {
    pub fn stamp_clock(&self) -> Option<StampClock> {
        self.read().stamp_clock
    }

    /// Returns the stamp of each change, which is empty unless the history has that change.
    pub fn stamps(&self, changes: &[(Bytes, Revision)]) -> Result<Vec<Stamp>, StoreFault> {
        let (_index, mut reader) = (self.hold_index()?, StampReader::new(self));
        let read = |(key, revision): &(Bytes, Revision)| {
            let stamp = self
                .position_of(key, *revision)
                .map(|it| reader.read(it))
                .transpose()?;
            // After a concurrent compaction, this would be the stamp of a later record.
            Ok(stamp
                .filter(|_| self.position_of(key, *revision).is_some())
                .unwrap_or_default())
        };
        changes.iter().map(read).collect()
    }

    /// Like [`Store::stamps`] for one change, but returns `None` instead of waiting for the disk.
    pub fn try_stamp(&self, key: &[u8], revision: Revision) -> Option<Stamp> {
        let _index = self.try_hold_index()?;
        let (position, shared) = (self.position_of(key, revision)?, self.read());
        if position > shared.write_buffer.floor() {
            return shared.write_buffer.stamp_from(position).cloned();
        }
        let info = shared.directory.locate(position)?;
        drop(shared);
        let cached = self
            .cache
            .block(info.location.cache_key())
            .map(|it| it.body.clone());
        let body = cached.or_else(|| self.read_block_extent(&info, IoMode::NonBlocking))?;
        let (entries, stamps) = body.decode().ok()?;
        entries
            .iter()
            .any(|it| it.meta.position() == position)
            .then(|| stamps.get(revision).clone())
    }

    fn position_of(&self, key: &[u8], revision: Revision) -> Option<Position> {
        let (shared, before) = (self.read(), Revision(revision.0.saturating_add(1)));
        let meta = shared
            .index
            .history(key, shared.compacted, shared.revision, before, 1)
            .pop()?;
        (meta.mod_revision == revision).then(|| meta.position())
    }

    /// Returns the revision that was current at a time. No real time is later than `latest_ms`.
    pub fn revision_at(
        &self,
        time_ms: u64,
        latest_ms: u64,
    ) -> Result<Result<Revision, TimeRefusal>, StoreFault> {
        let (_index, mut reader) = (self.hold_index()?, StampReader::new(self));
        let Some(clock) = self.stamp_clock().filter(|it| it.since_ms > 0) else {
            return Ok(Err(TimeRefusal::NoTimes));
        };
        let mut time_of = |revision| {
            reader
                .read(Position {
                    revision: Revision(revision),
                    sub: 0,
                })
                .map(|it| it.time_ms)
        };
        loop {
            let bounds = self.bounds();
            let mut low = bounds.compacted.0.max(clock.since_revision);
            let oldest = match (low > clock.since_revision)
                .then(|| time_of(low))
                .transpose()?
            {
                None => clock.since_ms,
                // A restore has skipped to this revision, and nothing has been written since.
                Some(0) => clock.now_ms,
                Some(time_ms) => time_ms,
            };
            // The result is in `low..=high`, and `next_ms` is the time of the revision after them.
            let (mut high, mut next_ms) = (bounds.revision.0, oldest);
            while low < high && oldest <= time_ms {
                let middle = high - (high - low) / 2;
                match time_of(middle)? {
                    found if found <= time_ms => low = middle,
                    found => (high, next_ms) = (middle - 1, found),
                }
            }
            if self.compacted().0 > low {
                continue;
            }
            return Ok(if next_ms > latest_ms {
                Err(TimeRefusal::ClockAhead(next_ms))
            } else if time_ms < oldest {
                Err(TimeRefusal::TooOld(oldest))
            } else {
                Ok(Revision(low))
            });
        }
    }
}
