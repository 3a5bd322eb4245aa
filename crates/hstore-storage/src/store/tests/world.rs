//! A test harness that runs a store next to the model, with a log and disk that survive restarts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::store::Selection;
use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::clock_history::{ClockHistory, TimeQuery};
use hstore_core::codec::Batch;
use hstore_core::command::{Command, Compact, Delete, Proposal, Put, RequestId};
use hstore_core::id::{ClusterId, LeaseTime, LogId, LogIndex, NodeId, Revision, Term};
use hstore_core::key::KeyRange;
use hstore_core::machine::View;
use hstore_core::outcome::Outcome;
use hstore_core::range::{Range, RangeResult};
use hstore_core::stamp::WallTime;
use hstore_core::version::ClusterVersion;

use super::super::{
    ApplyItem, LogRange, OpenOutcome, Progress, RebuildReason, Store, StoreConfig, StoreFault,
    StoreLimits,
};
use super::model::Model;
use crate::disk::memory::MemoryDisk;
use crate::disk::memory::rng::mix;
use crate::disk::{Disk, OpenMode};
use crate::engine::EngineSource;
use crate::engine::memory::MemorySource;
use crate::store::block_directory::SegmentEntry;

pub(super) const CLUSTER: ClusterId = ClusterId(0x00c1_a57e_4000_0001);

/// Returns small limits, so that a few records exercise every code path.
pub(super) fn small_limits() -> StoreLimits {
    StoreLimits {
        cache_bytes: 16 * 1024,
        write_buffer_bytes_max: 8 * 1024,
        block_bytes: 600,
        ..StoreLimits::default()
    }
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId {
        term: Term(term),
        leader: NodeId(1),
        index: LogIndex(index),
    }
}

pub(super) fn rebuilt(reason: RebuildReason) -> OpenOutcome {
    OpenOutcome::Rebuilt { reason }
}

pub(super) fn get(key: &[u8]) -> Range {
    Range::new(KeyRange::One(key.to_vec().into()))
}

/// Returns a read of all keys at `revision`, or at the current revision if it is 0.
pub(super) fn all_at(revision: i64) -> Range {
    Range {
        revision: Revision(revision),
        ..Range::new(KeyRange::all())
    }
}

pub(super) fn read(store: &Store, range: &Range) -> RangeResult {
    store.range(range).unwrap().result.unwrap()
}

pub(super) fn put_request(key: &[u8], value: &[u8]) -> Put {
    Put {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        lease: 0,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
    }
}

pub(in crate::store) fn put(key: &[u8], value: &[u8]) -> Command {
    Command::Put(put_request(key, value))
}

