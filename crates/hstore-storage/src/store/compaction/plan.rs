//! Chooses the segments to rewrite next. Does no I/O.

use std::sync::atomic::Ordering;

use hstore_core::id::Revision;
use hstore_core::injected_bugs::Bug;
use hstore_core::record::Position;

use crate::store::MIN_POSITION;
use crate::store::block_directory::{BlockDirectory, SegmentEntry, Usage};

/// Segments are rewritten while more than this share of the store is garbage. Reclaiming a byte
/// then costs at most 2.3 bytes of writes.
const GARBAGE_PERCENT_MAX: u64 = 30;

/// While the store grows during a backup, any segment with this much garbage is rewritten.
const BACKUP_GARBAGE_PERCENT: u64 = 20;

/// A segment with this much garbage is always rewritten.
const NEARLY_DEAD_PERCENT: u64 = 90;

/// A rewrite includes the neighbors that are small or have this much garbage.
const NEIGHBOR_PERCENT: u64 = 50;

/// This many consecutive segments are merged if each is below that fraction of the full size.
const SMALL_SEGMENTS: usize = 4;

/// Bounds the time for which a rewrite locks the directory.
const INPUTS_MAX: usize = 6;

/// A pass may rewrite this much for each tombstone that it drops.
const PASS_BYTES_PER_TOMBSTONE: u64 = 4096;

/// A horizon below which there is no tombstone.
pub(super) const KEEP_TOMBSTONES: Revision = MIN_POSITION.revision;

pub(super) enum Plan {
    /// The pass, or else all work, is complete.
    Done,
    /// The garbage is in the engine or in the active segment.
    Seal,
    Rewrite {
        /// Consecutive segments.
        inputs: Vec<SegmentEntry>,
        /// The dead tombstones below this revision may be dropped.
        horizon: Revision,
    },
}

/// Removes all records that are dead at a compaction revision, oldest first.
pub(super) struct Pass {
    /// That revision.
    pub(super) until: Revision,
    /// No record up to `cursor` precedes a tombstone of its key that is below this revision.
    horizon: Revision,
    cursor: Position,
    /// The cursor after the last planned rewrite.
    planned: Position,
}

impl Pass {
    pub(super) fn new(swept: Revision) -> Pass {
        Pass {
            until: swept,
            horizon: swept,
            cursor: MIN_POSITION,
            planned: MIN_POSITION,
        }
    }

    /// Records that the last planned rewrite is complete.
    pub(super) fn advance(&mut self) {
        self.cursor = self.planned;
    }
}

/// Returns whether dead tombstones waste enough startup time or disk space to justify a pass.
pub(super) fn needs_pass(directory: &BlockDirectory) -> bool {
    let total = &directory.total;
    let are_many = 2 * total.dead_tombstones > total.records - total.dead_records
        && total.dead_tombstones * PASS_BYTES_PER_TOMBSTONE > total.bytes;
    (are_many || 8 * total.dead_tombstone_bytes > total.bytes)
        && !directory.segments().iter().any(is_streamed)
}

pub(super) fn is_streamed(entry: &SegmentEntry) -> bool {
    entry.segment.file.streams.load(Ordering::Relaxed) > 0
}

/// Returns whether a rewrite is possible and would free the file.
fn is_available(entry: &SegmentEntry) -> bool {
    !is_streamed(entry) && !entry.segment.file.is_damaged()
}

fn garbage_percent(usage: &Usage) -> u64 {
    100 * usage.garbage_bytes / usage.bytes.max(1)
}

pub(super) struct Planner {
    segments: Vec<SegmentEntry>,
    in_engine: Usage,
    segment_bytes: u64,
    grows_during_backup: bool,
}

impl Planner {
    pub(super) fn new(
        directory: &BlockDirectory,
        segment_bytes: u64,
        grows_during_backup: bool,
    ) -> Planner {
        Planner {
            segments: directory.segments(),
            in_engine: directory.in_engine,
            segment_bytes,
            grows_during_backup,
        }
    }

