//! Opens, creates and removes the files in the segment directory.
//!
//! Invariants:
//! - A file is removed only if nothing in this process holds it and no manifest lists it.
//! - The last handle of a file is closed by its removal, so dropping any other never blocks.
//! - The state is never locked while waiting for the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use bytes::Bytes;
use hstore_core::injected_bugs::Bug;

use super::{LENGTH_BYTES, Segment, SegmentInfo, frame_len};
use crate::blocks::{self, Block, BlockInfo};
use crate::disk::{Disk, File, OpenMode};
use crate::engine::IoMode;
use crate::scrub::is_damage;
use crate::snapshot::SnapshotError;

/// The subdirectory of the snapshot directory.
const DIR: &str = "segments";
pub(crate) const EXTENSION: &str = "seg";

/// An empty file that reports the damage to the next process, which does not read all blocks.
const DAMAGED_EXTENSION: &str = "damaged";

pub(crate) struct SegmentFile {
    pub(crate) number: u32,
    pub(crate) path: PathBuf,
    /// The number of snapshots that are being streamed from this file.
    pub(crate) streams: AtomicU32,
    handle: Arc<dyn File>,
    len: AtomicU64,
    is_damaged: AtomicBool,
    /// The disk on which damage is recorded. `None` if the directory is only being read.
    owner: Option<Arc<dyn Disk>>,
}

impl fmt::Debug for SegmentFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl SegmentFile {
    /// Opens a segment of the snapshot directory `snapshots`. It never changes that directory.
    pub(crate) fn open(
        snapshots: &Path,
        number: u32,
        open: impl FnOnce(&Path) -> io::Result<Arc<dyn File>>,
    ) -> Result<SegmentFile, SnapshotError> {
        let path = file_path(snapshots, number);
        match open(&path).and_then(|handle| Ok((handle.len()?, handle))) {
            Ok((len, handle)) => Ok(SegmentFile {
                number,
                path,
                streams: AtomicU32::new(0),
                handle,
                len: AtomicU64::new(len),
                is_damaged: AtomicBool::new(false),
                owner: None,
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let reason = "the segment is missing; a node's snapshot file needs the segments \
                              directory that was beside it";
                Err(SnapshotError::damaged(&path, 0, reason))
            }
            Err(error) => Err(SnapshotError::io("open", &path, error)),
        }
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_damaged(&self) {
        if !self.is_damaged.swap(true, Ordering::Relaxed)
            && let Some(disk) = &self.owner
        {
            // Without the file, the next read or scrub finds the damage again.
            let path = self.path.with_extension(DAMAGED_EXTENSION);
            let _best_effort = disk.open(&path, OpenMode::Create);
        }
    }

    /// Marks the file as damaged and returns the error.
    pub(crate) fn damaged(&self, offset: u32, reason: &'static str) -> SnapshotError {
        self.mark_damaged();
        SnapshotError::damaged(&self.path, offset.into(), reason)
    }

    /// Reads and verifies the block of `len` bytes whose frame starts at `offset`.
    pub(crate) fn read_block(&self, offset: u32, len: u32) -> Result<Bytes, SnapshotError> {
        let frame = self.read(offset, LENGTH_BYTES + len)?;
        let block = frame.slice(LENGTH_BYTES as usize..);
        if frame_len(&frame) != Some(len) || blocks::verify(&block).is_err() {
            return Err(self.damaged(offset, "a block does not match its checksum"));
        }
        Ok(block)
    }

    /// Like `read_block`, but also verifies that it is the block that `info` describes.
    pub(crate) fn read_listed_block(
        &self,
        info: &BlockInfo,
    ) -> Result<(Bytes, Block), SnapshotError> {
        let bytes = self.read_block(info.location.offset, info.bytes)?;
        match Block::decode_verified(&bytes) {
            Ok(block) if (block.first(), block.last()) == (info.first, info.last) => {
                Ok((bytes, block))
            }
            _ => Err(self.damaged(info.location.offset, "a block is invalid or misplaced")),
        }
    }

    /// Reads bytes without verifying them. Returns `None` if that fails for any reason.
    pub(crate) fn try_read(&self, offset: u32, len: u32, mode: IoMode) -> Option<Vec<u8>> {
        let mut bytes = vec![0; len as usize];
        self.try_read_into(offset, &mut bytes, mode)
            .then_some(bytes)
    }

    /// Like `try_read`, and returns whether it has filled `buffer`.
    pub(crate) fn try_read_into(&self, offset: u32, buffer: &mut [u8], mode: IoMode) -> bool {
        match mode {
            IoMode::Blocking => self.handle.read_exact_at(offset.into(), buffer).is_ok(),
            IoMode::NonBlocking => self.handle.read_cached_at(offset.into(), buffer),
        }
    }

    /// Starts reading a range into the page cache.
    pub(crate) fn prefetch(&self, offset: u32, len: u32) {
        self.handle.prefetch(offset.into(), len.into());
    }

    pub(super) fn read(&self, offset: u32, len: u32) -> Result<Bytes, SnapshotError> {
        let unreadable = || self.damaged(offset, "the segment is truncated or unreadable");
        if u64::from(offset) + u64::from(len) > self.len() {
            return Err(unreadable());
        }
        let mut bytes = vec![0; len as usize];
        match self.handle.read_exact_at(offset.into(), &mut bytes) {
            Ok(()) => Ok(bytes.into()),
            Err(error) if is_damage(&error) => Err(unreadable()),
            Err(error) => Err(SnapshotError::io("read", &self.path, error)),
        }
    }

    pub(super) fn append(&self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let offset = self.len.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        let written = self.handle.write_at(offset, bytes);
        written.map_err(|error| SnapshotError::io("write", &self.path, error))
    }

    /// Starts writing the last `bytes` to the device.
    pub(super) fn start_writeback(&self, bytes: u64) {
        self.handle.start_writeback(self.len() - bytes, bytes);
    }

    pub(super) fn sync(&self) -> Result<(), SnapshotError> {
        let synced = self.handle.sync_data();
        synced.map_err(|error| SnapshotError::io("sync", &self.path, error))
    }

    fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }
}

/// The segment directory of an open store.
pub(crate) struct SegmentFiles {
    disk: Arc<dyn Disk>,
    snapshots: PathBuf,
    /// The size at which a segment is sealed.
    pub(crate) segment_bytes: u64,
    last_number: AtomicU32,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    open: BTreeMap<u32, Arc<SegmentFile>>,
    /// The segments of every manifest from which the next start may recover.
    listed: BTreeSet<u32>,
}

impl fmt::Debug for SegmentFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(f)
    }
}

