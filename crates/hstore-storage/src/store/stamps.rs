//! Reads the stamps of revisions, and finds the revision of a time (ADR 0038).
//!
//! Stamps are stored with their records, so they need no index and are compacted with them.

use std::ops::RangeInclusive;

use bytes::Bytes;
use hstore_core::clock_history::{Candidates, ClockHistory, Doubt, LogEnd, TimeQuery};
use hstore_core::id::{LeaseTime, Revision};
use hstore_core::record::Position;
use hstore_core::revision_gaps::restore_time_ms;
use hstore_core::stamp::{Stamp, StampClock, WallTime};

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
    /// The time lies between the write of this revision and a restore, which may have lost others.
    Lost(Revision),
    /// Any revision from the first to the second may have been current.
    Ambiguous([Revision; 2]),
    /// Like `Ambiguous`, while the stamps are held at a time in the future.
    ClockAhead([Revision; 2]),
    /// The clock selects this revision, but the running time confirms the age of none.
    AgeUnconfirmed(Revision),
}

/// The revision of a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selection {
    /// The revision that was current.
    pub revision: Revision,
    /// The time at which it was made.
    pub time_ms: u64,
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

impl Store {
    /// Returns the clock that stamps revisions, once it has started.
    pub fn stamp_clock(&self) -> Option<StampClock> {
        self.read().stamp_clock
    }

    /// Returns the stamp of each change, which is empty unless the history has that change.
    pub fn stamps(&self, changes: &[(Bytes, Revision)]) -> Result<Vec<Stamp>, StoreFault> {
        let _index = self.hold_index()?;
        let mut reader = StampReader::new(self);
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
        let position = self.position_of(key, revision)?;
        let shared = self.read();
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
        let shared = self.read();
        let before = Revision(revision.0.saturating_add(1));
        let meta = shared
            .index
            .history(key, shared.compacted, shared.revision, before, 1)
            .pop()?;
        (meta.mod_revision == revision).then(|| meta.position())
    }

    /// Returns whether the log has a history of the cluster's time, and whether it is uncertain.
    pub fn is_time_uncertain(&self) -> Option<bool> {
        let history = &self.read().clock_history;
        (!history.is_empty()).then(|| history.is_uncertain())
    }

    /// See [`ClockHistory::deviation_ms`].
    pub fn time_deviation_ms(&self, time_ms: u64, lease: LeaseTime) -> u64 {
        self.read().clock_history.deviation_ms(time_ms, lease)
    }

    /// Returns the history of the cluster's time, as if an entry with these times had been applied.
    pub fn clock_history_until(&self, now: WallTime, lease: LeaseTime) -> ClockHistory {
        let shared = self.read();
        let end = LogEnd {
            position: shared.revision.0,
            compacted: shared.compacted.0,
            time_ms: shared.stamp_clock.map_or(0, |it| it.now_ms),
        };
        let mut history = shared.clock_history.clone();
        history.record(now, lease.max(shared.lease_clock), end);
        history
    }

    /// Returns the revision that was current at a time.
    pub fn revision_at(
        &self,
        query: TimeQuery,
        history: &ClockHistory,
    ) -> Result<Result<Selection, TimeRefusal>, StoreFault> {
        let found = self.search_times(|revisions, time_of| {
            let oldest = *revisions.start();
            let Candidates { first, last } = history.select(query, revisions, &mut *time_of)?;
            Ok(if last < oldest {
                Err(TimeRefusal::TooOld(time_of(oldest)?))
            } else if first < last {
                Err(TimeRefusal::Ambiguous(
                    [first.max(oldest), last].map(Revision),
                ))
            } else {
                let revision = Revision(last);
                let time_ms = time_of(last)?;
                let written = self.revision_gaps().last_write(revision);
                let lost_ms = time_ms + 1..restore_time_ms(revision).unwrap_or(0);
                if written != revision && lost_ms.contains(&query.time_ms) {
                    Err(TimeRefusal::Lost(written))
                } else {
                    Ok(Selection { revision, time_ms })
                }
            })
        })?;
        Ok(found.unwrap_or(Err(TimeRefusal::NoTimes)))
    }

    /// Returns the revisions in the history that were made with a stamp.
    pub fn stamped_revisions(&self) -> RangeInclusive<i64> {
        let shared = self.read();
        let clock = shared.stamp_clock.filter(|it| it.since_ms > 0);
        let unstamped = clock.map_or(shared.revision.0, |it| it.since_revision);
        shared.compacted.0.max(unstamped.saturating_add(1))..=shared.revision.0
    }

    /// Returns the revisions in the history whose times are in doubt.
    pub fn doubtful_revisions(&self, history: &ClockHistory) -> Result<Vec<Doubt>, StoreFault> {
        let found =
            self.search_times(|_, time_of| history.doubts(self.stamped_revisions(), time_of))?;
        Ok(found.unwrap_or_default())
    }

    /// Returns the time of a revision in the history, or 0.
    pub fn time_of(&self, revision: Revision) -> Result<u64, StoreFault> {
        let found = self.search_times(|revisions, time_of| {
            let is_known = revisions.contains(&revision.0);
            is_known.then(|| time_of(revision.0)).transpose()
        })?;
        Ok(found.flatten().unwrap_or(0))
    }

    /// Runs `search` on the revisions that have times, if there are any.
    fn search_times<T>(
        &self,
        mut search: impl FnMut(RangeInclusive<i64>, &mut TimeReader<'_>) -> Result<T, StoreFault>,
    ) -> Result<Option<T>, StoreFault> {
        let _index = self.hold_index()?;
        let mut reader = StampReader::new(self);
        let Some(clock) = self.stamp_clock().filter(|it| it.since_ms > 0) else {
            return Ok(None);
        };
        loop {
            let bounds = self.bounds();
            let mut lowest = i64::MAX;
            let oldest = bounds.compacted.0.max(clock.since_revision);
            let gaps = self.revision_gaps();
            let mut time_of = |revision: i64| {
                // The revisions to which a restore skips continue the state before them.
                let written = gaps.last_write(Revision(revision)).0;
                let revision = if written < oldest { revision } else { written };
                if revision == clock.since_revision {
                    return Ok(clock.since_ms);
                }
                lowest = lowest.min(revision);
                let revision = Revision(revision);
                let sub = 0;
                Ok(match reader.read(Position { revision, sub })?.time_ms {
                    // A restore has skipped to this revision, and nothing has been written since.
                    0 => clock.now_ms,
                    time_ms => time_ms,
                })
            };
            let found = search(oldest..=bounds.revision.0, &mut time_of)?;
            // After a concurrent compaction, some of the times were those of later records.
            if self.compacted().0 <= lowest {
                return Ok(Some(found));
            }
        }
    }
}

/// Reads the time of a revision.
type TimeReader<'a> = dyn FnMut(i64) -> Result<u64, StoreFault> + 'a;
