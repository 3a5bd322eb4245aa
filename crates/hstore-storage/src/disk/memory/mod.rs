//! An in-memory disk with crash simulation and fault injection.
//!
//! It must provide no guarantees beyond the durability contract in [`crate::disk`]. Any subset of
//! unsynced sectors, lengths and directory changes may survive a crash. A seed selects the subset,
//! so runs are reproducible.
//!
//! Invariants:
//! 1. After a crash, the directory entries are `durable` plus any subset of `pending`, applied in
//!    order.
//! 2. After `crash` or `kill`, the old disk and its open files always fail, so leftover tasks of
//!    the old process cannot write to the files of the new one.

mod faults;
mod inode;
pub(crate) mod rng;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

pub use self::faults::{Fault, Operation};
use self::{faults::FaultInjector, inode::Inode, rng::Rng};
use super::{Disk, File, OpenMode};

/// The free space reported by a disk without a capacity limit.
const FREE_BYTES_UNBOUNDED: u64 = 1 << 50;

const EIO: i32 = 5;

type InodeRef = Arc<Mutex<Inode>>;

/// An atomic change to directory entries. `None` removes the entry.
type DirChange = Vec<(PathBuf, Option<InodeRef>)>;

#[derive(Default)]
struct DiskState {
    names: BTreeMap<PathBuf, InodeRef>,
    dirs: BTreeSet<PathBuf>,
    durable: BTreeMap<PathBuf, InodeRef>,
    pending: Vec<DirChange>,
    capacity: Option<u64>,
    faults: FaultInjector,
    detached: bool,
    open_errno: Option<i32>,
}

/// A cheap fingerprint of the durable contents of a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edition {
    files: Vec<(PathBuf, u64)>,
    dirs: BTreeSet<PathBuf>,
}

/// An in-memory disk. Clones are cheap and share the same contents.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<DiskState>>,
}

struct MemoryFile {
    state: Arc<Mutex<DiskState>>,
    node: InodeRef,
    writable: bool,
}

impl MemoryDisk {
    /// Creates an empty disk with no capacity limit or faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power loss. The returned disk has all synced changes and a subset of the others,
    /// selected by `seed`. This disk and its open files fail from now on.
    #[must_use]
    pub fn crash(&self, seed: u64) -> MemoryDisk {
        let mut rng = Rng::new(seed);
        let mut old = lock(&self.state);
        old.detached = true;
        let mut surviving = std::mem::take(&mut old.durable);
        // Keep none, all or a random subset of the directory changes, as for sectors.
        let mode = rng.below(4);
        for change in std::mem::take(&mut old.pending) {
            let keep = match mode {
                0 => false,
                1 => true,
                _ => rng.next_bool(),
            };
            if keep {
                apply(&mut surviving, change);
            }
        }
        old.fork(&surviving, |inode| inode.crash(&mut rng))
    }

    /// Simulates a process crash. The returned disk has all writes, but unsynced ones remain
    /// unsynced. This disk and its open files fail from now on.
    #[must_use]
    pub fn kill(&self) -> MemoryDisk {
        let mut old = lock(&self.state);
        let mut new = std::mem::take(&mut *old);
        old.detached = true;
        new.faults = FaultInjector::default();
        Self::from_state(new)
    }

    /// Returns an independent copy of the current contents, with everything synced.
    #[must_use]
    pub fn copy(&self) -> MemoryDisk {
        let state = lock(&self.state);
        state.fork(&state.names, |inode| {
            let mut inode = inode.clone();
            inode.sync();
            inode
        })
    }

    /// Returns an independent copy of only the synced contents, which are certain to survive a
    /// power loss.
    #[must_use]
    pub fn synced_copy(&self) -> MemoryDisk {
        let state = lock(&self.state);
        state.fork(&state.durable, Inode::synced)
    }

    /// Returns a fingerprint of the synced contents. Equal fingerprints imply that
    /// [`MemoryDisk::synced_copy`] yields the same contents.
    pub fn synced_edition(&self) -> Edition {
        let state = lock(&self.state);
        let edition = |(path, node): (&PathBuf, &InodeRef)| (path.clone(), lock(node).edition());
        Edition {
            files: state.durable.iter().map(edition).collect(),
            dirs: state.dirs.clone(),
        }
    }

    /// Allows `operations` more operations, then cuts the power during the next one. An interrupted
    /// write stores half of its bytes, and an interrupted sync may persist any subset. All later
    /// operations fail; [`MemoryDisk::crash`] returns the surviving contents.
    pub fn cut_power_after(&self, operations: u64) {
        lock(&self.state).faults.cut_power_after(operations);
    }

    /// Returns whether the disk is unusable after a scheduled power cut, a crash or a kill.
    pub fn is_offline(&self) -> bool {
        let state = lock(&self.state);
        state.detached || state.faults.is_powered_off()
    }

