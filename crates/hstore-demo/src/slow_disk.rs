//! A disk wrapper that delays or blocks the syncs of a demo node.
//!
//! Syncs are postponed but never skipped, so acknowledged writes remain durable.
//!
//! Invariants:
//! - Only nodes started by the demo use this wrapper (docs/adr/0017).
//! - A waiting sync proceeds as soon as the mode returns to `Free`.

use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hstore_storage::disk::{Disk, File, OpenMode};
use serde::{Deserialize, Serialize};

pub(super) const SYNC_DELAY: Duration = Duration::from_millis(300);

/// The fault injected into a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DiskMode {
    /// No fault.
    #[default]
    Free,
    /// Every sync is delayed by [`SYNC_DELAY`].
    Slow,
    /// Syncs block until the mode changes.
    Stuck,
}

impl DiskMode {
    /// Returns the name that is sent over the control socket.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            DiskMode::Free => "free",
            DiskMode::Slow => "slow",
            DiskMode::Stuck => "stuck",
        }
    }

    pub(super) fn parse(name: &str) -> Option<DiskMode> {
        let all = [DiskMode::Free, DiskMode::Slow, DiskMode::Stuck];
        all.into_iter().find(|mode| mode.as_str() == name)
    }
}

/// Delays syncs according to the current [`DiskMode`].
#[derive(Debug, Default)]
pub(crate) struct SyncThrottle {
    mode: Mutex<DiskMode>,
    changed: Condvar,
}

impl SyncThrottle {
    pub(super) fn set(&self, mode: DiskMode) {
        *self.mode() = mode;
        self.changed.notify_all();
    }

    /// Blocks until a sync may proceed.
    fn wait(&self) {
        let deadline = Instant::now() + SYNC_DELAY;
        let mut mode = self.mode();
        loop {
            let remaining = match *mode {
                DiskMode::Free => return,
                DiskMode::Slow => deadline.saturating_duration_since(Instant::now()),
                DiskMode::Stuck => Duration::MAX,
            };
            if remaining.is_zero() {
                return;
            }
            let waited = self.changed.wait_timeout(mode, remaining);
            mode = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn mode(&self) -> MutexGuard<'_, DiskMode> {
        self.mode.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A disk whose syncs wait for a [`SyncThrottle`].
#[derive(Clone, Debug)]
pub(crate) struct ThrottledDisk<D> {
    disk: D,
    throttle: Arc<SyncThrottle>,
}

impl<D> ThrottledDisk<D> {
    pub(crate) fn new(disk: D, throttle: Arc<SyncThrottle>) -> ThrottledDisk<D> {
        ThrottledDisk { disk, throttle }
    }
}

struct ThrottledFile {
    file: Arc<dyn File>,
    throttle: Arc<SyncThrottle>,
}

impl<D: Disk> Disk for ThrottledDisk<D> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(ThrottledFile {
            file: self.disk.open(path, mode)?,
            throttle: Arc::clone(&self.throttle),
        }))
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.disk.open_uncached(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.throttle.wait();
        self.disk.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_bytes(dir)
    }
}

impl File for ThrottledFile {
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
        self.throttle.wait();
        self.file.sync_data()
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

    fn evict(&self, offset: u64, len: u64) {
        self.file.evict(offset, len);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{RecvTimeoutError, channel};

    use hstore_storage::disk::memory::MemoryDisk;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[test]
    fn slow_disk_delays_sync_and_stuck_disk_blocks_it() {
        let throttle = Arc::new(SyncThrottle::default());
        let disk = ThrottledDisk::new(MemoryDisk::new(), Arc::clone(&throttle));
        disk.create_dir_all(Path::new("/d")).unwrap();
        let file = disk.open(Path::new("/d/f"), OpenMode::Create).unwrap();
        file.write_at(0, b"x").unwrap();
        file.sync_data().unwrap();

        throttle.set(DiskMode::Slow);
        let started_at = Instant::now();
        file.sync_data().unwrap();
        assert!(started_at.elapsed() >= SYNC_DELAY);

        throttle.set(DiskMode::Stuck);
        let (done, synced) = channel();
        let stuck = std::thread::spawn(move || done.send(file.sync_data().is_ok()));
        let early = synced.recv_timeout(Duration::from_millis(50));
        assert_eq!(early, Err(RecvTimeoutError::Timeout));
        throttle.set(DiskMode::Free);
        assert_eq!(synced.recv_timeout(TIMEOUT), Ok(true));
        stuck.join().unwrap().unwrap();
    }

    #[test]
    fn disk_mode_names_round_trip() {
        for mode in [DiskMode::Free, DiskMode::Slow, DiskMode::Stuck] {
            assert_eq!(DiskMode::parse(mode.as_str()), Some(mode));
        }
        assert_eq!(DiskMode::parse("broken"), None);
    }
}
