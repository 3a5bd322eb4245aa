//! A long key history, split into segments so that appending and compacting do not move the other
//! records.
//!
//! Invariants:
//! - Every segment but the last is full, counting skipped records.
//! - `skipped` is less than the length of the first segment, and the last segment has a record that
//!   is not skipped.

use std::collections::VecDeque;

use hstore_core::record::Meta;

use super::history::History;

/// Records per segment. Small in tests, so that most histories become segmented.
pub(crate) const SEGMENT_RECORDS: usize = if cfg!(test) { 4 } else { 8 * 1024 };

#[derive(Clone, Debug)]
pub(crate) struct SegmentedHistory {
    segments: VecDeque<History>,
    /// Number of logically removed records at the start of the first segment.
    skipped: usize,
}

impl SegmentedHistory {
    /// Creates a history from a full segment and one newer record.
    pub(crate) fn new(full: History, meta: &Meta) -> SegmentedHistory {
        SegmentedHistory {
            segments: VecDeque::from([full, History::new(meta)]),
            skipped: 0,
        }
    }

    /// Appends a record, which must be newer than all others.
    pub(crate) fn push(&mut self, meta: &Meta) {
        match self.segments.back_mut() {
            Some(last) if last.len() < SEGMENT_RECORDS => last.push(meta),
            _ => self.segments.push_back(History::new(meta)),
        }
    }

    pub(crate) fn len(&self) -> usize {
        let last = self.segments.back().map_or(0, History::len);
        self.segments.len().saturating_sub(1) * SEGMENT_RECORDS + last - self.skipped
    }

    /// Assumes that all full segments are as large as the newest of them.
    pub(super) fn heap_bytes(&self) -> usize {
        let full = self.segments.len() - 1;
        full * self.segments[full - 1].heap_bytes() + self.segments[full].heap_bytes()
    }

    /// Returns the record at `index`, which must be in bounds. The oldest has index 0.
    pub(crate) fn at(&self, index: usize) -> Meta {
        let index = self.skipped + index;
        self.segments[index / SEGMENT_RECORDS].at(index % SEGMENT_RECORDS)
    }

    /// Removes the `count` oldest records; at least one must remain. If only one segment is left,
    /// returns it to replace `self`.
    pub(crate) fn drop_oldest(&mut self, count: usize) -> Option<History> {
        self.skipped += count;
        self.segments.drain(..self.skipped / SEGMENT_RECORDS);
        self.skipped %= SEGMENT_RECORDS;
        if self.segments.len() > 1 {
            return None;
        }
        let mut remaining = self.segments.pop_front()?;
        remaining.drop_oldest(self.skipped);
        Some(remaining)
    }
}