    pub(super) fn next(&self, swept: Revision, pass: Option<&mut Pass>, is_behind: bool) -> Plan {
        let Some(pass) = pass else {
            let index = self.most_garbage(true).or_else(|| self.irregular());
            return index.map_or(Plan::Done, |it| self.rewrite(it, swept, KEEP_TOMBSTONES));
        };
        pass.planned = pass.cursor;
        if let Some(index) = self.most_garbage(is_behind) {
            return self.rewrite(index, swept, KEEP_TOMBSTONES);
        }
        for (index, entry) in self.segments.iter().enumerate() {
            if entry.first.revision >= pass.until {
                return Plan::Done;
            }
            if entry.last <= pass.cursor || entry.usage.dead_records == 0 {
                continue;
            }
            if entry.segment.file.is_damaged() {
                pass.horizon = KEEP_TOMBSTONES;
                continue;
            }
            pass.planned = entry.last;
            return self.rewrite(index, swept, pass.horizon);
        }
        if self.in_engine.dead_records > 0 {
            Plan::Seal
        } else {
            Plan::Done
        }
    }

    /// Returns the segment that is most worth rewriting. The index after the last is the engine.
    fn most_garbage(&self, may_copy: bool) -> Option<usize> {
        let available = self
            .segments
            .iter()
            .enumerate()
            .filter(|(_, it)| is_available(it));
        let usages = available.map(|(index, entry)| (index, &entry.usage));
        let usages = usages.chain([(self.segments.len(), &self.in_engine)]);
        let mut total = Usage::default();
        // The other segments make up for the garbage that a stream holds.
        for usage in self
            .segments
            .iter()
            .map(|it| &it.usage)
            .chain([&self.in_engine])
        {
            total.bytes += usage.bytes;
            total.garbage_bytes += usage.garbage_bytes;
        }
        let (index, usage) = usages.rev().max_by_key(|(_, it)| garbage_percent(it))?;
        let is_needed =
            may_copy && garbage_percent(&total).min(garbage_percent(usage)) >= GARBAGE_PERCENT_MAX;
        let threshold = if self.grows_during_backup {
            BACKUP_GARBAGE_PERCENT
        } else {
            NEARLY_DEAD_PERCENT
        };
        (is_needed || garbage_percent(usage) >= threshold).then_some(index)
    }

    /// Returns a segment that a crash left without an outline, or the first of several small ones.
    fn irregular(&self) -> Option<usize> {
        let is_ready = |entry: &SegmentEntry| is_available(entry) && !entry.segment.is_active;
        let lacks_outline = |it: &SegmentEntry| is_ready(it) && it.segment.info.outline_bytes == 0;
        self.segments.iter().position(lacks_outline).or_else(|| {
            let mut runs = self.segments.windows(SMALL_SEGMENTS);
            runs.position(|run| run.iter().all(|it| is_ready(it) && self.is_small(it)))
        })
    }

    /// A segment that was sealed for the size of its outline is not small, as merging would only
    /// produce it again.
    fn is_small(&self, SegmentEntry { segment, .. }: &SegmentEntry) -> bool {
        let limit = self.segment_bytes / SMALL_SEGMENTS as u64;
        u64::from(segment.info.blocks_end) < limit && segment.info.outline_bytes < 1 << 20
    }

    fn rewrite(&self, index: usize, swept: Revision, horizon: Revision) -> Plan {
        let Some(first) = self.segments.get(index).filter(|it| !it.segment.is_active) else {
            return Plan::Seal;
        };
        let mut count = 1;
        let mut live_bytes = first.usage.live_bytes;
        let mut joins = |entry: &&SegmentEntry| {
            // A dead segment is dropped without any I/O, even from a full disk.
            let fits = first.usage.live_bytes > 0 || first.usage.garbage_bytes == 0;
            let joins = fits
                && count < INPUTS_MAX
                && live_bytes + entry.usage.live_bytes <= self.segment_bytes
                && is_available(entry)
                && !entry.segment.is_active
                && (self.is_small(entry) || garbage_percent(&entry.usage) >= NEIGHBOR_PERCENT);
            if joins {
                count += 1;
                live_bytes += entry.usage.live_bytes;
            }
            joins
        };
        let end = index
            + self.segments[index + 1..]
                .iter()
                .take_while(&mut joins)
                .count();
        let start = index
            - self.segments[..index]
                .iter()
                .rev()
                .take_while(joins)
                .count();
        let is_oldest = self.segments[..start]
            .iter()
            .all(|it| it.usage.dead_records == 0)
            || Bug::TombstoneDroppedEarly.is_enabled();
        Plan::Rewrite {
            inputs: self.segments[start..=end].to_vec(),
            horizon: if is_oldest { swept } else { horizon },
        }
    }
}