    /// Makes the `nth` upcoming operation of this kind fail once (1 is the next). A failed write
    /// stores half of its bytes. Data covered by a failed sync never becomes durable.
    pub fn fail(&self, operation: Operation, nth: u64, fault: Fault) {
        lock(&self.state).faults.schedule(operation, nth, fault);
    }

    /// Makes every `open` fail with this OS error, until the next crash or kill.
    pub fn fail_opens(&self, errno: i32) {
        lock(&self.state).open_errno = Some(errno);
    }

    /// Returns the number of operations of this kind so far.
    pub fn count(&self, operation: Operation) -> u64 {
        lock(&self.state).faults.count(operation)
    }

    /// Returns the number of operations that failed because of a scheduled fault, a full disk or a
    /// power cut. The count resets on each crash or kill.
    pub fn faults(&self) -> u64 {
        lock(&self.state).faults.injected()
    }

    /// Limits the total size of all files. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        lock(&self.state).capacity = bytes;
    }

    /// Flips the bits of `mask` in a stored byte. Returns false if the byte does not exist.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) -> bool {
        let state = lock(&self.state);
        let Some(node) = state.names.get(path) else {
            return false;
        };
        let mut inode = lock(node);
        let in_bounds = offset < inode.len();
        if in_bounds {
            inode.flip(offset, mask);
        }
        in_bounds
    }

    /// Makes reads of the sector at `offset` fail with `EIO`, until it is written again. Returns
    /// false if the file does not exist.
    pub fn make_unreadable(&self, path: &Path, offset: u64) -> bool {
        let node = lock(&self.state).names.get(path).cloned();
        node.inspect(|node| lock(node).make_unreadable(offset))
            .is_some()
    }

    fn from_state(state: DiskState) -> Self {
        MemoryDisk {
            state: Arc::new(Mutex::new(state)),
        }
    }

    fn state(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        lock_online(&self.state)
    }

    /// Counts a directory operation and returns the locked state, or the injected error.
    fn begin_dir_operation(&self, operation: Operation) -> io::Result<MutexGuard<'_, DiskState>> {
        let mut state = self.state()?;
        match state.faults.check(operation) {
            Some(fault) => Err(fault.error()),
            None => Ok(state),
        }
    }
}

impl DiskState {
    /// Returns an independent, fully synced disk with a `copy` of each of `files`, made in order.
    fn fork(
        &self,
        files: &BTreeMap<PathBuf, InodeRef>,
        mut copy: impl FnMut(&Inode) -> Inode,
    ) -> MemoryDisk {
        let mut names = BTreeMap::new();
        let mut dirs = self.dirs.clone();
        for (path, node) in files {
            names.insert(path.clone(), Arc::new(Mutex::new(copy(&lock(node)))));
            dirs.extend(path.ancestors().skip(1).map(Path::to_path_buf));
        }
        MemoryDisk::from_state(DiskState {
            durable: names.clone(),
            names,
            dirs,
            capacity: self.capacity,
            ..DiskState::default()
        })
    }

    fn change(&mut self, change: DirChange) {
        apply(&mut self.names, change.clone());
        self.pending.push(change);
    }

    fn is_dir(&self, path: &Path) -> bool {
        path.parent().is_none() || path.as_os_str().is_empty() || self.dirs.contains(path)
    }

    fn used_bytes(&self) -> u64 {
        self.names.values().map(|node| lock(node).len()).sum()
    }

    fn check_capacity(&mut self, growth: u64) -> io::Result<()> {
        match self.capacity {
            Some(capacity) if growth > 0 && self.used_bytes() + growth > capacity => {
                Err(self.faults.disk_full())
            }
            _ => Ok(()),
        }
    }
}

