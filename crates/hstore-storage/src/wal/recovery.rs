//! WAL recovery: finds the newest segment, verifies all records up to its end, discards a torn tail
//! and makes the rest durable.
//!
//! Nothing is modified until all checks pass, so a rejected WAL is left untouched.
//!
//! Invariants:
//! 1. Only the newest segment may have a torn tail, and bytes are discarded only if no later record
//!    declares them durable. Anything else is `Corrupt` or `Missing`.
//! 2. Writing resumes in the newest segment after a close record. If a crash prevented that record,
//!    recovery writes it after zeroing every header in the torn tail. Discarded records can thus
//!    never follow new ones, and a crash does not waste a segment.
//! 3. Records that are not proven durable are rewritten and synced: after a failed sync in an
//!    earlier process, the page cache may hold bytes that are not on disk.

use std::cell::RefCell;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Range, RangeInclusive},
    path::Path,
    sync::Arc,
};

use hstore_core::id::LogIndex;
use hstore_core::injected_bugs::Bug;

use super::{
    LogState, Recovered, Wal, WalError, WalOptions, WalReader,
    active_segment::{ActiveSegment, SegmentParams},
    file_names::{parse_marker, parse_segment, parse_spare, segment_name, spare_name},
    index::EntryIndex,
    marker,
    record::RecordKind,
    replay::{Replay, first_segment_of_purge},
    scan::{Scan, Segment},
    segment_head::SegmentHead,
    shared::{Log, Shared},
    tag::SegmentTag,
    torn_tail,
    writer::SPARES_MAX,
};
use crate::disk::{Disk, File, OpenMode};

const FIRST_SEGMENT: u64 = 1;
/// The write size for zeroing a torn tail.
const ZEROS_BYTES: usize = 1 << 20;

/// A listing of the WAL directory.
pub(super) struct WalDirectory<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    /// How segments are opened.
    mode: OpenMode,
    pub(super) segments: BTreeSet<u64>,
    /// The segment that the highest marker names.
    pub(super) marked: Option<u64>,
    spares: Vec<u64>,
}

/// The newest segment that has a valid head record.
pub(super) struct NewestSegment {
    pub(super) sequence: u64,
    scan: Scan,
    /// The oldest segment that is still needed.
    first: u64,
    /// The end of the torn tail, or `scan.end` if there is none.
    tail_end: u32,
}

pub(super) fn open(
    disk: Arc<dyn Disk>,
    dir: &Path,
    options: WalOptions,
) -> Result<(Wal, Recovered), WalError> {
    let io_error = |action, error| WalError::io(action, dir, error);
    disk.create_dir_all(dir)
        .map_err(|error| io_error("create", error))?;
    let mut listing = WalDirectory::list(disk.as_ref(), dir, OpenMode::Write)?;
    let Some(newest) = listing.newest()? else {
        listing.clear()?;
        return create_empty(disk, dir, options);
    };
    // Keep one salt for the whole WAL, so that records are recognized in a segment that lost its
    // head.
    let options = match newest.scan.tag.salt() {
        0 => options,
        salt => WalOptions { salt, ..options },
    };
    let (log, mut recovered, sealed) = listing.verify(&newest)?;

    // Every check has passed, so the files may change from here on.
    listing.remove_unused(newest.first..=newest.sequence, &options)?;
    let segment = listing.open(newest.sequence)?;
    let Scan { synced, end, .. } = newest.scan;
    let torn_end = newest
        .tail_end
        .max(segment.broken_record_end(&newest.scan)?);
    // If a power loss took the unsynced seal, damage to the last synced batch looks like a torn tail.
    // The bytes are therefore saved before they are zeroed. The node then compares the end of the
    // log with the store's watermark, and with the entries that the leader knows it acknowledged.
    torn_tail::preserve(disk.as_ref(), dir, &segment, end..torn_end)?;
    repair_tail(segment.file.as_ref(), &segment.path, synced..end, torn_end)?;
    disk.sync_dir(dir)
        .map_err(|error| io_error("sync", error))?;
    if listing.marked != Some(newest.sequence) {
        marker::advance(&*disk, dir, listing.marked.unwrap_or(0), newest.sequence)?;
    }
    let closed = newest.scan.closed;
    let active = ActiveSegment {
        tag: newest.scan.tag,
        len: segment.len()?,
        path: segment.path,
        file: segment.file,
        written: end,
        synced: end,
        prefilled: end,
        is_recycled: false,
        was_scanned: true,
        checksum: newest.scan.checksum,
        buffer: Vec::new(),
        has_seal: false,
    };
    let spares = listing.spares;
    let mut wal = Wal {
        disk,
        shared: Arc::new(Shared::new(dir.into(), log)),
        options,
        active,
        sealed,
        spares,
        first_recyclable: FIRST_SEGMENT,
        first_segment: newest.first,
        vote: recovered.vote.clone(),
        purged: recovered.purged,
        last: recovered.last,
        failed: None,
        syncs: 0,
        written_bytes: 0,
    };
    if !closed {
        wal.finish_close()?;
    }
    if Bug::TornTailCutsGoodRecord.is_enabled() && !closed {
        truncate_last_entry(&mut wal, &mut recovered)?;
    }
    Ok((wal, recovered))
}

