//! The [`Disk`] implementation for real files, the data directory lock, and atomic file replacement.
//!
//! Directories are created with mode 0700 and files with 0600. This module never interprets file
//! contents and never retries a failed sync.

#![allow(
    clippy::disallowed_methods,
    reason = "this module is the storage crate's interface to the operating system"
)]

mod descriptors;
mod lock;
mod mirrored;
mod replacement;

use std::{
    ffi::OsString,
    fs, io,
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::fs::statvfs;

pub use self::descriptors::has_run_out_of_descriptors;
pub(crate) use self::descriptors::with_descriptor;
pub use self::lock::{DirectoryLock, LockError};
pub use self::mirrored::MirroredFile;
pub use self::replacement::{FileReplacement, replace_file};
use crate::disk::{Disk, File, OpenMode, open_evicted};
use crate::platform;

/// The write size for zero-filling on file systems that cannot reserve space.
const ZEROS_BYTES: usize = 1 << 20;

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDisk;

struct OsFile(fs::File);

impl OsDisk {
    /// Creates a handle to the file system.
    pub fn new() -> Self {
        OsDisk
    }

    /// Locks a data directory until the returned guard is dropped, creating it if needed.
    pub fn lock(&self, dir: &Path) -> Result<DirectoryLock, LockError> {
        self.create_dir_all(dir).map_err(|source| LockError::Io {
            path: dir.into(),
            source,
        })?;
        DirectoryLock::acquire(dir)
    }
}

impl Disk for OsDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options
            .read(true)
            .write(mode != OpenMode::Read)
            .create(mode == OpenMode::Create)
            .create_new(mode == OpenMode::CreateNew)
            .mode(0o600);
        let file = with_descriptor(|| options.open(path))?;
        platform::ignore_access_time(&file);
        Ok(Arc::new(OsFile(file)))
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        platform::open_direct(path).or_else(|_unsupported| open_evicted(self, path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in with_descriptor(|| fs::read_dir(dir))? {
            // hstore never creates or opens files with non-UTF-8 names.
            if let Ok(name) = OsString::into_string(entry?.file_name()) {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() {
            return Ok(());
        }
        let parent = parent_of(dir);
        self.create_dir_all(&parent)?;
        match fs::DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
            result => result?,
        }
        self.sync_dir(&parent)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        with_descriptor(|| fs::remove_dir_all(dir))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        with_descriptor(|| fs::File::open(dir))?.sync_all()
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = statvfs(dir)?;
        if stat.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

impl File for OsFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            match self.0.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(bytes) => done += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> bool {
        platform::read_cached_at(&self.0, offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let old = self.len()?;
        if len <= old || platform::allocate(&self.0, old, len - old)? {
            return Ok(());
        }
        self.write_zeros(old, len)
    }

    fn link_count(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.nlink())
    }

    fn evict(&self, offset: u64, len: u64) {
        platform::evict(&self.0, offset, len);
    }

    fn prefetch(&self, offset: u64, len: u64) {
        platform::prefetch(&self.0, offset, len);
    }

    fn start_writeback(&self, offset: u64, len: u64) {
        platform::evict(&self.0, offset, len);
    }
}

impl OsFile {
    fn write_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        let zeros = vec![0; ZEROS_BYTES];
        let mut offset = from;
        while offset < to {
            let bytes = (to - offset).min(ZEROS_BYTES as u64);
            self.write_at(offset, &zeros[..bytes as usize])?;
            offset += bytes;
        }
        Ok(())
    }
}

/// Returns the parent directory, which is `.` for a bare file name.
fn parent_of(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => PathBuf::from("."),
        Some(parent) => parent.to_path_buf(),
        None => PathBuf::from("/"),
    }
}
