//! Verifies the durable records of an open WAL, concurrently with the writer.
//!
//! Invariants:
//! 1. Only bytes that were durable when the scrub began are verified. They change only after their
//!    segment has been purged.
//! 2. A segment leaves `Log::files` before its file is recycled or removed. An error is therefore
//!    reported only if the segment is still there after the failed read.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use hstore_core::injected_bugs::Bug;

use super::file_names::segment_name;
use super::scan::{Scan, Segment};
use super::shared::Shared;
use super::{Wal, WalError};
use crate::disk::Disk;
use crate::scrub::{STEP_BYTES, Scrub, ScrubError};

/// The part of a segment that recovery would need.
#[derive(Clone, Copy)]
struct Extent {
    sequence: u64,
    /// The end of the durable records.
    end: u32,
    /// The minimum file length.
    len: u32,
}

struct WalScrub {
    disk: Arc<dyn Disk>,
    shared: Arc<Shared>,
    pending: VecDeque<Extent>,
    /// The progress in the first pending segment.
    current: Option<(Segment, Scan)>,
}

impl Wal {
    /// Returns a scrub of the records that are durable now.
    pub fn scrub(&self) -> impl Scrub + use<> {
        let extent = |sequence, end, len| Extent { sequence, end, len };
        let sealed = self.sealed.iter().map(|(n, end)| extent(*n, *end, *end));
        let active = &self.active;
        let active = extent(active.tag.sequence(), active.synced, active.len);
        let active = (!Bug::ScrubSkipsActiveSegment.is_enabled()).then_some(active);
        WalScrub {
            disk: self.disk.clone(),
            shared: self.shared.clone(),
            pending: sealed.chain(active).collect(),
            current: None,
        }
    }
}

impl Scrub for WalScrub {
    fn step(&mut self) -> Result<Option<u64>, ScrubError> {
        let Some(&extent) = self.pending.front() else {
            return Ok(None);
        };
        let result = self.verify(extent);
        if self.current.is_none() {
            self.pending.pop_front();
        }
        let path = self.shared.dir.join(segment_name(extent.sequence));
        match result {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(_) if !self.shared.lock().files.contains_key(&extent.sequence) => Ok(Some(0)),
            Err(WalError::Io { source, .. }) => Err(ScrubError::io(&path, &source)),
            Err(WalError::Corrupt { offset, .. }) => Err(ScrubError::damaged(&path, offset)),
            // This release opened the segment, so its version byte has changed.
            Err(_) => Err(ScrubError::damaged(&path, 0)),
        }
    }
}

impl WalScrub {
    /// Verifies the next records of a segment, and sets `current` if more remain.
    fn verify(&mut self, extent: Extent) -> Result<u32, WalError> {
        let (segment, previous) = match self.current.take() {
            Some((segment, scan)) => (segment, Some(scan)),
            None => (self.open(extent)?, None),
        };
        let start = previous.as_ref().map_or(0, |scan| scan.end);
        let until = extent.end.min(start.saturating_add(STEP_BYTES));
        let scan = segment.scan_until(previous, until, |_record| Some(()))?;
        let end = scan.end;
        if end < until {
            return Err(segment.corrupt(end));
        }
        self.current = (end < extent.end).then_some((segment, scan));
        Ok(end - start)
    }

