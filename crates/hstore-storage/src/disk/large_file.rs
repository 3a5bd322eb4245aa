//! Writes and removes large files incrementally, so that they do not stall WAL syncs.
//!
//! A file system writes or frees all accumulated data at once, and other syncs wait meanwhile. WAL
//! sync latency, measured on ext4 with `discard`:
//!
//! - While another file is written at 8 MB/s, p99.9 is 1.8 ms if that file is synced every MiB, 0.8
//!   ms every 256 KiB, and 0.5 ms every 64 KiB.
//! - While 256 MiB are removed at once, a sync takes up to 100 ms. p99.9 is 8 ms with steps of 16
//!   MiB, 3 ms with 4 MiB, and 1.3 ms with 1 MiB (0.2 s in total).
//! - Asynchronous writeback (`posix_fadvise`) is worst, at up to 270 ms.
//!
//! Offline commands have no WAL to protect. They use asynchronous writeback, which overlaps with
//! their other work, and sync once at the end.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Disk, File, OpenMode};

/// Writers of large files sync each time they have written this many bytes.
pub(crate) const SYNC_BYTES: u64 = 128 << 10;

/// Offline writers start writeback each time they have written this many bytes.
pub(crate) const WRITEBACK_BYTES: u64 = 4 << 20;

const SHRINK_STEP_BYTES: u64 = 1 << 20;

/// Removes files from `dir`. They are durably unlinked before they are truncated, so a crash never
/// leaves a partial file under its name. A file that is already missing is skipped.
pub(crate) fn remove_large(disk: &dyn Disk, dir: &Path, names: &[String]) -> io::Result<()> {
    let paths: Vec<PathBuf> = names.iter().map(|name| dir.join(name)).collect();
    let mut files: Vec<Arc<dyn File>> = Vec::new();
    for path in &paths {
        match disk.open(path, OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => files.push(file?),
        }
        disk.remove_file(path)?;
    }
    if !files.is_empty() {
        disk.sync_dir(dir)?;
    }
    files.iter().try_for_each(|file| shrink(file.as_ref()))
}

/// Frees the space of an unlinked file, unless another link still needs its contents.
fn shrink(file: &dyn File) -> io::Result<()> {
    if file.link_count()? > 0 {
        return Ok(());
    }
    shrink_in_steps(file.len()?, |len| {
        file.set_len(len)?;
        file.sync_data()
    })
}

/// Shrinks a file of `len` bytes until at most one step is left. `truncate` must durably set the
/// length.
fn shrink_in_steps(mut len: u64, truncate: impl Fn(u64) -> io::Result<()>) -> io::Result<()> {
    while len > SHRINK_STEP_BYTES {
        len -= SHRINK_STEP_BYTES;
        truncate(len)?;
    }
    Ok(())
}

/// A large unlinked file that frees its space in steps when dropped. This blocks the thread that
/// drops it.
pub(crate) struct UnlinkedFile(pub(crate) Arc<dyn File>);

impl Drop for UnlinkedFile {
    fn drop(&mut self) {
        // On failure, the remaining space is freed all at once when the file is closed.
        let _best_effort = shrink(self.0.as_ref());
    }
}

impl File for UnlinkedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.allocate(len)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::super::memory::MemoryDisk;
    use super::*;

    #[test]
    fn unlinked_file_shrinks_on_drop() {
        let disk = MemoryDisk::new();
        disk.create_dir_all(Path::new("/node")).unwrap();
        let path = Path::new("/node/spool");
        let file = disk.open(path, OpenMode::CreateNew).unwrap();
        let observer = disk.open(path, OpenMode::Read).unwrap();
        disk.remove_file(path).unwrap();
        file.set_len(3 * SHRINK_STEP_BYTES + 1).unwrap();
        drop(UnlinkedFile(file));
        assert_eq!(observer.len().unwrap(), 1);
    }
}
