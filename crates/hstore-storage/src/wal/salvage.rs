//! Reads what is intact in a damaged WAL, and rewrites it without the damage.
//!
//! Damaged bytes may have held any record, including a vote or a truncation.
//!
//! Invariants:
//! 1. The vote and the end of the log count as known only if an intact record states them after the
//!    last damage, or that damage is confined to one entry.
//! 2. A rewrite keeps only entries that follow the last damage, and takes effect with one rename.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::{LogId, LogIndex};

use super::active_segment::{ActiveSegment, SegmentParams};
use super::file_names::segment_name;
use super::index::{EntryIndex, Location};
use super::record::{HEADER_BYTES, RecordKind, record_bytes};
use super::recovery::WalDirectory;
use super::scan::{Record, Scan, Segment};
use super::segment_head::SegmentHead;
use super::shared::{Log, Shared};
use super::tag::SegmentTag;
use super::{LogState, Recovered, WalError, WalOptions, WalReader};
use crate::disk::{Disk, File, OpenMode};

/// Each damaged place costs a scan of its segment. After this many, the rest is skipped.
const GAPS_PER_SEGMENT_MAX: usize = 64;

/// The subdirectory in which a rewrite builds its segment.
const STAGING_DIR: &str = "rewrite";

const READ_BYTES: usize = 1 << 20;

/// The intact contents of a WAL.
#[derive(Default)]
pub struct Salvage {
    dir: PathBuf,
    files: BTreeMap<u64, Arc<dyn File>>,
    /// The highest sequence number that has been used.
    sequence: u64,
    salt: Option<u32>,
    /// The runs of consecutive entries before `run`. No two overlap.
    earlier: Vec<EntryIndex>,
    /// The entries since the last damage.
    run: EntryIndex,
    state: Recovered,
    knows_vote: bool,
    knows_last: bool,
}

