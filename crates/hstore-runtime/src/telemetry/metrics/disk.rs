//! A disk wrapper that records sync latency and free space.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use hstore_storage::disk::{Disk, File, OpenMode};

use super::{FILE_SYNC, Histogram, LOG_SYNC};

/// The WAL's subdirectory in the data directory.
const WAL_DIR: &str = "wal";

static FREE_BYTES: AtomicU64 = AtomicU64::new(0);
static TOTAL_BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns the free and the total bytes of the data's file system, as of the node's last periodic
/// check. A scrape thus never waits for a hung disk.
pub fn disk_space() -> Option<(u64, u64)> {
    let total = TOTAL_BYTES.load(Ordering::Acquire);
    (total > 0).then(|| (FREE_BYTES.load(Ordering::Relaxed), total))
}

/// A disk that records the latency of file syncs.
pub struct MeteredDisk(pub Arc<dyn Disk>);

struct MeteredFile {
    file: Arc<dyn File>,
    syncs: &'static Histogram<14>,
}

impl Disk for MeteredDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = self.0.open(path, mode)?;
        let parent = path.parent().and_then(Path::file_name);
        let syncs = if parent.is_some_and(|name| name == WAL_DIR) {
            &LOG_SYNC
        } else {
            &FILE_SYNC
        };
        Ok(Arc::new(MeteredFile { file, syncs }))
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.open_uncached(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.remove_dir_all(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let free = self.0.free_bytes(dir)?;
        FREE_BYTES.store(free, Ordering::Relaxed);
        if let Ok(stats) = rustix::fs::statvfs(dir) {
            TOTAL_BYTES.store(
                stats.f_blocks.saturating_mul(stats.f_frsize),
                Ordering::Release,
            );
        }
        Ok(free)
    }
}

impl File for MeteredFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buffer)
    }

    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> bool {
        self.file.read_cached_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        let started_at = Instant::now();
        let synced = self.file.sync_data();
        self.syncs.record(started_at.elapsed());
        synced
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn link_count(&self) -> io::Result<u64> {
        self.file.link_count()
    }

    fn prefetch(&self, offset: u64, len: u64) {
        self.file.prefetch(offset, len);
    }

    fn start_writeback(&self, offset: u64, len: u64) {
        self.file.start_writeback(offset, len);
    }

    fn evict(&self, offset: u64, len: u64) {
        self.file.evict(offset, len);
    }
}

#[cfg(test)]
mod tests {
    use hstore_storage::disk::memory::MemoryDisk;

    use super::*;

    #[test]
    fn wal_syncs_are_recorded_separately() {
        let disk = MeteredDisk(Arc::new(MemoryDisk::new()));
        for (path, log, other) in [("/data/wal/1.wal", 1, 0), ("/data/snapshots/1", 1, 1)] {
            disk.create_dir_all(Path::new(path).parent().unwrap())
                .unwrap();
            let file = disk.open(Path::new(path), OpenMode::Create).unwrap();
            file.write_at(0, b"x").unwrap();
            file.sync_data().unwrap();
            assert_eq!(LOG_SYNC.snapshot().count, log, "{path}");
            assert_eq!(FILE_SYNC.snapshot().count, other, "{path}");
            assert_eq!(file.len().unwrap(), 1);
        }
    }
}
