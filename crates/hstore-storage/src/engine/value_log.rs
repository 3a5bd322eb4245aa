//! Stores large values in append-only files. The engine stores only pointers to them.
//!
//! sled handles large values poorly: it caches recent leaves regardless of its limit, copies a
//! whole leaf when one value changes, and writes each large leaf to a separate file.
//!
//! Invariants:
//! - A value is written to its file before its pointer is returned.
//! - Files from an earlier process are never appended to, so torn writes are harmless.
//! - The caller removes a file only after the engine has flushed the removal of all pointers into
//!   it.
//! - The state is never locked while waiting for the disk, because non-blocking reads lock it too.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use rustix::io::{pwritev, retry_on_intr};

use super::{EngineFault, Extent, IoMode, damaged, io_fault};
use crate::disk::SYNC_BYTES;
use crate::os::with_descriptor;
use crate::platform;

/// A new file is started once the active one reaches this size. Small in tests, to exercise
/// rotation.
const FILE_BYTES: u64 = if cfg!(test) { 32 << 10 } else { 4 << 20 };

const SUFFIX: &str = ".values";

/// The location and checksum of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValuePointer {
    pub(super) file: u64,
    offset: u64,
    len: u32,
    checksum: u32,
}

impl ValuePointer {
    /// The encoded size.
    pub(super) const BYTES: usize = 24;

    pub(super) fn encode(self) -> [u8; ValuePointer::BYTES] {
        let mut bytes = [0; ValuePointer::BYTES];
        bytes[..8].copy_from_slice(&self.file.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.offset.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.len.to_le_bytes());
        bytes[20..].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<ValuePointer> {
        let (file, rest) = bytes.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        Some(ValuePointer {
            file: u64::from_le_bytes(*file),
            offset: u64::from_le_bytes(*offset),
            len: u32::from_le_bytes(*len),
            checksum: u32::from_le_bytes(rest.try_into().ok()?),
        })
    }

    pub(super) fn extent(self) -> Option<Extent> {
        Some(Extent {
            file: self.file.try_into().ok()?,
            offset: self.offset.try_into().ok()?,
            len: self.len,
        })
    }
}

/// The value files of one engine.
#[derive(Debug)]
pub(super) struct ValueLog {
    dir: PathBuf,
    state: RwLock<FileSet>,
}

#[derive(Debug)]
struct FileSet {
    files: BTreeMap<u64, ValueFile>,
    /// The file that new values are appended to.
    active: Option<u64>,
}

#[derive(Debug)]
struct ValueFile {
    file: Arc<File>,
    bytes: u64,
    /// The number of bytes that the engine still references.
    live: u64,
}

impl ValueLog {
    /// Opens the value files in `dir`, creating it if needed. Existing values count as garbage
    /// until they are passed to [`ValueLog::mark_live`].
    pub(super) fn open(dir: PathBuf) -> Result<ValueLog, EngineFault> {
        fs::create_dir_all(&dir).map_err(|source| io_fault("create", source))?;
        let mut state = FileSet {
            files: BTreeMap::new(),
            active: None,
        };
        for entry in
            with_descriptor(|| fs::read_dir(&dir)).map_err(|source| io_fault("list", source))?
        {
            let name = entry
                .map_err(|source| io_fault("list", source))?
                .file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(SUFFIX));
            let Some(number) = number.and_then(|number| number.parse().ok()) else {
                continue;
            };
            let info = ValueFile::open(&file_path(&dir, number), false);
            let info = info.map_err(|source| io_fault("open", source))?;
            state.files.insert(number, info);
        }
        Ok(ValueLog {
            dir,
            state: RwLock::new(state),
        })
    }

    fn lock(&self) -> RwLockWriteGuard<'_, FileSet> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_shared(&self) -> RwLockReadGuard<'_, FileSet> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks a value that was written before `open` as live.
    pub(super) fn mark_live(&self, pointer: ValuePointer) -> Result<(), EngineFault> {
        let mut state = self.lock();
        let info = state.files.get_mut(&pointer.file);
        let end = pointer.offset.checked_add(u64::from(pointer.len));
        let info = info.filter(|info| end.is_some_and(|end| end <= info.bytes));
        info.ok_or_else(corrupt_value)?.live += u64::from(pointer.len);
        Ok(())
    }

    /// Appends values and returns their pointers, in the same order. Callers must serialize writes.
    pub(super) fn append(&self, mut values: &[Bytes]) -> Result<Vec<ValuePointer>, EngineFault> {
        let mut pointers = Vec::with_capacity(values.len());
        while !values.is_empty() {
            let (number, file, start) = self.active_file()?;
            let step_end = (start + 1).next_multiple_of(SYNC_BYTES).min(FILE_BYTES);
            let mut end = start;
            let mut slices = Vec::new();
            while end < step_end
                && let Some(value) = values.split_off_first()
            {
                pointers.push(ValuePointer {
                    file: number,
                    offset: end,
                    len: value.len() as u32,
                    checksum: crc32c::crc32c(value),
                });
                slices.push(IoSlice::new(value));
                end += value.len() as u64;
            }
            write_all_vectored_at(&file, &mut slices, start)
                .map_err(|source| io_fault("write to", source))?;
            // Not needed for durability, but accumulated dirty pages would stall WAL syncs (see
            // `disk/large_file.rs`).
            if end >= step_end {
                file.sync_data()
                    .map_err(|source| io_fault("sync", source))?;
            }
            if let Some(info) = self.lock().files.get_mut(&number) {
                info.bytes = end;
                info.live += end - start;
            }
        }
        Ok(pointers)
    }

