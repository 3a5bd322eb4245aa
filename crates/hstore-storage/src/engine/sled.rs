//! An engine on sled 0.34 that stores large values in separate files. Keys and values are opaque.
//!
//! It works around these measured properties of sled:
//! - Opening can fail or panic after a power loss, and always fails if a crash left a
//!   `snap.*.generating` file. `open` removes those files first and runs on its own thread,
//!   `engine-open`, where a panic is reported as corruption instead of ending the process.
//! - `flush` is not durable, because it calls `sync_file_range`. `sync`, the only method that needs
//!   durability, syncs every file in the directory itself.
//! - A leaf holds up to 16 values and is read, written and cached as a unit. A leaf larger than a
//!   segment gets its own file. Each of the 256 cache shards checks its limit once per 64 accesses
//!   and always retains its last leaf: with an 8 MB limit, 226 MB of 284 MB of blocks stayed in
//!   memory. Values of 1 KiB or more therefore go to the `ValueLog`, and sled stores a pointer.
//! - The background flusher writes at unpredictable times, so it is disabled.
//!
//! Invariants:
//! - No sled panic escapes from `open`.
//! - `sync` makes all previous writes durable.
//! - A value file is removed only after sled has flushed the removal of all pointers into it, so a
//!   process crash leaves no dangling pointer.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use super::value_log::{ValueLog, ValuePointer};
use super::{
    Engine, EngineFault, Extent, IoMode, SendVisitor, Visitor, WriteBatch, damaged, io_fault,
};
use crate::os::with_descriptor;

/// The name of the thread that opens sled. A panic there indicates corruption, so the server's
/// panic hook does not end the process for it.
pub const OPEN_THREAD_NAME: &str = "engine-open";

/// The size of sled's page cache. It is small because the store caches hot values itself and sled
/// does not enforce the limit strictly.
const CACHE_BYTES: u64 = 8 * 1024 * 1024;

/// sled's unit of writing and buffering. Large enough for a leaf of 16 values.
const SEGMENT_BYTES: usize = 64 * 1024;

/// Values of at least this size go to the value log.
const LARGE_BYTES: usize = 1024;

const VALUES_DIR: &str = "values";

/// The first byte of each sled value indicates whether the value itself or a pointer follows.
const TAG_INLINE: u8 = 0;
const TAG_POINTER: u8 = 1;

/// The number of attempts to open a locked directory. sled releases its lock on a background
/// thread, shortly after the last handle is dropped.
const LOCK_ATTEMPTS_MAX: u32 = 200;

const LOCK_RETRY_DELAY: Duration = Duration::from_millis(10);

/// An engine backed by a sled database and a value log in one directory.
#[derive(Debug)]
pub struct SledEngine {
    db: sled::Db,
    values: ValueLog,
    /// Held during a write.
    writer: Mutex<()>,
    path: PathBuf,
}

/// A decoded sled value.
enum Stored {
    Inline(Bytes),
    Pointer(ValuePointer),
}

impl Stored {
    fn decode(bytes: &[u8]) -> Result<Stored, EngineFault> {
        let pointer = match bytes.split_first() {
            Some((&TAG_INLINE, value)) => return Ok(Stored::Inline(Bytes::copy_from_slice(value))),
            Some((&TAG_POINTER, pointer)) => ValuePointer::decode(pointer),
            _ => None,
        };
        pointer
            .map(Stored::Pointer)
            .ok_or_else(|| damaged("sled returned a malformed value"))
    }

    fn pointer(bytes: &[u8]) -> Option<ValuePointer> {
        let (tag, pointer) = bytes.split_first()?;
        ValuePointer::decode(pointer).filter(|_| *tag == TAG_POINTER)
    }
}

