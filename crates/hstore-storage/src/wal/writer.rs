//! The WAL writer: validates and appends records, rolls segments and retires purged ones.
//!
//! Invariants:
//! 1. A segment is created only after the previous one is fully durable, and used only after its
//!    own head is. Only the newest segment can therefore have a torn tail.
//! 2. A segment file is recycled or removed only after the purge record that covers it is durable.
//! 3. After a failed write or sync, every call returns that error. The durable state is unknown
//!    until recovery rereads the files after a restart.

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use hstore_core::id::{LogId, LogIndex};
use hstore_core::injected_bugs::Bug;

use super::{
    LogEntry, Recovered, WalError, WalOptions, WalReader, WalStats,
    active_segment::{ActiveSegment, EVICT_BYTES, SegmentParams},
    file_names::{segment_name, spare_name},
    leftovers, marker,
    record::{PAYLOAD_BYTES_MAX, RecordKind},
    recovery,
    segment_head::SegmentHead,
    shared::Shared,
    tag::SegmentTag,
};
use crate::disk::Disk;

/// The number of purged segments kept for recycling. Further ones are removed.
pub(super) const SPARES_MAX: usize = 3;
/// This many segments' worth of the newest records stay in the page cache.
const CACHED_SEGMENTS: u64 = 2;
/// A larger vote is rejected, because every segment head repeats the vote.
const VOTE_BYTES_MAX: usize = 4 << 10;

/// Purged segments that were not recycled. Removing them can block for a long time, but does not
/// need the writer. Any that remain when the process exits are removed by the next [`Wal::open`].
pub struct PurgedSegments {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    names: Vec<String>,
}

/// The single writer of a write-ahead log.
pub struct Wal {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) shared: Arc<Shared>,
    pub(super) options: WalOptions,
    pub(super) active: ActiveSegment,
    /// The end offset of each full segment that is still needed, by sequence number.
    pub(super) sealed: BTreeMap<u64, u32>,
    pub(super) spares: Vec<u64>,
    /// Earlier segments are removed instead of recycled.
    pub(super) first_recyclable: u64,
    /// The oldest segment that is still needed.
    pub(super) first_segment: u64,
    pub(super) vote: Option<Bytes>,
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
    pub(super) failed: Option<WalError>,
    pub(super) syncs: u64,
    pub(super) written_bytes: u64,
}

