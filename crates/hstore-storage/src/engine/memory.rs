//! An in-memory engine for tests and the simulator.
//!
//! The source outlives its engine handles, as a disk outlives a process. `kill` simulates a process
//! crash, `crash_machine` the best case of a power loss, and `lose_power` the worst case.
//!
//! Invariants:
//! - A batch is applied under one lock, so it is atomic to readers.
//! - Engine numbers are never reused.
//! - After `kill`, handles of the old process cannot access any engine.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use bytes::Bytes;

use crate::disk::memory::rng::Rng;

use super::{
    Engine, EngineFault, EngineNumber, EngineSource, Extent, IoMode, SendVisitor, Visitor,
    WriteBatch, damaged,
};

/// A scan copies this many pairs at a time and releases the lock, so that its visitor can write.
const SCAN_CHUNK_LEN: usize = 64;

/// Only this many of the newest extents stay readable, as if the older values had been moved.
const EXTENTS_MAX: usize = 64;

/// Every nth non-blocking read fails, as if its data were not in the page cache.
const WOULD_BLOCK_PERIOD: u64 = 3;

/// An engine backed by an in-memory ordered map.
#[derive(Debug, Default)]
pub struct MemoryEngine {
    pairs: RwLock<Pairs>,
    /// The pairs as of the last sync.
    synced: Mutex<Pairs>,
    extents: Mutex<Extents>,
}

/// Simulated value files, each of which holds one value.
#[derive(Debug, Default)]
struct Extents {
    files: BTreeMap<u32, Bytes>,
    non_blocking_reads: u64,
}

type Pairs = BTreeMap<Bytes, Bytes>;

/// Tracks whether a simulated process is alive. Clones share the flag.
#[derive(Clone, Debug)]
struct Liveness(Arc<AtomicBool>);

impl Default for Liveness {
    fn default() -> Liveness {
        Liveness(Arc::new(AtomicBool::new(true)))
    }
}

impl Liveness {
    fn kill(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    fn check(&self) -> Result<(), EngineFault> {
        if self.0.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err(EngineFault::Io {
            action: "use",
            source: io::Error::other("the process was killed (simulated)"),
        })
    }
}

/// A handle to an engine that fails once its process is killed.
#[derive(Debug)]
struct EngineHandle {
    engine: Arc<MemoryEngine>,
    liveness: Liveness,
}

impl Engine for EngineHandle {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineFault> {
        self.liveness.check()?;
        self.engine.get(key)
    }

    fn scan(&self, start: &[u8], visit: &mut Visitor<'_>) -> Result<(), EngineFault> {
        self.liveness.check()?;
        self.engine.scan(start, visit)
    }

    fn write(&self, batch: WriteBatch) -> Result<(), EngineFault> {
        self.liveness.check()?;
        self.engine.write(batch)
    }

    fn sync(&self) -> Result<(), EngineFault> {
        self.liveness.check()?;
        self.engine.sync()
    }

    fn size_on_disk(&self) -> Result<u64, EngineFault> {
        self.liveness.check()?;
        self.engine.size_on_disk()
    }

    fn extent(&self, key: &[u8]) -> Option<Extent> {
        self.liveness.check().ok()?;
        self.engine.extent(key)
    }

    fn read_extent(&self, extent: Extent, mode: IoMode) -> Option<Vec<u8>> {
        self.liveness.check().ok()?;
        self.engine.read_extent(extent, mode)
    }
}

impl MemoryEngine {
    /// Reverts a random subset of the keys changed since the last sync. Batches are not atomic
    /// across a power loss.
    fn lose_unsynced(&self, rng: &mut Rng) {
        let synced = self.synced.lock().unwrap_or_else(PoisonError::into_inner);
        let mut pairs = self.pairs.write().unwrap_or_else(PoisonError::into_inner);
        let keys: BTreeSet<Bytes> = pairs.keys().chain(synced.keys()).cloned().collect();
        for key in keys {
            if pairs.get(&key) == synced.get(&key) || rng.next_bool() {
                continue;
            }
            match synced.get(&key) {
                Some(value) => pairs.insert(key, value.clone()),
                None => pairs.remove(&key),
            };
        }
    }
}

impl Engine for MemoryEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineFault> {
        let pairs = self.pairs.read().unwrap_or_else(PoisonError::into_inner);
        Ok(pairs.get(key).cloned())
    }