    /// Returns the number, handle and length of the active file, starting a new file if needed.
    /// Callers must serialize writes.
    fn active_file(&self) -> Result<(u64, Arc<File>, u64), EngineFault> {
        let state = self.lock_shared();
        let active = state
            .active
            .and_then(|number| Some((number, state.files.get(&number)?)));
        if let Some((number, info)) = active.filter(|(_, info)| info.bytes < FILE_BYTES) {
            return Ok((number, Arc::clone(&info.file), info.bytes));
        }
        let number = state.files.last_key_value().map_or(1, |(last, _)| last + 1);
        drop(state);
        let info = ValueFile::open(&file_path(&self.dir, number), true);
        let info = info.map_err(|source| io_fault("create a file in", source))?;
        let file = Arc::clone(&info.file);
        let mut state = self.lock();
        state.files.insert(number, info);
        state.active = Some(number);
        Ok((number, file, 0))
    }

    /// Reads and verifies a value. Returns `None` if its file was removed after the value was
    /// deleted.
    pub(super) fn read(&self, pointer: ValuePointer) -> Result<Option<Bytes>, EngineFault> {
        let Some(file) = self.file(pointer.file) else {
            return Ok(None);
        };
        let mut value = vec![0; pointer.len as usize];
        match file.read_exact_at(&mut value, pointer.offset) {
            Ok(()) if crc32c::crc32c(&value) == pointer.checksum => Ok(Some(value.into())),
            Ok(()) => Err(corrupt_value()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(corrupt_value()),
            Err(source) => Err(io_fault("read", source)),
        }
    }

    /// Reads an extent without verifying it.
    pub(super) fn read_extent(&self, extent: Extent, mode: IoMode) -> Option<Vec<u8>> {
        let number = u64::from(extent.file);
        let offset = u64::from(extent.offset);
        let mut bytes = vec![0; extent.len as usize];
        let is_complete = match mode {
            IoMode::Blocking => self.file(number)?.read_exact_at(&mut bytes, offset).is_ok(),
            IoMode::NonBlocking => {
                // Borrow the handle under the lock: closing the last one of a removed file blocks.
                let state = self.lock_shared();
                let file = &state.files.get(&number)?.file;
                platform::read_cached_at(file, offset, &mut bytes)
            }
        };
        is_complete.then_some(bytes)
    }

    fn file(&self, number: u64) -> Option<Arc<File>> {
        Some(Arc::clone(&self.lock_shared().files.get(&number)?.file))
    }

    /// Returns the path of a value's file and its offset there.
    pub(super) fn locate(&self, pointer: ValuePointer) -> (PathBuf, u64) {
        (file_path(&self.dir, pointer.file), pointer.offset)
    }

    /// Marks a value as garbage.
    pub(super) fn release(&self, pointer: ValuePointer) {
        if let Some(info) = self.lock().files.get_mut(&pointer.file) {
            info.live = info.live.saturating_sub(u64::from(pointer.len));
        }
    }

    /// Returns the files with no live values, except the active file.
    pub(super) fn dead_files(&self) -> Vec<u64> {
        let state = self.lock_shared();
        let dead = state.files.iter().filter(|(_, info)| info.live == 0);
        let numbers = dead.map(|(number, _)| *number);
        numbers
            .filter(|number| state.active != Some(*number))
            .collect()
    }

    /// Removes files. The engine must have no pointers into them, even after a crash.
    pub(super) fn remove(&self, dead: &[u64]) -> Result<(), EngineFault> {
        for number in dead {
            let info = self.lock().files.remove(number);
            fs::remove_file(file_path(&self.dir, *number))
                .map_err(|source| io_fault("remove a file from", source))?;
            drop(info);
        }
        Ok(())
    }

    /// Returns the total size of all files.
    pub(super) fn bytes(&self) -> u64 {
        self.lock_shared()
            .files
            .values()
            .map(|info| info.bytes)
            .sum()
    }
}

impl ValueFile {
    fn open(path: &Path, create: bool) -> io::Result<ValueFile> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(create);
        let file = with_descriptor(|| options.open(path))?;
        platform::ignore_access_time(&file);
        Ok(ValueFile {
            bytes: file.metadata()?.len(),
            file: Arc::new(file),
            live: 0,
        })
    }
}

fn write_all_vectored_at(
    file: &File,
    mut slices: &mut [IoSlice<'_>],
    mut offset: u64,
) -> io::Result<()> {
    while !slices.is_empty() {
        let written = retry_on_intr(|| pwritev(file, slices, offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut slices, written);
        offset += written as u64;
    }
    Ok(())
}

fn file_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number}{SUFFIX}"))
}

fn corrupt_value() -> EngineFault {
    damaged("a stored value is missing or corrupt")
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn batch_spans_files_and_partial_writes() {
        let dir = tempfile::tempdir().unwrap();
        let log = ValueLog::open(dir.path().to_owned()).unwrap();
        // A file holds more of these values than one system call accepts.
        let values = (0..3000_u128).map(|n| Bytes::copy_from_slice(&n.to_le_bytes()));
        let values: Vec<Bytes> = values.collect();
        let pointers = log.append(&values).unwrap();
        let read = pointers.iter().map(|it| log.read(*it).unwrap().unwrap());
        assert_eq!(read.collect::<Vec<_>>(), values);
        assert_eq!((pointers[2999].file, log.bytes()), (2, 3000 * 16));
    }
}