impl WalReader {
    /// Verifies the WAL in `dir` and reads the entries that [`Wal::open`] would recover, without
    /// modifying any file. No writer may have the WAL open.
    pub fn open(disk: &dyn Disk, dir: &Path) -> Result<WalReader, WalError> {
        let listing = WalDirectory::list(disk, dir, OpenMode::Read)?;
        let log = match listing.newest()? {
            Some(newest) => listing.verify(&newest)?.0,
            None => Log::default(),
        };
        Ok(WalReader::new(Arc::new(Shared::new(dir.into(), log))))
    }
}

/// Implements an injected bug: truncates the last entry, unless it is the only one.
fn truncate_last_entry(wal: &mut Wal, recovered: &mut Recovered) -> Result<(), WalError> {
    let last = recovered.last.map_or(0, |last| last.index.0);
    let first = recovered.purged.map_or(0, |purged| purged.index.0 + 1);
    let range = LogIndex(last.saturating_sub(1).max(first))..LogIndex(last + 1);
    if let [previous, _cut] = &wal.reader().read(range, usize::MAX)?[..] {
        wal.truncate_after(Some(previous.id))?;
        wal.sync()?;
        recovered.last = Some(previous.id);
    }
    Ok(())
}

fn create_empty(
    disk: Arc<dyn Disk>,
    dir: &Path,
    options: WalOptions,
) -> Result<(Wal, Recovered), WalError> {
    let params = SegmentParams {
        tag: SegmentTag::new(FIRST_SEGMENT, options.salt),
        head: SegmentHead {
            first_segment: FIRST_SEGMENT,
            ..SegmentHead::default()
        },
        previous: 0,
        extra_bytes: 0,
        segment_bytes: options.segment_bytes,
        dir,
    };
    let active = ActiveSegment::create(disk.as_ref(), &params, &mut Vec::new())?;
    marker::advance(&*disk, dir, 0, FIRST_SEGMENT)?;
    let files = BTreeMap::from([(FIRST_SEGMENT, active.file.clone())]);
    let log = Log::new(LogState::default(), EntryIndex::default(), files);
    let wal = Wal {
        disk,
        shared: Arc::new(Shared::new(dir.into(), log)),
        options,
        written_bytes: active.written.into(),
        active,
        sealed: BTreeMap::new(),
        spares: Vec::new(),
        first_recyclable: FIRST_SEGMENT,
        first_segment: FIRST_SEGMENT,
        vote: None,
        purged: None,
        last: None,
        failed: None,
        syncs: 1,
    };
    Ok((wal, Recovered::default()))
}

impl<'a> WalDirectory<'a> {
    pub(super) fn list(
        disk: &'a dyn Disk,
        dir: &'a Path,
        mode: OpenMode,
    ) -> Result<Self, WalError> {
        let names = disk
            .list(dir)
            .map_err(|error| WalError::io("list", dir, error))?;
        let segments = names
            .iter()
            .filter_map(|name| parse_segment(name))
            .collect();
        let spares = names.iter().filter_map(|name| parse_spare(name)).collect();
        Ok(WalDirectory {
            disk,
            dir,
            mode,
            segments,
            marked: names.iter().filter_map(|name| parse_marker(name)).max(),
            spares,
        })
    }