impl Disk for MemoryDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.state()?;
        if let Some(errno) = state.open_errno {
            return Err(io::Error::from_raw_os_error(errno));
        }
        let node = match (state.names.get(path), mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(node), _) => node.clone(),
            (None, OpenMode::Read | OpenMode::Write) => return Err(io::ErrorKind::NotFound.into()),
            (None, OpenMode::Create | OpenMode::CreateNew) => {
                if !path.parent().is_some_and(|parent| state.is_dir(parent)) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                if let Some(fault) = state.faults.check(Operation::Folder) {
                    return Err(fault.error());
                }
                let node = InodeRef::default();
                state.change(vec![(path.into(), Some(node.clone()))]);
                node
            }
        };
        let writable = mode != OpenMode::Read;
        Ok(Arc::new(MemoryFile {
            state: self.state.clone(),
            node,
            writable,
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state()?;
        if !state.is_dir(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let names: BTreeSet<&str> = state
            .names
            .keys()
            .chain(&state.dirs)
            .filter(|path| path.parent() == Some(dir))
            .filter_map(|path| path.file_name()?.to_str())
            .collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.begin_dir_operation(Operation::Folder)?;
        if dir.ancestors().any(|path| state.names.contains_key(path)) {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        state.dirs.extend(dir.ancestors().map(Path::to_path_buf));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.begin_dir_operation(Operation::Folder)?;
        if !to.parent().is_some_and(|parent| state.is_dir(parent)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let moved: Vec<(PathBuf, InodeRef)> = files_under(&state.names, from);
        if moved.is_empty() && !state.dirs.contains(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut change = DirChange::new();
        for (path, node) in moved {
            let target = moved_path(&path, from, to);
            change.push((path, None));
            change.push((target, Some(node)));
        }
        let dirs = state.dirs.extract_if(.., |dir| dir.starts_with(from));
        let moved: Vec<_> = dirs.map(|dir| moved_path(&dir, from, to)).collect();
        state.dirs.extend(moved);
        state.change(change);
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin_dir_operation(Operation::Folder)?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change(vec![(path.into(), None)]);
        Ok(())
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.begin_dir_operation(Operation::Folder)?;
        if !state.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        for (path, _) in files_under(&state.names, dir) {
            state.change(vec![(path, None)]);
        }
        state.dirs.retain(|path| !path.starts_with(dir));
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state()?;
        Ok(state.names.contains_key(path) || state.is_dir(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.begin_dir_operation(Operation::SyncFolder)?;
        if !state.is_dir(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        for change in std::mem::take(&mut state.pending) {
            if change.iter().any(|(path, _)| path.parent() == Some(dir)) {
                apply(&mut state.durable, change);
            } else {
                state.pending.push(change);
            }
        }
        Ok(())
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        let state = self.state()?;
        Ok(state.capacity.map_or(FREE_BYTES_UNBOUNDED, |capacity| {
            capacity.saturating_sub(state.used_bytes())
        }))
    }
}

impl MemoryFile {
    /// Counts a file operation and returns the locked state with the fault to inject, if any.
    fn begin(
        &self,
        operation: Operation,
    ) -> io::Result<(MutexGuard<'_, DiskState>, Option<Fault>)> {
        let mut state = lock_online(&self.state)?;
        if operation == Operation::Write && !self.writable {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let fault = state.faults.check(operation);
        Ok((state, fault))
    }
}

impl File for MemoryFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let (_state, fault) = self.begin(Operation::Read)?;
        match fault {
            Some(fault) => Err(fault.error()),
            None if !lock(&self.node).is_readable(offset, buffer.len()) => {
                Err(io::Error::from_raw_os_error(EIO))
            }
            None => Ok(lock(&self.node).read_at(offset, buffer)),
        }
    }

    /// A third of the offsets count as not cached.
    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> bool {
        !offset.is_multiple_of(3)
            && lock_online(&self.state).is_ok()
            && lock(&self.node).is_readable(offset, buffer.len())
            && lock(&self.node).read_at(offset, buffer) == buffer.len()
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (mut state, fault) = self.begin(Operation::Write)?;
        if let Some(fault) = fault {
            lock(&self.node).write_at(offset, &bytes[..bytes.len() / 2]);
            return Err(fault.error());
        }
        let old = lock(&self.node).len();
        state.check_capacity((offset + bytes.len() as u64).saturating_sub(old))?;
        lock(&self.node).write_at(offset, bytes);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let (state, fault) = self.begin(Operation::Sync)?;
        if let Some(fault) = fault {
            // After a power cut, `crash` decides which sectors were persisted.
            if !state.faults.is_powered_off() {
                lock(&self.node).fail_sync();
            }
            return Err(fault.error());
        }
        lock(&self.node).sync();
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let (mut state, fault) = self.begin(Operation::Write)?;
        if let Some(fault) = fault {
            return Err(fault.error());
        }
        let old = lock(&self.node).len();
        state.check_capacity(len.saturating_sub(old))?;
        lock(&self.node).set_len(len);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        drop(lock_online(&self.state)?);
        Ok(lock(&self.node).len())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let old = lock(&self.node).len();
        self.set_len(len.max(old))
    }
}

/// Ignores poisoning: no panic can occur while the state is partially updated.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn lock_online(state: &Mutex<DiskState>) -> io::Result<MutexGuard<'_, DiskState>> {
    let state = lock(state);
    if state.detached || state.faults.is_powered_off() {
        Err(io::Error::other(
            "disk is offline after a crash (simulated)",
        ))
    } else {
        Ok(state)
    }
}

fn apply(names: &mut BTreeMap<PathBuf, InodeRef>, change: DirChange) {
    for (path, node) in change {
        match node {
            Some(node) => names.insert(path, node),
            None => names.remove(&path),
        };
    }
}

/// Returns the files at or below `root`.
fn files_under(names: &BTreeMap<PathBuf, InodeRef>, root: &Path) -> Vec<(PathBuf, InodeRef)> {
    let entries = names.iter().filter(|(path, _)| path.starts_with(root));
    entries
        .map(|(path, node)| (path.clone(), node.clone()))
        .collect()
}

fn moved_path(path: &Path, from: &Path, to: &Path) -> PathBuf {
    match path.strip_prefix(from) {
        Ok(rest) if !rest.as_os_str().is_empty() => to.join(rest),
        _ => to.to_path_buf(),
    }
}