impl Salvage {
    /// Reads the WAL in `dir` without modifying it. No writer may have it open.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Salvage, WalError> {
        let listing = WalDirectory::list(disk, dir, OpenMode::Read)?;
        let used = listing.segments.last().copied().max(listing.marked);
        let mut salvage = Salvage {
            dir: dir.to_owned(),
            sequence: used.unwrap_or(0),
            ..Salvage::default()
        };
        let newest = match listing.newest() {
            Ok(Some(newest)) => newest.sequence,
            Err(error) if !error.is_damage() => return Err(error),
            _ => salvage.sequence,
        };
        for &sequence in listing.segments.range(..=newest) {
            let segment = listing.open(sequence)?;
            let is_complete = match salvage.read_segment(&segment)? {
                Some(scan) if sequence == newest => has_intact_end(&segment, &scan)?,
                Some(scan) => match listing.check_chain(&segment, &scan) {
                    Err(error) if !error.is_damage() => return Err(error),
                    chained => chained.is_ok(),
                },
                None => false,
            };
            if !is_complete {
                salvage.skip_damage(None);
            }
            salvage.files.insert(sequence, segment.file);
        }
        Ok(salvage)
    }

    /// Returns the state of the log, or `None` if the vote or the end of the log may be lost.
    pub fn state(&self) -> Option<&Recovered> {
        (self.knows_vote && self.knows_last).then_some(&self.state)
    }

    /// Returns the last state that intact records show, and whether the log is known to end there.
    pub fn last_state(&self) -> (&Recovered, bool) {
        (&self.state, self.knows_last)
    }

    /// Returns the index from which the log is intact up to its end.
    pub fn intact_from(&self) -> LogIndex {
        let run = indexes(&self.run);
        let end = next_index(self.state.last);
        if run.end == end { run.start } else { end }
    }

    /// Returns each run of consecutive intact entries, oldest first, with a reader for it. A damaged
    /// record may have truncated the run before it.
    pub fn runs(&self) -> impl Iterator<Item = (Range<LogIndex>, WalReader)> {
        let runs = self.earlier.iter().chain([&self.run]);
        runs.filter(|run| run.len() > 0)
            .map(|run| (indexes(run), self.reader(run)))
    }

    /// Replaces the WAL with one that is purged up to `snapshot`, which must be durable. Each payload
    /// passes through `edit`. Returns false, and changes nothing, if that could lose the vote or an
    /// entry.
    pub fn rewrite(
        &self,
        disk: &dyn Disk,
        options: WalOptions,
        snapshot: Option<LogId>,
        edit: fn(Bytes) -> Bytes,
    ) -> Result<bool, WalError> {
        let mut kept = next_index(snapshot)..next_index(self.state.last);
        // The member may have acknowledged any synced entry. Each must therefore be in the snapshot
        // or readable here, and the vote and the last ID must be known, or it could elect a leader
        // that lacks a committed entry.
        if self.state().is_none() || self.intact_from() > kept.start {
            return Ok(false);
        }
        let reader = self.reader(&self.run);
        if let Some(snapshot) = snapshot.filter(|it| self.run.get(it.index.0).is_some())
            && reader.read(snapshot.index..kept.start, 0)?[0].id != snapshot
        {
            // The entries conflict with the snapshot, so they were never committed.
            kept.end = kept.start;
        }
        let mut locations = (kept.start.0..kept.end.0).filter_map(|index| self.run.get(index));
        let bytes = locations.try_fold(HEADER_BYTES, |sum, it| sum.checked_add(it.bytes));
        let Some(extra_bytes) = bytes.filter(|bytes| *bytes < u32::MAX / 2) else {
            return Ok(false);
        };
        let sequence = self.sequence + 1;
        let staging = self.dir.join(STAGING_DIR);
        let failed = |error| WalError::io("rewrite", &self.dir, error);
        if disk.exists(&staging).map_err(failed)? {
            disk.remove_dir_all(&staging).map_err(failed)?;
        }
        disk.create_dir_all(&staging).map_err(failed)?;
        let params = SegmentParams {
            tag: SegmentTag::new(sequence, self.salt.unwrap_or(options.salt)),
            head: SegmentHead {
                first_segment: sequence,
                purged: snapshot,
                last: snapshot,
                vote: self.state.vote.clone(),
                ..SegmentHead::default()
            },
            previous: 0,
            extra_bytes,
            segment_bytes: options.segment_bytes,
            dir: &staging,
        };
        let mut segment = ActiveSegment::create(disk, &params, &mut Vec::new())?;
        while !kept.is_empty() {
            for entry in reader.read(kept.clone(), READ_BYTES)? {
                segment.push(RecordKind::Entry, Some(entry.id), &edit(entry.payload))?;
                kept.start = next_index(Some(entry.id));
            }
        }
        segment.sync()?;
        segment.push(RecordKind::Close, None, &[])?;
        segment.sync()?;
        // Recovery removes the old segments, because the new head does not need them.
        disk.rename(&segment.path, &self.dir.join(segment_name(sequence)))
            .and_then(|()| disk.sync_dir(&self.dir))
            .and_then(|()| disk.remove_dir_all(&staging))
            .map_err(failed)?;
        Ok(true)
    }

    /// Applies the intact records. Returns the scan of the last ones, unless damage follows them.
    fn read_segment(&mut self, segment: &Segment) -> Result<Option<Scan>, WalError> {
        let mut resumed = None;
        for _ in 0..GAPS_PER_SEGMENT_MAX {
            let scan = segment.scan_until(resumed, u32::MAX, |record| self.apply(record))?;
            if scan.head.is_some() {
                self.salt = Some(scan.tag.salt());
            }
            let Some(next) = segment.record_after_damage(scan.end, self.salt)? else {
                return Ok(scan.head.is_some().then_some(scan));
            };
            self.skip_damage(segment.damaged_entry(&scan, &next)?);
            let unknown = SegmentHead {
                len: u32::MAX,
                ..SegmentHead::default()
            };
            resumed = Some(Scan {
                tag: next.segment,
                head: scan.head.or(Some(unknown)),
                end: next.offset,
                checksum: next.previous,
                ..Scan::default()
            });
        }
        Ok(None)
    }

    fn apply(&mut self, Record { header, payload }: &Record<'_>) -> Option<()> {
        match header.kind {
            RecordKind::Head => {
                let head = SegmentHead::decode(payload)?;
                self.state.vote = head.vote;
                self.knows_vote = true;
                self.state.purged = head.purged;
                self.set_last(head.last);
            }
            RecordKind::Entry => {
                let index = header.id?.index;
                if self.run.len() == 0 || indexes(&self.run).end != index {
                    self.truncate_from(index);
                    self.end_run();
                }
                let location = Location {
                    segment: header.segment.sequence(),
                    offset: header.offset,
                    bytes: record_bytes(payload.len() as u32),
                };
                self.run.push(index.0, location)?;
                self.state.last = header.id;
                self.knows_last = true;
            }
            RecordKind::Vote => {
                self.state.vote = Some(Bytes::copy_from_slice(payload));
                self.knows_vote = true;
            }
            RecordKind::Truncate => self.set_last(header.id.or(self.state.purged)),
            RecordKind::Purge => {
                self.state.purged = header.id;
                if next_index(self.state.last) <= next_index(header.id) {
                    self.state.last = header.id;
                }
            }
            RecordKind::Close => {}
        }
        Some(())
    }

    /// Passes damaged bytes. `entry` is set if they are the record of that entry alone.
    fn skip_damage(&mut self, entry: Option<LogId>) {
        self.end_run();
        if self.knows_last && entry.is_some_and(|id| id.index == next_index(self.state.last)) {
            self.state.last = entry;
        } else {
            self.knows_vote = false;
            self.knows_last = false;
        }
    }

    fn end_run(&mut self) {
        self.earlier.push(std::mem::take(&mut self.run));
    }

    fn set_last(&mut self, last: Option<LogId>) {
        self.state.last = last;
        self.knows_last = true;
        self.truncate_from(next_index(last));
    }

    fn truncate_from(&mut self, index: LogIndex) {
        for run in self.earlier.iter_mut().chain([&mut self.run]) {
            run.truncate_from(index.0);
        }
    }

    /// Of the reader's state, only the last index is meaningful.
    fn reader(&self, run: &EntryIndex) -> WalReader {
        let last = indexes(run).end.0.checked_sub(1).map(|index| LogId {
            index: LogIndex(index),
            ..LogId::default()
        });
        let state = LogState { purged: None, last };
        let log = Log::new(state, run.clone(), self.files.clone());
        WalReader::new(Arc::new(Shared::new(self.dir.clone(), log)))
    }
}

/// Returns whether the newest segment has its full length, or has lost only unused space.
fn has_intact_end(segment: &Segment, scan: &Scan) -> Result<bool, WalError> {
    if segment.has_unreadable_end(scan)? {
        return Ok(false);
    }
    let len = segment.len()?;
    Ok(scan.head.as_ref().is_some_and(|head| len >= head.len)
        || scan.closed
            && len - scan.end >= HEADER_BYTES
            && segment.broken_record_end(scan)? == scan.end)
}

fn indexes(run: &EntryIndex) -> Range<LogIndex> {
    LogIndex(run.first())..LogIndex(run.first() + run.len() as u64)
}

fn next_index(last: Option<LogId>) -> LogIndex {
    LogIndex(last.map_or(0, |last| last.index.0.saturating_add(1)))
}