impl Wal {
    /// Opens or creates the WAL in `dir`. Discards a torn tail left by a crash, and fails if synced
    /// data is missing or corrupt. The recovered state is durable on return.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
    ) -> Result<(Wal, Recovered), WalError> {
        recovery::open(disk, dir, options)
    }

    /// Returns a reader for this WAL.
    pub fn reader(&self) -> WalReader {
        WalReader::new(self.shared.clone())
    }

    /// Appends consecutive entries. They are readable immediately and durable after `sync`.
    pub fn append(&mut self, entries: Vec<LogEntry>) -> Result<(), WalError> {
        self.check_failed()?;
        let mut next = self.last.map(|last| last.index.0 + 1);
        for LogEntry { id, payload } in &entries {
            if let Some(expected) = next.filter(|next| *next != id.index.0) {
                return Err(WalError::Gap {
                    expected: LogIndex(expected),
                    found: id.index,
                });
            }
            check_size(payload.len(), PAYLOAD_BYTES_MAX as usize)?;
            next = Some(id.index.0 + 1);
        }
        let written = self.write_entries(entries);
        self.record_failure(written)
    }

    /// Records a vote; durable after `sync`.
    pub fn save_vote(&mut self, vote: Bytes) -> Result<(), WalError> {
        self.check_failed()?;
        check_size(vote.len(), VOTE_BYTES_MAX)?;
        let written = self.push(RecordKind::Vote, None, &vote);
        self.vote = Some(vote);
        self.record_failure(written)
    }

    /// Records the vote and the last log ID again, so that they outlast damage to any earlier
    /// record; durable after `sync`.
    pub fn repeat_state(&mut self) -> Result<(), WalError> {
        let Some(vote) = self.vote.clone() else {
            return Ok(());
        };
        self.save_vote(vote)?;
        let written = self.push(RecordKind::Truncate, self.last, &[]);
        self.record_failure(written)
    }

    /// Removes all entries after `last`, which must be in the log or be the last purged entry.
    /// `None` removes every entry. Durable after `sync`.
    pub fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), WalError> {
        self.check_failed()?;
        let last = match last {
            Some(last) if Some(last.index) != self.purged.map(|purged| purged.index) => Some(last),
            _ => self.purged,
        };
        if last.map(|last| last.index) >= self.last.map(|last| last.index) {
            return Ok(());
        }
        if let Some(LogId { index, .. }) = last.filter(|last| Some(*last) != self.purged)
            && self.shared.lock().index.get(index.0).is_none()
        {
            return Err(WalError::Purged { index });
        }
        let next = last.map_or(0, |last| last.index.0 + 1);
        if Bug::TruncationKeepsOne.is_enabled() && self.last.is_some_and(|id| id.index.0 == next) {
            return Ok(());
        }
        let written = self.push(RecordKind::Truncate, last, &[]);
        self.last = last;
        self.shared.lock().truncate_after(last);
        self.record_failure(written)
    }

    /// Removes all entries up to and including `upto`. If `upto` is past the end, the log continues
    /// after it. The purge and all earlier records are durable on return. Does nothing if `upto` is
    /// already purged.
    pub fn purge(&mut self, upto: LogId) -> Result<(), WalError> {
        let removed = self
            .purge_deferred(upto)?
            .map_or(Ok(()), PurgedSegments::remove);
        self.record_failure(removed)
    }

    /// Like [`Wal::purge`], but returns the obsolete segment files for the caller to remove.
    pub fn purge_deferred(&mut self, upto: LogId) -> Result<Option<PurgedSegments>, WalError> {
        self.check_failed()?;
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return Ok(None);
        }
        let purged = self.write_purge(upto).map(PurgedSegments::non_empty);
        self.record_failure(purged)
    }

    /// Returns the sequence numbers of the segments that recovery needs.
    pub fn segments(&self) -> RangeInclusive<u64> {
        self.first_segment..=self.active.tag.sequence()
    }

    /// Starts a new segment, whose head repeats the vote. The earlier segments are obsolete once
    /// the current last entry is purged.
    pub fn start_segment(&mut self) -> Result<(), WalError> {
        self.check_failed()?;
        let rolled = self.roll(0);
        self.record_failure(rolled)
    }

    /// Starts a segment in a new file, and keeps all earlier files from being recycled, so that
    /// their bytes are gone once they are purged. Returns those that can already be removed.
    pub fn start_clean_segment(&mut self) -> Result<PurgedSegments, WalError> {
        let obsolete = self.shrink()?;
        self.start_segment()?;
        self.first_recyclable = self.active.tag.sequence();
        Ok(obsolete)
    }

    /// Gives up the spare files and the segments that hold only purged entries, and returns them
    /// for the caller to remove.
    pub fn shrink(&mut self) -> Result<PurgedSegments, WalError> {
        self.check_failed()?;
        // Only a purge record can retire a segment, so repeat the last one.
        let retired = match self.purged {
            Some(purged) => self.write_purge(purged),
            None => self.retire_segments(),
        };
        let mut obsolete = self.record_failure(retired)?;
        let spares = self.spares.drain(..).map(spare_name);
        obsolete.names.extend(spares);
        Ok(obsolete)
    }

    /// Returns the first index to retain, such that the entries from there through `upto` fit in
    /// `bytes_max` and at most `entries_max` of them precede `upto`.
    pub fn keep_from(&self, upto: LogIndex, entries_max: u64, bytes_max: u64) -> LogIndex {
        let next = self.last.map_or(0, |last| last.index.0 + 1);
        let end = next.min(upto.0 + 1);
        let log = self.shared.lock();
        let locations = (upto.0.saturating_sub(entries_max)..end).rev();
        let locations = locations.map_while(|index| log.index.get(index));
        let sums = locations.scan(0_u64, |sum, location| {
            *sum += u64::from(location.bytes);
            Some(*sum)
        });
        LogIndex(end - sums.take_while(|sum| *sum <= bytes_max).count() as u64)
    }

    /// Makes all records durable with one write and one sync.
    pub fn sync(&mut self) -> Result<(), WalError> {
        self.check_failed()?;
        let synced = self.sync_active();
        self.record_failure(synced)
    }

    /// Syncs, then records that the sync completed, so that recovery reports damage to the last
    /// batch instead of cutting it as a torn write. The record itself is not synced: it survives a
    /// process crash at once, and a power loss after the kernel has written it back.
    pub fn sync_and_seal(&mut self) -> Result<(), WalError> {
        self.sync()?;
        let sealed = self.ensure_space(0).and_then(|()| self.active.write_seal());
        self.record_failure(sealed)
    }

    /// Syncs and writes a close record, so that the next `open` continues in the same segment.
    pub fn close(mut self) -> Result<(), WalError> {
        self.check_failed()?;
        self.sync()?;
        let closed = self.push(RecordKind::Close, None, &[]);
        self.record_failure(closed)?;
        self.sync()
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> WalStats {
        let sealed: u64 = self.sealed.values().map(|bytes| u64::from(*bytes)).sum();
        WalStats {
            entries: self.shared.lock().index.len() as u64,
            bytes: sealed + u64::from(self.active.end()),
            segments: (self.sealed.len() + 1 + self.spares.len()) as u64,
            syncs: self.syncs,
            written_bytes: self.written_bytes,
        }
    }

    fn check_failed(&self) -> Result<(), WalError> {
        self.failed.clone().map_or(Ok(()), Err)
    }

    fn record_failure<T>(&mut self, result: Result<T, WalError>) -> Result<T, WalError> {
        if let Err(error) = &result {
            self.failed = Some(error.clone());
            self.shared.lock().failed = Some(error.clone());
        }
        result
    }

    fn write_entries(&mut self, entries: Vec<LogEntry>) -> Result<(), WalError> {
        let mut locations = Vec::with_capacity(entries.len());
        for LogEntry { id, payload } in &entries {
            self.ensure_space(payload.len())?;
            locations.push(self.active.push(RecordKind::Entry, Some(*id), payload)?);
            // Update now: the head of a segment created within this batch must include this entry.
            self.last = Some(*id);
            self.written_bytes += u64::from(locations[locations.len() - 1].bytes);
        }
        let mut log = self.shared.lock();
        for (entry, location) in entries.into_iter().zip(locations) {
            let pushed = log.index.push(entry.id.index.0, location);
            pushed.expect("append checked that the entries are consecutive");
            log.push_tail(entry);
        }
        Ok(())
    }

    fn write_purge(&mut self, upto: LogId) -> Result<PurgedSegments, WalError> {
        // Roll first if needed, because the record may refer to the active segment.
        self.ensure_space(size_of::<u64>())?;
        let next = self.shared.lock().index.get(upto.index.0 + 1);
        let first_segment = next.map_or(self.active.tag.sequence(), |location| location.segment);
        self.push(RecordKind::Purge, Some(upto), &first_segment.to_le_bytes())?;
        self.sync_active()?;
        self.purged = Some(upto);
        if self.last.is_none_or(|last| last.index <= upto.index) {
            self.last = Some(upto);
        }
        self.first_segment = first_segment;
        self.shared.lock().purge(upto);
        self.retire_segments()
    }

    /// Recycles the segments before `first_segment` and returns those left to remove. They may
    /// reappear if a crash occurs before the directory is synced; recovery then removes them.
    fn retire_segments(&mut self) -> Result<PurgedSegments, WalError> {
        let mut names = Vec::new();
        let live = self.sealed.split_off(&self.first_segment);
        for sequence in std::mem::replace(&mut self.sealed, live).into_keys() {
            let file = self.shared.lock().files.remove(&sequence);
            let name = segment_name(sequence);
            // New readers cannot get the file once it is out of `files`, but current ones may
            // finish.
            let Some(file) = file.filter(|file| Arc::strong_count(file) == 1) else {
                names.push(name);
                continue;
            };
            let segment_bytes = u64::from(self.options.segment_bytes);
            let fits = file.len().is_ok_and(|len| len == segment_bytes);
            // Recycling would overwrite the contents under another link.
            let is_linked = !file.link_count().is_ok_and(|count| count <= 1);
            let is_wanted = sequence >= self.first_recyclable && self.spares.len() < SPARES_MAX;
            if fits && !is_linked && is_wanted {
                let path = self.shared.dir.join(name);
                let spare = self.shared.dir.join(spare_name(sequence));
                match self.disk.rename(&path, &spare) {
                    Ok(()) => self.spares.push(sequence),
                    // A purge is also the repair for a deleted segment.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(WalError::io("recycle", &path, error)),
                }
            } else {
                names.push(name);
            }
        }
        Ok(PurgedSegments {
            disk: self.disk.clone(),
            dir: self.shared.dir.clone(),
            names,
        })
    }

    pub(super) fn push(
        &mut self,
        kind: RecordKind,
        id: Option<LogId>,
        payload: &[u8],
    ) -> Result<(), WalError> {
        self.ensure_space(payload.len())?;
        let location = self.active.push(kind, id, payload)?;
        self.written_bytes += u64::from(location.bytes);
        Ok(())
    }

    fn ensure_space(&mut self, payload_len: usize) -> Result<(), WalError> {
        if self.active.fits(payload_len) {
            Ok(())
        } else {
            self.roll(payload_len)
        }
    }

    /// Starts the next segment, with space for a payload of at least `payload_len` bytes.
    pub(super) fn roll(&mut self, payload_len: usize) -> Result<(), WalError> {
        if self.active.has_seal {
            // Nothing will overwrite the seal, so the next segment must chain from it.
            self.active.push(RecordKind::Close, None, &[])?;
        }
        self.sync_active()?;
        let sequence = self.active.tag.sequence() + 1;
        let head = SegmentHead {
            first_segment: self.first_segment,
            previous_end: self.active.written,
            purged: self.purged,
            last: self.last,
            vote: self.vote.clone(),
            ..SegmentHead::default()
        };
        let params = SegmentParams {
            tag: SegmentTag::new(sequence, self.options.salt),
            head,
            previous: self.active.checksum,
            extra_bytes: super::record::record_bytes(payload_len as u32),
            segment_bytes: self.options.segment_bytes,
            dir: &self.shared.dir,
        };
        let active = ActiveSegment::create(self.disk.as_ref(), &params, &mut self.spares)?;
        marker::advance(&*self.disk, &self.shared.dir, sequence - 1, sequence)?;
        leftovers::sweep(&*self.disk, &self.shared.dir, sequence, &self.spares)?;
        self.syncs += 1;
        self.written_bytes += u64::from(active.written);
        self.shared
            .lock()
            .files
            .insert(sequence, active.file.clone());
        let full = std::mem::replace(&mut self.active, active);
        self.sealed.insert(full.tag.sequence(), full.written);
        Ok(())
    }

    fn sync_active(&mut self) -> Result<(), WalError> {
        let step = self.active.synced / EVICT_BYTES;
        self.syncs += u64::from(self.active.sync()?);
        self.shared.lock().mark_synced(self.options.tail_bytes_max);
        if self.active.synced / EVICT_BYTES > step {
            self.evict_old_records();
        }
        Ok(())
    }

    /// Evicts an old segment from the page cache as fast as the active one grows. Old records are
    /// rarely read, so they should not displace the store's pages, and reusing their memory is
    /// cheaper than growing the cache.
    fn evict_old_records(&self) {
        let sequence = self.active.tag.sequence().saturating_sub(CACHED_SEGMENTS);
        let file = self.shared.lock().files.get(&sequence).cloned();
        if let Some(file) = file {
            file.evict(0, u64::from(self.active.synced) + u64::from(EVICT_BYTES));
        }
    }
}