    pub(super) fn open(&self, sequence: u64) -> Result<Segment, WalError> {
        let path = self.dir.join(segment_name(sequence));
        if !self.segments.contains(&sequence) {
            return Err(WalError::Missing { segment: sequence });
        }
        let file = self.disk.open(&path, self.mode);
        let file = file.map_err(|error| WalError::io("open", &path, error))?;
        Ok(Segment {
            file,
            path,
            sequence,
            unreadable: RefCell::default(),
        })
    }

    /// Returns the newest segment with a valid head, or `None` if the WAL was never initialized.
    pub(super) fn newest(&self) -> Result<Option<NewestSegment>, WalError> {
        if let Some(segment) = self.marked.filter(|it| Some(it) > self.segments.last()) {
            return Err(WalError::Missing { segment });
        }
        let Some(&last) = self.segments.last() else {
            return Ok(None);
        };
        if let Some(newest) = self.try_newest(last)? {
            return Ok(Some(newest));
        }
        let corrupt = |segment| WalError::Corrupt { segment, offset: 0 };
        if self.marked == Some(last) {
            return Err(corrupt(last));
        }
        // A crash interrupted the creation of this segment before its head was durable. Either it
        // is the very first segment, or the previous one is complete.
        if last == FIRST_SEGMENT {
            return Ok(None);
        }
        let previous = last - 1;
        let newest = self.try_newest(previous)?.ok_or(corrupt(previous))?;
        // Alternatively, the disk lost the start of a recycled file and exposed its old contents.
        // Records with this segment's tag prove that, but only with a salt; otherwise they could be
        // forged.
        let salt = newest.scan.tag.salt();
        let segment = self.open(last)?;
        if salt != 0 && segment.has_records(SegmentTag::new(last, salt))? {
            return Err(corrupt(last));
        }
        Ok(Some(newest))
    }

    fn try_newest(&self, sequence: u64) -> Result<Option<NewestSegment>, WalError> {
        let segment = self.open(sequence)?;
        let mut first = None;
        let scan = segment.scan(|record| {
            first = first_segment_of_purge(record).or(first);
            Some(())
        })?;
        let tail = segment.scan_tail(scan.end)?;
        // An unreadable sector may have held synced records, so it is never a torn tail.
        if let Some(offset) = segment.unreadable.borrow().first() {
            return Err(segment.corrupt(*offset));
        }
        // Each record states how much of the segment was synced when it was written. A crash can
        // tear only unsynced bytes, so a later record that covers the gap proves damage.
        if tail.synced > scan.end && !Bug::CorruptMiddleCut.is_enabled() {
            return Err(segment.corrupt(scan.end));
        }
        let Some(head) = &scan.head else {
            return Ok(None);
        };
        let len = segment.len()?;
        if len < head.len {
            // The length became durable before the head, so a crash cannot have shortened the file.
            return Err(segment.corrupt(len));
        }
        let first = first.unwrap_or(head.first_segment);
        if first > sequence {
            return Err(segment.corrupt(0));
        }
        Ok(Some(NewestSegment {
            sequence,
            scan,
            first,
            tail_end: tail.tail_end,
        }))
    }

    /// Verifies the records up to the end of `newest`. Returns the log, its state and the lengths
    /// of the older segments.
    fn verify(
        &self,
        newest: &NewestSegment,
    ) -> Result<(Log, Recovered, BTreeMap<u64, u32>), WalError> {
        let mut files = BTreeMap::new();
        let mut sealed = BTreeMap::new();
        let mut replay = Replay::default();
        for sequence in newest.first..=newest.sequence {
            let segment = self.open(sequence)?;
            let scan = segment.scan(|record| replay.apply(record))?;
            if sequence < newest.sequence {
                // A segment is synced before its successor is created, so it has no torn tail.
                self.check_chain(&segment, &scan)?;
                sealed.insert(sequence, scan.end);
            }
            files.insert(sequence, segment.file);
        }
        let (recovered, index) = replay.finish().ok_or(WalError::Corrupt {
            segment: newest.first,
            offset: 0,
        })?;
        let state = LogState {
            purged: recovered.purged,
            last: recovered.last,
        };
        Ok((Log::new(state, index, files), recovered, sealed))
    }