impl SledEngine {
    /// Opens or creates the database at `path` and visits every pair in it.
    pub fn open(path: &Path, visit: &mut SendVisitor<'_>) -> Result<SledEngine, EngineFault> {
        remove_partial_checkpoints(path)?;
        let joined = thread::scope(|scope| {
            thread::Builder::new()
                .name(OPEN_THREAD_NAME.to_owned())
                .spawn_scoped(scope, || {
                    let engine = SledEngine {
                        db: open_with_retry(path)?,
                        values: ValueLog::open(path.join(VALUES_DIR))?,
                        writer: Mutex::default(),
                        path: path.to_owned(),
                    };
                    engine.mark_live_values()?;
                    engine.values.remove(&engine.values.dead_files())?;
                    engine.scan(&[], visit)?;
                    Ok(engine)
                })
                .map(thread::ScopedJoinHandle::join)
        });
        match joined {
            Ok(Ok(result)) => result,
            Ok(Err(_panic)) => Err(damaged("sled panicked while opening the database")),
            Err(source) => Err(io_fault("spawn a thread to open", source)),
        }
    }

    fn mark_live_values(&self) -> Result<(), EngineFault> {
        for pair in self.db.iter() {
            let (_key, value) = pair.map_err(|error| fault("read", error))?;
            if let Some(pointer) = Stored::pointer(&value) {
                self.values.mark_live(pointer)?;
            }
        }
        Ok(())
    }

    /// Decodes a sled value and follows its pointer, if any. If the value file is gone, the value
    /// was concurrently replaced, so the lookup is retried. An unchanged pointer then
    /// indicates corruption.
    fn resolve(&self, key: &[u8], mut bytes: sled::IVec) -> Result<Option<Bytes>, EngineFault> {
        loop {
            let pointer = match Stored::decode(&bytes)? {
                Stored::Inline(value) => return Ok(Some(value)),
                Stored::Pointer(pointer) => pointer,
            };
            if let Some(value) = self.values.read(pointer)? {
                return Ok(Some(value));
            }
            let current = self.db.get(key).map_err(|error| fault("read", error))?;
            match current {
                None => return Ok(None),
                Some(current) if current == bytes => return Err(missing_file()),
                Some(current) => bytes = current,
            }
        }
    }

    /// Applies `changes` atomically and releases the large values that they replace.
    fn apply(&self, changes: BTreeMap<Bytes, Option<Bytes>>) -> Result<(), EngineFault> {
        let mut batch = sled::Batch::default();
        let mut replaced = Vec::new();
        let mut large_keys = Vec::new();
        let mut large_values = Vec::new();
        for (key, value) in changes {
            let old = self.db.get(&key).map_err(|error| fault("read", error))?;
            replaced.extend(old.and_then(|old| Stored::pointer(&old)));
            match value {
                None => batch.remove(&key[..]),
                Some(value) if value.len() < LARGE_BYTES => {
                    batch.insert(&key[..], [&[TAG_INLINE], &value[..]].concat());
                }
                Some(value) => {
                    large_keys.push(key);
                    large_values.push(value);
                }
            }
        }
        for (key, pointer) in large_keys.iter().zip(self.values.append(&large_values)?) {
            batch.insert(&key[..], [&[TAG_POINTER], &pointer.encode()[..]].concat());
        }
        let applied = self.db.apply_batch(batch);
        applied.map_err(|error| fault("write", error))?;
        for pointer in replaced {
            self.values.release(pointer);
        }
        Ok(())
    }

    /// Removes the files with no live values. The store deletes its values in about the order in
    /// which it wrote them, so none is worth moving.
    fn collect_garbage(&self) -> Result<(), EngineFault> {
        let dead = self.values.dead_files();
        if !dead.is_empty() {
            // Flush first, so that sled has no pointers into these files after a process crash.
            self.flush()?;
            self.values.remove(&dead)?;
        }
        Ok(())
    }
}