    fn scan(&self, start: &[u8], visit: &mut Visitor<'_>) -> Result<(), EngineFault> {
        let mut from = Bound::Included(Bytes::copy_from_slice(start));
        loop {
            let chunk: Vec<(Bytes, Bytes)> = {
                let pairs = self.pairs.read().unwrap_or_else(PoisonError::into_inner);
                pairs
                    .range((from, Bound::Unbounded))
                    .take(SCAN_CHUNK_LEN)
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect()
            };
            let Some((last, _)) = chunk.last() else {
                return Ok(());
            };
            from = Bound::Excluded(last.clone());
            for (key, value) in &chunk {
                if visit(key, value).is_break() {
                    return Ok(());
                }
            }
        }
    }

    fn write(&self, batch: WriteBatch) -> Result<(), EngineFault> {
        let mut pairs = self.pairs.write().unwrap_or_else(PoisonError::into_inner);
        for (key, value) in batch.into_changes() {
            match value {
                Some(value) => pairs.insert(key, value),
                None => pairs.remove(&key),
            };
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineFault> {
        let mut synced = self.synced.lock().unwrap_or_else(PoisonError::into_inner);
        let pairs = self.pairs.read().unwrap_or_else(PoisonError::into_inner);
        synced.clone_from(&pairs);
        Ok(())
    }

    fn size_on_disk(&self) -> Result<u64, EngineFault> {
        let pairs = self.pairs.read().unwrap_or_else(PoisonError::into_inner);
        Ok(pairs
            .iter()
            .map(|(key, value)| (key.len() + value.len()) as u64)
            .sum())
    }

    fn extent(&self, key: &[u8]) -> Option<Extent> {
        let value = self.get(key).ok()??;
        let mut extents = self.extents.lock().unwrap_or_else(PoisonError::into_inner);
        let files = &mut extents.files;
        let extent = Extent {
            file: files.last_key_value().map_or(0, |(last, _)| last + 1),
            offset: 0,
            len: value.len() as u32,
        };
        files.insert(extent.file, value);
        if files.len() > EXTENTS_MAX {
            files.pop_first();
        }
        Some(extent)
    }

    fn read_extent(&self, extent: Extent, mode: IoMode) -> Option<Vec<u8>> {
        let mut extents = self.extents.lock().unwrap_or_else(PoisonError::into_inner);
        if mode == IoMode::NonBlocking {
            extents.non_blocking_reads += 1;
            if extents
                .non_blocking_reads
                .is_multiple_of(WOULD_BLOCK_PERIOD)
            {
                return None;
            }
        }
        let rest = extents
            .files
            .get(&extent.file)?
            .get(extent.offset as usize..)?;
        Some(rest.get(..extent.len as usize)?.to_vec())
    }
}

/// A source of in-memory engines that survive simulated restarts.
#[derive(Debug, Default)]
pub struct MemorySource {
    state: Mutex<SourceState>,
    liveness: Liveness,
}

#[derive(Debug, Default)]
struct SourceState {
    engines: BTreeMap<EngineNumber, Arc<MemoryEngine>>,
    markers: BTreeMap<EngineNumber, Bytes>,
    current: Option<EngineNumber>,
    last_number: u64,
    boot: u64,
}

impl MemorySource {
    /// Creates a source with no engines.
    pub fn new() -> MemorySource {
        MemorySource::default()
    }

    /// Simulates a process crash. The returned source has all writes, synced or not. This source
    /// and the engines opened through it fail from now on.
    #[must_use]
    pub fn kill(&self) -> MemorySource {
        self.liveness.kill();
        MemorySource {
            state: Mutex::new(std::mem::take(&mut *self.lock())),
            liveness: Liveness::default(),
        }
    }

    /// Simulates a power loss that happens to lose no data. The boot ID changes, so callers cannot
    /// rely on the data being intact.
    pub fn crash_machine(&self) {
        self.lock().boot += 1;
    }

    /// Simulates a power loss that loses a subset of the unsynced writes, selected by `seed`.
    pub fn lose_power(&self, seed: u64) {
        self.crash_machine();
        let mut rng = Rng::new(seed);
        for engine in self.lock().engines.values() {
            engine.lose_unsynced(&mut rng);
        }
    }

    fn handle(&self, engine: Arc<MemoryEngine>) -> Arc<dyn Engine> {
        let liveness = self.liveness.clone();
        Arc::new(EngineHandle { engine, liveness })
    }

    fn lock(&self) -> MutexGuard<'_, SourceState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl EngineSource for MemorySource {
    fn list(&self) -> Result<Vec<EngineNumber>, EngineFault> {
        self.liveness.check()?;
        Ok(self.lock().engines.keys().copied().collect())
    }

    fn current(&self) -> Result<Option<EngineNumber>, EngineFault> {
        self.liveness.check()?;
        Ok(self.lock().current)
    }

    fn marker(&self, number: EngineNumber) -> Result<Option<Bytes>, EngineFault> {
        self.liveness.check()?;
        Ok(self.lock().markers.get(&number).cloned())
    }

    fn save_marker(&self, number: EngineNumber, marker: &[u8]) -> Result<(), EngineFault> {
        self.liveness.check()?;
        let marker = Bytes::copy_from_slice(marker);
        self.lock().markers.insert(number, marker);
        Ok(())
    }

    fn create(&self) -> Result<(EngineNumber, Arc<dyn Engine>), EngineFault> {
        self.liveness.check()?;
        let mut state = self.lock();
        state.last_number += 1;
        let number = EngineNumber(state.last_number);
        let engine = Arc::new(MemoryEngine::default());
        state.engines.insert(number, Arc::clone(&engine));
        Ok((number, self.handle(engine)))
    }

    fn open(
        &self,
        number: EngineNumber,
        visit: &mut SendVisitor<'_>,
    ) -> Result<Arc<dyn Engine>, EngineFault> {
        self.liveness.check()?;
        let entry = self.lock().engines.get(&number).map(Arc::clone);
        let engine = entry.ok_or_else(|| damaged(format!("{number} does not exist")))?;
        engine.scan(&[], visit)?;
        Ok(self.handle(engine))
    }

    fn switch(&self, number: EngineNumber) -> Result<(), EngineFault> {
        self.liveness.check()?;
        self.lock().current = Some(number);
        Ok(())
    }

    fn close(&self, _number: EngineNumber, engine: Arc<dyn Engine>) -> Result<bool, EngineFault> {
        engine.sync()?;
        Ok(Arc::strong_count(&engine) == 1)
    }

    fn remove(&self, number: EngineNumber) -> Result<(), EngineFault> {
        self.liveness.check()?;
        let mut state = self.lock();
        state.engines.remove(&number);
        state.markers.remove(&number);
        Ok(())
    }

    fn boot_id(&self) -> String {
        format!("boot-{}", self.lock().boot)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::engine::contract::{open, put};

    #[test]
    fn power_loss_drops_only_unsynced_writes() {
        let mut kept = 0;
        let mut lost = 0;
        for seed in 0..20 {
            let source = MemorySource::new();
            let (_number, engine) = source.create().unwrap();
            put(engine.as_ref(), &[1], b"v");
            engine.sync().unwrap();
            put(engine.as_ref(), &[2], b"v");
            put(engine.as_ref(), &[3], b"v");
            let boot = source.boot_id();
            source.lose_power(seed);
            assert_ne!(source.boot_id(), boot);
            assert!(engine.get(&[1]).unwrap().is_some());
            for key in [2, 3] {
                match engine.get(&[key]).unwrap() {
                    Some(_) => kept += 1,
                    None => lost += 1,
                }
            }
        }
        assert!(kept > 0 && lost > 0, "{kept} kept, {lost} lost");
    }

    #[test]
    fn kill_invalidates_old_handles() {
        let source = MemorySource::new();
        let (number, engine) = source.create().unwrap();
        put(engine.as_ref(), &[1], b"v");
        let next = source.kill();
        let (reopened, _) = open(&next, number);
        assert!(engine.write(WriteBatch::default()).is_err());
        assert!(engine.get(&[1]).is_err());
        assert!(source.create().is_err() && source.remove(number).is_err());
        // The unsynced write survives.
        assert!(reopened.get(&[1]).unwrap().is_some());
        put(reopened.as_ref(), &[2], b"v");
    }
}