    /// Checks that a segment ends at the offset and checksum recorded in the next segment's head.
    pub(super) fn check_chain(&self, segment: &Segment, scan: &Scan) -> Result<(), WalError> {
        let next = self.open(segment.sequence + 1)?;
        let Some((head, previous)) = next.head()? else {
            return Err(next.corrupt(0));
        };
        if scan.head.is_some() && head.previous_end == scan.end && previous == scan.checksum {
            Ok(())
        } else {
            Err(segment.corrupt(scan.end))
        }
    }

    /// Removes purged segments that reappeared after a crash, an uninitialized last segment, and
    /// spare files that are in excess or have the wrong size.
    fn remove_unused(
        &mut self,
        needed: RangeInclusive<u64>,
        options: &WalOptions,
    ) -> Result<(), WalError> {
        for &sequence in self.segments.iter().filter(|n| !needed.contains(n)) {
            self.remove(&self.dir.join(segment_name(sequence)))?;
        }
        let mut kept = Vec::new();
        for &sequence in &self.spares {
            let path = self.dir.join(spare_name(sequence));
            let file = self.disk.open(&path, OpenMode::Read);
            let len = file.and_then(|file| file.len());
            let len = len.map_err(|error| WalError::io("get the size of", &path, error))?;
            if len == u64::from(options.segment_bytes) && kept.len() < SPARES_MAX {
                kept.push(sequence);
            } else {
                self.remove(&path)?;
            }
        }
        self.spares = kept;
        Ok(())
    }

    /// Removes all segments and spares. A new WAL restarts its sequence numbers, so no file with
    /// old records may remain.
    fn clear(&self) -> Result<(), WalError> {
        for &sequence in &self.segments {
            self.remove(&self.dir.join(segment_name(sequence)))?;
        }
        for &sequence in &self.spares {
            self.remove(&self.dir.join(spare_name(sequence)))?;
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<(), WalError> {
        self.disk
            .remove_file(path)
            .map_err(|error| WalError::io("remove", path, error))
    }
}

impl Wal {
    /// Writes the close record that is missing after a crash. It proves that all preceding records
    /// were durable at recovery, so later corruption there is reported instead of being discarded
    /// as another torn tail.
    fn finish_close(&mut self) -> Result<(), WalError> {
        if self.active.fits(0) {
            self.push(RecordKind::Close, None, &[])?;
            return self.sync();
        }
        let full = self.active.file.clone();
        let path = self.active.path.clone();
        let end = self.active.written;
        self.roll(0)?;
        // Drop the few unusable bytes after the last record.
        full.set_len(end.into())
            .map_err(|error| WalError::io("truncate", &path, error))
    }
}

/// Rewrites the `unproven` range in place, zeroes the torn tail up to `tail`, and syncs.
fn repair_tail(
    file: &dyn File,
    path: &Path,
    unproven: Range<u32>,
    tail: u32,
) -> Result<(), WalError> {
    let mut bytes = vec![0; unproven.len()];
    file.read_exact_at(unproven.start.into(), &mut bytes)
        .map_err(|error| WalError::io("read", path, error))?;
    file.write_at(unproven.start.into(), &bytes)
        .map_err(|error| WalError::io("write", path, error))?;
    let zeros = vec![0; ZEROS_BYTES.min((tail - unproven.end) as usize)];
    for from in (unproven.end..tail).step_by(ZEROS_BYTES) {
        let zeros = &zeros[..zeros.len().min((tail - from) as usize)];
        file.write_at(from.into(), zeros)
            .map_err(|error| WalError::io("write", path, error))?;
    }
    file.sync_data()
        .map_err(|error| WalError::io("sync", path, error))
}