impl SegmentFiles {
    /// Opens all segments. `listed` are those that the newest manifest needs.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        snapshots: &Path,
        segment_bytes: u64,
        listed: BTreeSet<u32>,
    ) -> Result<SegmentFiles, SnapshotError> {
        let dir = snapshots.join(DIR);
        let names = match disk.list(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names.map_err(|error| SnapshotError::io("list", &dir, error))?,
        };
        let numbers = |extension: &str| -> BTreeSet<u32> {
            let parts = names.iter().filter_map(|name| name.split_once('.'));
            let stems = parts.filter(|(stem, it)| stem.len() == 10 && *it == extension);
            stems.filter_map(|(stem, _)| stem.parse().ok()).collect()
        };
        let present = numbers(EXTENSION);
        let damaged = numbers(DAMAGED_EXTENSION);
        let last = present.last().max(damaged.last()).max(listed.last());
        let files = SegmentFiles {
            disk,
            snapshots: snapshots.into(),
            segment_bytes,
            last_number: AtomicU32::new(last.copied().unwrap_or(0)),
            state: Mutex::default(),
        };
        files.lock().listed = listed;
        for number in present {
            let file = files.register(number, OpenMode::Read)?;
            let is_damaged = damaged.contains(&number);
            file.is_damaged.store(is_damaged, Ordering::Relaxed);
        }
        Ok(files)
    }

    pub(crate) fn get(&self, info: SegmentInfo) -> Result<Segment, SnapshotError> {
        let file = self.lock().open.get(&info.number).cloned();
        Ok(Segment {
            file: file.ok_or_else(|| missing(&file_path(&self.snapshots, info.number)))?,
            info,
            is_active: false,
        })
    }

    /// Opens every segment of `snapshots` as if it had no outline. It never changes that directory.
    pub(crate) fn open_unlisted(disk: &dyn Disk, snapshots: &Path) -> Vec<Segment> {
        let open = |name: &String| {
            let number = name
                .strip_suffix(EXTENSION)?
                .strip_suffix('.')?
                .parse()
                .ok()?;
            let file = SegmentFile::open(snapshots, number, |path| disk.open(path, OpenMode::Read))
                .ok()?;
            let info = SegmentInfo {
                number,
                blocks_end: file.len().try_into().ok()?,
                ..SegmentInfo::default()
            };
            Some(Segment {
                file: Arc::new(file),
                info,
                is_active: true,
            })
        };
        disk.list(&snapshots.join(DIR))
            .unwrap_or_default()
            .iter()
            .filter_map(open)
            .collect()
    }

    pub(super) fn create(&self) -> Result<Arc<SegmentFile>, SnapshotError> {
        self.register(self.next_number()?, OpenMode::CreateNew)
    }

    /// Moves a sealed segment here from the snapshot directory `from`, and verifies its outline.
    pub(crate) fn adopt(&self, from: &Path, info: SegmentInfo) -> Result<Segment, SnapshotError> {
        let path = file_path(from, info.number);
        let number = self.next_number()?;
        let moved = self.disk.rename(&path, &file_path(&self.snapshots, number));
        moved.map_err(|error| SnapshotError::io("move", &path, error))?;
        let segment = Segment {
            file: self.register(number, OpenMode::Read)?,
            info: SegmentInfo { number, ..info },
            is_active: false,
        };
        segment.stored_outline()?;
        Ok(segment)
    }

    /// Returns the number of a new file, whose directory then exists.
    fn next_number(&self) -> Result<u32, SnapshotError> {
        let dir = self.snapshots.join(DIR);
        let created = self.disk.create_dir_all(&dir);
        created.map_err(|error| SnapshotError::io("create", &dir, error))?;
        Ok(self.last_number.fetch_add(1, Ordering::Relaxed) + 1)
    }

    fn register(&self, number: u32, mode: OpenMode) -> Result<Arc<SegmentFile>, SnapshotError> {
        let file = Arc::new(SegmentFile {
            owner: Some(self.disk.clone()),
            ..SegmentFile::open(&self.snapshots, number, |path| self.disk.open(path, mode))?
        });
        self.lock().open.insert(number, file.clone());
        Ok(file)
    }

    /// Makes the names of all segments durable.
    pub(crate) fn sync_dir(&self) -> Result<(), SnapshotError> {
        if self.lock().open.is_empty() || Bug::DataSegmentNameNotSynced.is_enabled() {
            return Ok(());
        }
        let dir = self.snapshots.join(DIR);
        let synced = self.disk.sync_dir(&dir);
        synced.map_err(|error| SnapshotError::io("sync", &dir, error))
    }

    /// Runs `publish`, which must durably write a manifest of `segments` that supersedes all
    /// others. Calls must not overlap.
    pub(crate) fn list_in_manifest(
        &self,
        segments: &[Segment],
        publish: impl FnOnce() -> Result<PathBuf, SnapshotError>,
    ) -> Result<PathBuf, SnapshotError> {
        let is_closed = |segment: &Segment| !segment.is_active;
        assert!(
            segments.iter().all(is_closed),
            "a manifest lists no segment that may grow"
        );
        self.sync_dir()?;
        let numbers: BTreeSet<u32> = segments.iter().map(|it| it.info.number).collect();
        // After a failure, either manifest may be the newest.
        self.lock().listed.extend(&numbers);
        let published = publish()?;
        self.lock().listed = numbers;
        Ok(published)
    }

    /// Returns the numbers of all files.
    pub(crate) fn numbers(&self) -> BTreeSet<u32> {
        self.lock().open.keys().copied().collect()
    }

    /// Returns the segments that a manifest needs.
    pub(crate) fn listed(&self) -> BTreeSet<u32> {
        self.lock().listed.clone()
    }

    pub(crate) fn has_listed_damage(&self) -> bool {
        let State { open, listed } = &*self.lock();
        listed
            .iter()
            .any(|number| open.get(number).is_none_or(|file| file.is_damaged()))
    }

    /// Returns the total size of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.lock().open.values().map(|file| file.len()).sum()
    }

    /// Removes one file that is no longer needed, and returns whether there was one.
    pub(crate) fn remove_unused(&self) -> Result<bool, SnapshotError> {
        let mut state = self.lock();
        let State { open, listed } = &mut *state;
        let is_unused = |number: &u32, file: &mut Arc<SegmentFile>| {
            Arc::strong_count(file) == 1
                && (!listed.contains(number) || Bug::ListedSegmentRemoved.is_enabled())
        };
        let Some((_, file)) = open.extract_if(.., is_unused).next() else {
            return Ok(false);
        };
        drop(state);
        for path in [&file.path.with_extension(DAMAGED_EXTENSION), &file.path] {
            match self.disk.remove_file(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed.map_err(|error| SnapshotError::io("remove", path, error))?,
            }
        }
        Ok(true)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn file_path(snapshots: &Path, number: u32) -> PathBuf {
    snapshots.join(format!("{DIR}/{number:010}.{EXTENSION}"))
}

fn missing(path: &Path) -> SnapshotError {
    SnapshotError::damaged(path, 0, "the segment is missing")
}