/// Returns incompressible bytes.
pub(in crate::store) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < len {
        bytes.extend_from_slice(&mix(seed << 32 | bytes.len() as u64).to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

pub(super) fn delete_key(key: &[u8]) -> Command {
    delete(KeyRange::One(key.to_vec().into()))
}

pub(super) fn delete(keys: KeyRange) -> Command {
    Command::Delete(Delete {
        keys,
        prev_kv: true,
    })
}

pub(super) fn compact(revision: i64) -> Command {
    Command::Compact(Compact {
        revision: Revision(revision),
    })
}

pub(super) fn batch(commands: impl IntoIterator<Item = (Option<RequestId>, Command)>) -> ApplyItem {
    batch_at(LeaseTime(0), commands)
}

pub(super) fn batch_at(
    time: LeaseTime,
    commands: impl IntoIterator<Item = (Option<RequestId>, Command)>,
) -> ApplyItem {
    let encode = |(request, command)| {
        Proposal::new(Principal::Anonymous, command)
            .with_request(request)
            .encode()
    };
    let proposals = commands.into_iter().map(encode).collect();
    ApplyItem::Batch(Batch { time, proposals }.encode())
}

/// A store under test, its persistent environment, and the reference model.
pub(super) struct World {
    pub(super) engines: Arc<MemorySource>,
    pub(super) disk: Arc<MemoryDisk>,
    pub(super) limits: StoreLimits,
    /// All entries, including purged ones.
    pub(super) log: Vec<(LogId, ApplyItem)>,
    /// The outcomes of each entry in `log`.
    pub(super) outcomes: Vec<Vec<Outcome>>,
    /// The last entry reported to the store as purged.
    pub(super) purged: Option<LogId>,
    pub(super) store: Option<Store>,
    pub(super) model: Model,
}

impl World {
    pub(super) fn new() -> World {
        World::with(|_| {})
    }

    /// Creates a world whose options are [`small_limits`] with `edit` applied.
    pub(super) fn with(edit: impl FnOnce(&mut StoreLimits)) -> World {
        let disk = Arc::new(MemoryDisk::new());
        disk.create_dir_all(&snapshot_dir()).unwrap();
        let mut world = World {
            engines: Arc::new(MemorySource::new()),
            disk,
            limits: small_limits(),
            log: Vec::new(),
            outcomes: Vec::new(),
            purged: None,
            store: None,
            model: Model::default(),
        };
        edit(&mut world.limits);
        assert_eq!(world.open(), OpenOutcome::Empty);
        world
    }

    /// Creates a world whose first entry enables manifests. Blocks of 256 bytes give segments of
    /// 8 KiB.
    pub(super) fn with_manifests(block_bytes: usize) -> World {
        let mut world = World::with(|limits| limits.block_bytes = block_bytes);
        world.log.push((log_id(1, 0), ApplyItem::Blank));
        world.outcomes.push(Vec::new());
        world.model.applied = Some(log_id(1, 0));
        let machine = &mut world.model.machine;
        machine.raise_cluster_version(ClusterVersion::MANIFESTS);
        world.replay(world.store());
        world
    }

    /// Adds several segments of cold, overwritten and deleted keys, of which a checkpoint has two
    /// thirds. The last writes and a compaction are not flushed.
    pub(super) fn filled(mut self) -> World {
        for n in 0..36u8 {
            let value = noise(n.into(), 900);
            self.run([put(&[9, n], &value[..150]), put(&[n % 5], &value[150..])]);
            if n % 4 == 3 {
                self.run([delete_key(&[9, n / 3])]);
            }
            match n {
                23 => drop(self.snapshot_and_purge()),
                5 | 12 | 26 => self.store().flush().unwrap(),
                _ => {}
            }
        }
        self.run([compact(self.store().revision().0 - 6)]);
        self
    }

    pub(super) fn segments(&self) -> Vec<SegmentEntry> {
        self.store().read().directory.segments()
    }

    pub(super) fn content(&self, path: &Path) -> Vec<u8> {
        let file = self.disk.open(path, OpenMode::Read).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(0, &mut bytes).unwrap();
        bytes
    }

    /// Returns the size of each file in the segment directory.
    pub(super) fn file_sizes(&self) -> Vec<u64> {
        let dir = snapshot_dir().join("segments");
        let names = self.disk.list(&dir).unwrap_or_default();
        let open = |name| self.disk.open(&dir.join(name), OpenMode::Read).unwrap();
        names.iter().map(|it| open(it).len().unwrap()).collect()
    }

    pub(super) fn setup(&self) -> StoreConfig {
        StoreConfig {
            log: self.log_range(),
            ..setup(self.limits, self.engines.clone(), self.disk.clone())
        }
    }

    pub(super) fn log_range(&self) -> LogRange {
        let purged = self.purged;
        let last = self.log.last().map(|(id, _)| *id);
        let last = last.filter(|_| last != purged);
        LogRange { purged, last }
    }

    pub(super) fn store(&self) -> &Store {
        self.store.as_ref().unwrap()
    }

    /// Opens the store and replays the unapplied entries, as a node does.
    pub(super) fn open(&mut self) -> OpenOutcome {
        let (store, outcome) = Store::open(self.setup()).unwrap();
        self.replay(&store);
        self.store = Some(store);
        outcome
    }

    pub(super) fn replay(&self, store: &Store) {
        let (applied, _) = store.applied();
        assert!(applied >= self.purged, "the log is purged past {applied:?}");
        let from = applied.map_or(0, |id| id.index.0 as usize + 1);
        for (index, (id, item)) in self.log.iter().enumerate().skip(from) {
            let version = self.model.machine.cluster_version();
            if index == 0 && version == ClusterVersion::MANIFESTS {
                store.apply_cluster_version(*id, version).unwrap();
                continue;
            }
            let outcomes = store.apply_broad_entry(*id, item.clone()).unwrap();
            assert_eq!(outcomes, self.outcomes[index], "replay is deterministic");
        }
    }

    /// Appends an entry to the log and applies it to the store and the model.
    pub(super) fn apply(&mut self, item: ApplyItem) -> Vec<Outcome> {
        let id = log_id(1 + self.log.len() as u64 / 10, self.log.len() as u64);
        let item = self.with_time(item);
        self.log.push((id, item.clone()));
        let expected = self.model.apply(id, &item);
        let outcomes = self.store().apply_broad_entry(id, item).unwrap();
        assert_eq!(outcomes, expected);
        self.outcomes.push(expected.clone());
        expected
    }

    /// With manifests, all but the first batches have the time of a clock that also steps back.
    fn with_time(&self, item: ApplyItem) -> ApplyItem {
        let index = self.log.len() as u64;
        if let ApplyItem::Batch(bytes) = &item
            && let Ok(batch) = Batch::decode(bytes.clone())
            && self.model.machine.cluster_version() == ClusterVersion::MANIFESTS
            && index > 3
        {
            let mut timed = bytes::BytesMut::new();
            let ms = 100 * index + 150 * (index % 3);
            batch.encode_at(Some(WallTime { ms, status: None }), &mut timed);
            return ApplyItem::Batch(timed.freeze());
        }
        item
    }

    pub(super) fn run(&mut self, commands: impl IntoIterator<Item = Command>) -> Vec<Outcome> {
        self.apply(batch(commands.into_iter().map(|command| (None, command))))
    }

    pub(super) fn compact_all(&mut self) {
        self.run([compact(self.store().revision().0)]);
    }

    pub(super) fn maintain_all(&self) {
        settle(self.store()).unwrap();
    }

    /// Restarts after a clean shutdown.
    pub(super) fn reopen(&mut self) -> OpenOutcome {
        self.store.take().unwrap().close().unwrap();
        self.open()
    }

    /// Restarts after a process crash.
    pub(super) fn crash(&mut self) -> OpenOutcome {
        drop(self.store.take());
        self.disk = Arc::new(self.disk.kill());
        self.open()
    }

    /// Restarts after a power loss.
    pub(super) fn lose_power(&mut self) -> OpenOutcome {
        self.lose_power_with(self.log.len() as u64)
    }

    /// Like `lose_power`. `seed` selects the unsynced changes that survive.
    pub(super) fn lose_power_with(&mut self, seed: u64) -> OpenOutcome {
        drop(self.store.take());
        self.disk = Arc::new(self.disk.crash(seed));
        self.engines.lose_power(seed);
        self.open()
    }

    pub(super) fn snapshot_and_purge(&mut self) -> PathBuf {
        let (path, header) = self.store().checkpoint().unwrap();
        self.purged = Some(header.last);
        path
    }

    /// Asserts that the store matches the model.
    pub(super) fn check(&self) {
        assert_matches_model(self.store(), &self.model);
    }

    /// A faster `check` that reads only the newest and the oldest revision.
    pub(super) fn check_keys(&self) {
        for range in [all_at(0), all_at(self.store().compacted().0)] {
            let result = self.store().range(&range).unwrap().result;
            assert!(result == self.model.range(&range), "{range:?}");
        }
    }
}

/// Runs compaction, and the checkpoints that it needs, until it is idle.
pub(super) fn settle(store: &Store) -> Result<(), StoreFault> {
    for _ in 0..2000 {
        match store.maintain()? {
            Progress::More => {}
            Progress::Idle if store.needs_checkpoint() => drop(store.checkpoint()?),
            Progress::Idle => return Ok(()),
        }
    }
    panic!("compaction never becomes idle");
}

pub(super) fn snapshot_dir() -> PathBuf {
    PathBuf::from("/node/snapshots")
}

pub(super) fn setup(
    limits: StoreLimits,
    engines: Arc<dyn EngineSource>,
    disk: Arc<dyn Disk>,
) -> StoreConfig {
    StoreConfig {
        limits: StoreLimits {
            // Tests with small blocks fill several segments with little data.
            segment_bytes: (limits.block_bytes as u64).clamp(256, 16 << 10).pow(2) / 8,
            // Loading takes several batches, and an installation frees the old index.
            index_bytes_max: limits.write_buffer_bytes_max,
            ..limits
        },
        cluster_id: CLUSTER,
        engines,
        disk,
        snapshots: snapshot_dir(),
        log: LogRange::default(),
    }
}

/// Returns a standalone store with the default options.
pub(in crate::store) fn empty_store() -> Store {
    let world = World::with(|limits| *limits = StoreLimits::default());
    world.store.unwrap()
}

/// Applies `commands` to a standalone store as one entry.
pub(in crate::store) fn apply(
    store: &Store,
    index: u64,
    commands: impl IntoIterator<Item = Command>,
) {
    let commands = commands.into_iter().map(|command| (None, command));
    store.apply(log_id(1, index), batch(commands)).unwrap();
}

pub(super) fn assert_matches_model(store: &Store, model: &Model) {
    let machine = &model.machine;
    assert_eq!(store.applied(), (model.applied, model.membership.clone()));
    assert_eq!(store.revision(), machine.revision());
    assert_eq!(store.compacted(), machine.compacted());
    assert_eq!(store.stats().state_hash, machine.state_hash());
    assert_eq!(store.trust(), *machine.trust());
    assert_eq!(store.leases(), machine.leases().collect::<Vec<_>>());
    for lease in machine.leases() {
        let (state, keys) = store.lease(lease, true).unwrap();
        assert_eq!(Some(state), machine.lease(lease));
        assert_eq!(keys, model.view.attached(lease));
    }
    let clock = (machine.lease_clock(), machine.next_lease_end());
    assert_eq!(store.lease_clock(), clock);

    let current = machine.revision().0;
    for at in 0..=current + 1 {
        // Check every revision near both ends, and a sample in between.
        if at > 12 && at + 12 < current && at % 7 != 0 {
            continue;
        }
        let range = all_at(at);
        let expected = model.range(&range);
        let from_memory = store.try_range(&range).unwrap();
        let outcome = store.range(&range).unwrap();
        assert_eq!(outcome.result, expected, "as of {at}");
        assert_eq!(outcome.revision, machine.revision());
        if let Some(from_memory) = from_memory {
            assert_eq!(from_memory, outcome, "as of {at}, from memory");
        }
    }
    super::history::assert_history_matches(store, model);
    assert!(model.times_ms.values().is_sorted());
    for (_, time_ms) in model
        .times_ms
        .range(machine.compacted()..)
        .step_by(5)
        .take(8)
    {
        let (expected, _) = model.times_ms.iter().rfind(|it| it.1 == time_ms).unwrap();
        let time_ms = *time_ms;
        let is_age = false;
        let found = store.revision_at(TimeQuery { time_ms, is_age }, &ClockHistory::default());
        let revision = *expected;
        assert_eq!(found.unwrap(), Ok(Selection { revision, time_ms }));
    }
    let all = model.range(&Range::new(KeyRange::all())).unwrap();
    assert_eq!(store.stats().keys, all.count);

    let records = model.view.records();
    for key in records.iter().map(|r| &r.key).collect::<BTreeSet<_>>() {
        let history = model.history(key, Revision(i64::MAX));
        assert_eq!(store.history(key, 0, Revision(0)).unwrap(), history);
        let changes: Vec<_> = history
            .iter()
            .map(|it| (key.clone(), it.meta.mod_revision))
            .collect();
        for ((_, revision), stamp) in changes.iter().zip(store.stamps(&changes).unwrap()) {
            assert_eq!(
                stamp.time_ms,
                model.times_ms.get(revision).copied().unwrap_or(0),
                "{revision}"
            );
            assert!(store.try_stamp(key, *revision).is_none_or(|it| it == stamp));
        }
        let before = Revision(current / 2 + 1);
        let mut older = model.history(key, before);
        older.truncate(2);
        assert_eq!(store.history(key, 2, before).unwrap(), older);
    }
}