impl Engine for SledEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineFault> {
        match self.db.get(key).map_err(|error| fault("read", error))? {
            Some(stored) => self.resolve(key, stored),
            None => Ok(None),
        }
    }

    fn scan(&self, start: &[u8], visit: &mut Visitor<'_>) -> Result<(), EngineFault> {
        for pair in self.db.range(start..) {
            let (key, stored) = pair.map_err(|error| fault("read", error))?;
            let value = self.resolve(&key, stored)?;
            if value.is_some_and(|value| visit(&key, &value).is_break()) {
                break;
            }
        }
        Ok(())
    }

    fn write(&self, batch: WriteBatch) -> Result<(), EngineFault> {
        let _writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        // Do the slow step first: the caller cannot redirect readers away from the keys that this
        // batch deletes until `write` returns.
        self.collect_garbage()?;
        self.apply(batch.into_changes().into_iter().collect())
    }

    fn flush(&self) -> Result<(), EngineFault> {
        self.db
            .flush()
            .map(drop)
            .map_err(|error| fault("flush", error))
    }

    fn sync(&self) -> Result<(), EngineFault> {
        self.flush()?;
        sync_tree(&self.path)
    }

    fn size_on_disk(&self) -> Result<u64, EngineFault> {
        let db_bytes = self.db.size_on_disk();
        let db_bytes = db_bytes.map_err(|error| fault("get the size of", error))?;
        Ok(db_bytes + self.values.bytes())
    }

    fn locate(&self, key: &[u8]) -> Option<(PathBuf, u64)> {
        let pointer = Stored::pointer(&self.db.get(key).ok()??)?;
        Some(self.values.locate(pointer))
    }

    fn extent(&self, key: &[u8]) -> Option<Extent> {
        Stored::pointer(&self.db.get(key).ok()??)?.extent()
    }

    fn read_extent(&self, extent: Extent, mode: IoMode) -> Option<Vec<u8>> {
        self.values.read_extent(extent, mode)
    }
}

/// Opens sled, retrying briefly while the directory is still locked.
fn open_with_retry(path: &Path) -> Result<sled::Db, EngineFault> {
    let mut attempts = 1;
    loop {
        let open = || {
            sled::Config::new()
                .path(path)
                .cache_capacity(CACHE_BYTES)
                .segment_size(SEGMENT_BYTES)
                .flush_every_ms(None)
                .use_compression(false)
                .open()
        };
        let opened = with_descriptor(|| match open() {
            Err(sled::Error::Io(error)) => Err(error),
            other => Ok(other),
        });
        match opened.unwrap_or_else(|error| Err(error.into())) {
            Ok(db) => return Ok(db),
            Err(error) if attempts < LOCK_ATTEMPTS_MAX && is_locked(&error) => {
                attempts += 1;
                #[allow(
                    clippy::disallowed_methods,
                    reason = "sled's file lock can only be polled"
                )]
                thread::sleep(LOCK_RETRY_DELAY);
            }
            Err(error) => return Err(fault("open", error)),
        }
    }
}

/// Returns whether sled failed to acquire its lock, for which it uses a kind that the OS never has.
fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(source) if source.kind() == std::io::ErrorKind::Other)
}

/// Removes the files left by a crash during one of sled's own checkpoints.
fn remove_partial_checkpoints(path: &Path) -> Result<(), EngineFault> {
    let entries = match with_descriptor(|| fs::read_dir(path)) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(source) => return Err(io_fault("list", source)),
    };
    for entry in entries {
        let entry = entry.map_err(|source| io_fault("list", source))?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            fs::remove_file(entry.path()).map_err(|source| io_fault("clean up", source))?;
        }
    }
    Ok(())
}

/// Recursively syncs the contents of a directory, then the directory itself.
pub(super) fn sync_tree(path: &Path) -> Result<(), EngineFault> {
    let sync = |source| io_fault("sync", source);
    for entry in with_descriptor(|| fs::read_dir(path)).map_err(sync)? {
        let entry = entry.map_err(sync)?;
        if entry.file_type().map_err(sync)?.is_dir() {
            sync_tree(&entry.path())?;
            continue;
        }
        match with_descriptor(|| File::open(entry.path())) {
            Ok(file) => file.sync_all().map_err(sync)?,
            // sled deletes its own files in the background.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(sync(error)),
        }
    }
    with_descriptor(|| File::open(path))
        .and_then(|dir| dir.sync_all())
        .map_err(sync)
}

fn missing_file() -> EngineFault {
    damaged("a value file is missing")
}

fn fault(action: &'static str, error: sled::Error) -> EngineFault {
    match error {
        sled::Error::Io(source) => io_fault(action, source),
        other => damaged(other.to_string()),
    }
}
