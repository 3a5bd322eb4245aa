//! The file system interface and its durability contract.
//!
//! All durable data (WAL, snapshots, identity) goes through [`Disk`], so the same code runs on real
//! files (`os::OsDisk`) and on [`memory::MemoryDisk`], which simulates the loss of unsynced data.
//! This module never interprets file contents.
//!
//! The durability contract on power loss:
//! 1. A file's contents and length survive as of its last successful [`File::sync_data`].
//! 2. Creating, renaming or removing a file is durable once [`Disk::sync_dir`] returns for its
//!    directory. Syncing a file does not make its name durable.
//! 3. Directories are durable once [`Disk::create_dir_all`] returns.
//! 4. Any subset of the other changes may survive: a 512-byte sector of an unsynced write without
//!    its neighbors, or a directory change without earlier ones. Sector writes and renames are
//!    atomic.
//! 5. After a failed write or sync, the file's unsynced bytes are in an unknown state, even if a
//!    later sync succeeds. The caller must stop using the file.

mod large_file;
pub mod memory;
mod small_file;

use std::{io, path::Path, sync::Arc};

use hstore_core::error::ErrorCode;

pub(crate) use self::large_file::{SYNC_BYTES, UnlinkedFile, WRITEBACK_BYTES, remove_large};
pub use self::small_file::{read_file, write_file};

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Read-only. The file must exist.
    Read,
    /// Read and write. The file must exist.
    Write,
    /// Read and write. Creates an empty file if none exists.
    Create,
    /// Read and write. The file must not exist yet.
    CreateNew,
}

/// A file system. Paths are used as given, and all methods may be called from any thread.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file. A new file's name is durable only after [`Disk::sync_dir`].
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;

    /// Opens a file for reads that come from the device instead of a cache, as far as possible.
    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        open_evicted(self, path)
    }

    /// Returns the names of the files and subdirectories in `dir`, in byte order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Durably creates a directory and its parents. Succeeds if it already exists.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Atomically renames a file or directory, replacing any file at `to`. Durable after
    /// [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Unlinks a file. Open handles remain usable.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory recursively. Not atomic.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Returns whether a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Makes the entries of a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the space available on the file system that contains `dir`, or `u64::MAX` if it
    /// reports no size.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
}

/// An open file. Reads may run concurrently with writes from other threads.
pub trait File: Send + Sync {
    /// Reads at `offset` until the buffer is full or the file ends. Returns the number of bytes
    /// read.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Fills `buffer` from `offset` if that is possible without waiting for the device.
    fn read_cached_at(&self, _offset: u64, _buffer: &mut [u8]) -> bool {
        false
    }

    /// Writes all bytes at an offset, growing the file as needed.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes all bytes written so far, and the length, durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Truncates the file or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Extends the file to `len` with zeros and reserves the space, so that writes within it cannot
    /// run out of disk space. Never shrinks the file.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Returns the number of hard links to the file, or 0 if the disk has no hard links.
    fn link_count(&self) -> io::Result<u64> {
        Ok(0)
    }

    /// Hints that the next read of a range should come from the device instead of a cache.
    fn evict(&self, _offset: u64, _len: u64) {}

    /// Hints that a range will be read soon, without waiting for the device.
    fn prefetch(&self, _offset: u64, _len: u64) {}

    /// Hints that a range should be written to the device, without waiting for that.
    fn start_writeback(&self, _offset: u64, _len: u64) {}

    /// Returns whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills `buffer` from `offset`, or fails with [`io::ErrorKind::UnexpectedEof`].
    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        if self.read_at(offset, buffer)? == buffer.len() {
            Ok(())
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }
}

/// Opens a file and evicts all of it, because the kernel keeps a page that is only partly evicted.
pub(crate) fn open_evicted(disk: &(impl Disk + ?Sized), path: &Path) -> io::Result<Arc<dyn File>> {
    let file = disk.open(path, OpenMode::Read)?;
    file.evict(0, file.len()?);
    Ok(file)
}

/// Returns whether freeing space would resolve `error`.
pub(crate) fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// Returns whether a read failed because the device or the file system has lost the data.
pub fn is_unreadable(error: &io::Error) -> bool {
    error
        .raw_os_error()
        .is_some_and(|code| crate::platform::UNREADABLE_CODES.contains(&code))
}

/// Returns whether `error` is ENFILE or EMFILE, which says nothing about the disk.
pub fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(23 | 24))
}

/// Returns the code of a failed file operation. `DataUnusable` is a shortage of descriptors.
pub fn io_code(error: &io::Error) -> ErrorCode {
    if is_full(error) {
        ErrorCode::DiskFull
    } else if lacks_descriptors(error) {
        ErrorCode::DataUnusable
    } else {
        ErrorCode::DiskFailed
    }
}