    /// Opens a segment by name, because the writer's handle outlives a deleted file.
    fn open(&self, Extent { sequence, len, .. }: Extent) -> Result<Segment, WalError> {
        let path = self.shared.dir.join(segment_name(sequence));
        let file = self.disk.open_uncached(&path);
        let file = file.map_err(|error| WalError::io("open", &path, error))?;
        let segment = Segment {
            file,
            path,
            sequence,
            unreadable: RefCell::default(),
        };
        match segment.len()? {
            found if found < len => Err(segment.corrupt(found)),
            _ => Ok(segment),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::path::Path;

    use hstore_core::id::{LogId, LogIndex};

    use super::super::{LogEntry, WalOptions};
    use super::*;
    use crate::disk::OpenMode;
    use crate::disk::memory::MemoryDisk;

    const OPTIONS: WalOptions = WalOptions {
        segment_bytes: 1024,
        tail_bytes_max: 0,
        salt: 7,
    };

    fn id(index: u64) -> LogId {
        let index = LogIndex(index);
        LogId {
            index,
            ..LogId::default()
        }
    }

    fn append(wal: &mut Wal, indexes: std::ops::Range<u64>) {
        for id in indexes.map(id) {
            let payload = vec![7; 200].into();
            wal.append(vec![LogEntry { id, payload }]).unwrap();
            wal.sync_and_seal().unwrap();
        }
    }

    /// Returns a WAL with a vote and five entries in two segments.
    fn filled() -> (Arc<MemoryDisk>, Wal) {
        let disk = Arc::new(MemoryDisk::new());
        let (mut wal, _) = Wal::open(disk.clone(), Path::new("/wal"), OPTIONS).unwrap();
        wal.save_vote("vote".into()).unwrap();
        append(&mut wal, 0..5);
        assert_eq!(wal.segments(), 1..=2);
        (disk, wal)
    }

    fn errors(mut scrub: impl Scrub) -> Vec<String> {
        let steps = std::iter::from_fn(|| scrub.step().transpose());
        steps
            .filter_map(|step| Some(step.err()?.to_string()))
            .collect()
    }

    #[test]
    fn every_durable_byte_is_verified() {
        let (disk, wal) = filled();
        for (sequence, end) in [(1, wal.sealed[&1]), (2, wal.active.synced)] {
            let path = Path::new("/wal").join(segment_name(sequence));
            // Recovery ignores the upper half of the segment number in the preamble.
            for offset in (0..12).chain(16..end.into()) {
                assert!(disk.flip(&path, offset, 1));
                let errors = errors(wal.scrub());
                assert!(errors.len() == 1 && errors[0].contains(&segment_name(sequence)));
                disk.flip(&path, offset, 1);
            }
        }
        assert_eq!(errors(wal.scrub()), [""; 0]);
    }

    #[test]
    fn purging_and_recycling_during_a_scrub_are_not_damage() {
        let (_disk, mut wal) = filled();
        let scrub = wal.scrub();
        append(&mut wal, 5..10);
        wal.purge(id(9)).unwrap();
        append(&mut wal, 10..20);
        assert_eq!(errors(scrub), [""; 0]);
    }

    fn files_with_data(disk: &dyn Disk) -> Vec<String> {
        let dir = Path::new("/wal");
        let mut names = disk.list(dir).unwrap();
        names.retain(|name| {
            let file = disk.open(&dir.join(name), OpenMode::Read).unwrap();
            !file.is_empty().unwrap()
        });
        names
    }

    #[test]
    fn deleted_segments_are_superseded_without_losing_the_vote() {
        for is_purged_first in [false, true] {
            let (disk, mut wal) = filled();
            if is_purged_first {
                wal.purge(id(4)).unwrap();
            }
            for sequence in wal.segments() {
                let path = Path::new("/wal").join(segment_name(sequence));
                disk.remove_file(&path).unwrap();
            }
            assert_eq!(errors(wal.scrub()).len(), wal.segments().count());
            wal.start_segment().unwrap();
            wal.purge(id(4)).unwrap();
            wal.shrink().unwrap().remove().unwrap();
            assert_eq!(files_with_data(&*disk), [segment_name(3)]);

            let disk = Arc::new(disk.crash(1));
            let (_, recovered) = Wal::open(disk, Path::new("/wal"), OPTIONS).unwrap();
            assert_eq!(recovered.vote.unwrap(), "vote");
            assert_eq!(recovered.last, Some(id(4)));
        }
    }

    #[test]
    fn shrinking_removes_spares_and_keeps_unpurged_entries() {
        let (disk, mut wal) = filled();
        wal.start_segment().unwrap();
        wal.purge(id(3)).unwrap();
        assert_eq!(wal.stats().segments, 3);
        wal.shrink().unwrap().remove().unwrap();
        assert_eq!(files_with_data(&*disk), [segment_name(2), segment_name(3)]);
    }
}
