//! Rebuilds the log state from a sequence of records. This module defines the effect of each record
//! kind.
//!
//! Invariants:
//! 1. The state after any prefix of the records is one that the log once had.
//! 2. An entry that does not follow its predecessor is corruption and is never skipped.

use bytes::Bytes;
use hstore_core::id::LogId;

use super::{
    Recovered,
    index::{EntryIndex, Location},
    record::{RecordKind, record_bytes, u64_at},
    scan::Record,
    segment_head::SegmentHead,
};

#[derive(Debug, Default)]
pub(super) struct Replay {
    vote: Option<Bytes>,
    purged: Option<LogId>,
    last: Option<LogId>,
    index: EntryIndex,
    /// The first head record initializes the state. Later ones must match it.
    seen_head: bool,
}

impl Replay {
    /// Applies the next record. Returns `None` if it is inconsistent with the current state.
    pub(super) fn apply(&mut self, record: &Record<'_>) -> Option<()> {
        let header = &record.header;
        match header.kind {
            RecordKind::Head => self.apply_head(SegmentHead::decode(record.payload)?),
            RecordKind::Entry => {
                let id = header.id?;
                if let Some(last) = self.last {
                    (last.index.0.checked_add(1)? == id.index.0).then_some(())?;
                }
                let bytes = record_bytes(record.payload.len() as u32);
                let segment = header.segment.sequence();
                let offset = header.offset;
                let location = Location {
                    segment,
                    offset,
                    bytes,
                };
                self.index.push(id.index.0, location)?;
                self.last = Some(id);
                Some(())
            }
            RecordKind::Vote => {
                self.vote = Some(Bytes::copy_from_slice(record.payload));
                Some(())
            }
            RecordKind::Truncate => {
                // A truncation never makes the log longer.
                let last = header.id.or(self.purged);
                (last.map(|last| last.index) <= self.last.map(|last| last.index)).then_some(())?;
                self.last = last;
                self.index
                    .truncate_from(self.last.map_or(0, |last| last.index.0.saturating_add(1)));
                Some(())
            }
            RecordKind::Purge => {
                let purged = header.id?;
                self.purged = Some(purged);
                self.index.purge(purged.index.0);
                if self.last.is_none_or(|last| last.index <= purged.index) {
                    self.last = Some(purged);
                }
                Some(())
            }
            RecordKind::Close => Some(()),
        }
    }

    /// Returns the final state, or `None` if entries are missing after the purge point.
    pub(super) fn finish(self) -> Option<(Recovered, EntryIndex)> {
        let is_contiguous = match (self.purged, self.last) {
            (_, None) => self.index.len() == 0,
            (Some(purged), Some(last)) if purged == last => self.index.len() == 0,
            (purged, Some(last)) => {
                let first = self.index.first();
                self.index.len() as u64 == last.index.0.checked_add(1)?.checked_sub(first)?
                    && purged.is_none_or(|purged| purged.index.0.checked_add(1) == Some(first))
            }
        };
        let recovered = Recovered {
            vote: self.vote,
            purged: self.purged,
            last: self.last,
        };
        is_contiguous.then_some((recovered, self.index))
    }

    fn apply_head(&mut self, head: SegmentHead) -> Option<()> {
        if self.seen_head {
            let same =
                head.purged == self.purged && head.last == self.last && head.vote == self.vote;
            return same.then_some(());
        }
        self.seen_head = true;
        self.purged = head.purged;
        self.last = head.last;
        self.vote = head.vote;
        Some(())
    }
}

/// Returns the oldest segment still needed, if `record` is a purge record.
pub(super) fn first_segment_of_purge(record: &Record<'_>) -> Option<u64> {
    (record.header.kind == RecordKind::Purge)
        .then(|| u64_at(record.payload, 0))
        .flatten()
}