impl PurgedSegments {
    fn non_empty(self) -> Option<PurgedSegments> {
        (!self.names.is_empty()).then_some(self)
    }

    /// Removes the files, with one sync each. Freeing all at once would stall the WAL's syncs, and
    /// smaller steps would fall behind the writes on a busy disk.
    pub fn remove(self) -> Result<(), WalError> {
        let io_error = |error| WalError::io("remove old segments from", &self.dir, error);
        for name in &self.names {
            match self.disk.remove_file(&self.dir.join(name)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed.map_err(io_error)?,
            }
            self.disk.sync_dir(&self.dir).map_err(io_error)?;
        }
        Ok(())
    }
}

fn check_size(bytes: usize, max: usize) -> Result<(), WalError> {
    if bytes <= max {
        Ok(())
    } else {
        Err(WalError::TooLarge {
            bytes: bytes as u64,
            max: max as u64,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::super::record::record_bytes;
    use super::*;
    use crate::disk::memory::MemoryDisk;

    fn entry(index: u64, bytes: usize) -> LogEntry {
        let id = LogId {
            index: LogIndex(index),
            ..LogId::default()
        };
        let payload = vec![7; bytes].into();
        LogEntry { id, payload }
    }

    fn open(disk: &Arc<MemoryDisk>) -> Wal {
        let options = WalOptions {
            segment_bytes: 4096,
            ..WalOptions::default()
        };
        Wal::open(disk.clone(), Path::new("/wal"), options)
            .unwrap()
            .0
    }

    #[test]
    fn deferred_purge_does_not_truncate_file_in_use() {
        let disk = Arc::new(MemoryDisk::new());
        let mut wal = open(&disk);
        // Each entry gets its own segment, too large to recycle. The first is large enough to be
        // shrunk in steps.
        let entries = [entry(0, 2 << 20), entry(1, 5000), entry(2, 5000)];
        wal.append(entries.to_vec()).unwrap();
        let exists = |sequence| {
            let path = Path::new("/wal").join(segment_name(sequence));
            disk.exists(&path).unwrap()
        };
        let held_file = wal.shared.lock().files[&2].clone();
        let purged = wal.purge_deferred(entry(1, 0).id).unwrap().unwrap();
        assert!(exists(2) && exists(3));
        purged.remove().unwrap();
        assert!(!exists(2) && !exists(3) && exists(4));
        assert!(held_file.len().unwrap() > 2 << 20);
    }

    #[test]
    fn recycled_segment_is_written_in_whole_pages() {
        let disk = Arc::new(MemoryDisk::new());
        let options = WalOptions {
            segment_bytes: EVICT_BYTES,
            ..WalOptions::default()
        };
        let open = |disk| Wal::open(disk, Path::new("/wal"), options).unwrap();
        let (mut wal, _recovered) = open(disk.clone());
        wal.append(vec![entry(0, 100_000)]).unwrap();
        wal.start_segment().unwrap();
        wal.purge(entry(0, 0).id).unwrap();
        wal.start_segment().unwrap();
        // The entry ends 8 bytes before the second page does, so its seal reaches into the third.
        let bytes = 2 * 4096 - 8 - wal.active.end() - record_bytes(0);
        wal.append(vec![entry(1, bytes as usize)]).unwrap();
        wal.sync_and_seal().unwrap();
        let mut boundary = [1; 2];
        let file = &wal.active.file;
        file.read_exact_at(3 * 4096 - 1, &mut boundary).unwrap();
        assert_eq!(boundary, [0, 7], "zeros, then the old segment's entry");
        assert_eq!(open(Arc::new(disk.kill())).1.last, wal.last);
    }

    #[test]
    fn files_from_before_a_clean_segment_are_not_recycled() {
        let disk = Arc::new(MemoryDisk::new());
        let mut wal = open(&disk);
        for index in 0..2 {
            wal.append(vec![entry(index, 3000)]).unwrap();
        }
        wal.purge(entry(0, 0).id).unwrap();
        assert_eq!(wal.spares.len(), 1);
        wal.start_clean_segment().unwrap().remove().unwrap();
        wal.purge(entry(1, 0).id).unwrap();
        wal.start_segment().unwrap();
        for name in disk.list(Path::new("/wal")).unwrap() {
            let path = Path::new("/wal").join(&name);
            let file = disk.open(&path, crate::disk::OpenMode::Read).unwrap();
            let mut bytes = vec![0; file.len().unwrap() as usize];
            file.read_exact_at(0, &mut bytes).unwrap();
            assert!(!bytes.windows(64).any(|it| it == [7; 64]), "{name}");
        }
    }

    #[test]
    fn keep_from_respects_entry_and_byte_limits() {
        let mut wal = open(&Arc::default());
        let entries: Vec<_> = (0..10).map(|index| entry(index, 100)).collect();
        wal.append(entries).unwrap();
        let record = u64::from(record_bytes(100));
        let from = |upto, entries, bytes| wal.keep_from(LogIndex(upto), entries, bytes).0;
        assert_eq!(from(7, 100, 3 * record), 5);
        assert_eq!(from(7, 1, u64::MAX), 6);
        assert_eq!(from(7, 100, u64::MAX), 0);
        assert_eq!(from(20, 100, 0), 10);
    }

    #[test]
    #[cfg(feature = "os")]
    #[allow(clippy::disallowed_methods, reason = "only real files have links")]
    fn purged_segment_with_another_link_is_not_recycled_or_truncated() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("wal");
        let link = root.path().join("link");
        let options = WalOptions {
            segment_bytes: 2 << 20,
            ..WalOptions::default()
        };
        let (mut wal, _) = Wal::open(Arc::new(crate::os::OsDisk), &dir, options).unwrap();
        wal.append(vec![entry(0, 100)]).unwrap();
        wal.start_segment().unwrap();
        std::fs::hard_link(dir.join(segment_name(1)), &link).unwrap();
        let before = std::fs::read(&link).unwrap();
        wal.purge(entry(0, 0).id).unwrap();
        wal.start_segment().unwrap();
        assert!(!dir.join(segment_name(1)).exists());
        assert!(std::fs::read(&link).unwrap() == before);
    }
}
