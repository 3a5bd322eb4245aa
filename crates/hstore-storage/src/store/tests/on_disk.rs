//! Tests the store with sled on a real file system.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::super::{LogRange, OpenOutcome, RebuildReason, Store, StoreConfig, StoreLimits};
use super::world::*;
use crate::engine::contract::copy_dir;
use crate::engine::directory::DirectorySource;
use crate::engine::{EngineNumber, EngineSource};

type Damage = fn(&Path);

struct Fixture {
    dir: tempfile::TempDir,
    boot_id: Arc<Mutex<String>>,
    world: World,
}

impl Fixture {
    fn new() -> Fixture {
        let mut world = World::new();
        for n in 0..300u32 {
            let value: Vec<u8> = (0..600u32).map(|i| ((i * (n + 1)) >> 3) as u8).collect();
            world.run([put(&(n % 70).to_be_bytes(), &value)]);
        }
        world.run([put(b"large", &vec![b'l'; 1536 * 1024]), compact(100)]);
        Fixture {
            dir: tempfile::tempdir().unwrap(),
            boot_id: Arc::new(Mutex::new("first".to_owned())),
            world,
        }
    }

    fn check(&self, store: &Store) {
        assert_matches_model(store, &self.world.model);
    }

    fn setup_in(&self, dir: &Path, log: LogRange) -> StoreConfig {
        let boot_id = Arc::clone(&self.boot_id);
        let engines = DirectorySource::open(dir, move || boot_id.lock().unwrap().clone()).unwrap();
        let options = StoreLimits {
            block_bytes: 16 * 1024,
            ..StoreLimits::default()
        };
        let setup = setup(options, Arc::new(engines), self.world.disk.clone());
        StoreConfig { log, ..setup }
    }

    /// Opens the store, replays the log and compares the result with the model.
    fn open_in(&self, dir: &Path) -> (Store, OpenOutcome) {
        let (store, outcome) = Store::open(self.setup_in(dir, self.world.log_range())).unwrap();
        self.world.replay(&store);
        self.check(&store);
        (store, outcome)
    }

    fn open(&self) -> (Store, OpenOutcome) {
        self.open_in(self.dir.path())
    }
}

#[test]
fn store_recovers_after_shutdown_crash_and_power_loss() {
    let mut fixture = Fixture::new();
    let (store, outcome) = fixture.open();
    assert_eq!(outcome, rebuilt(RebuildReason::Missing));
    store.flush().unwrap();
    while store.maintain().unwrap() == super::super::Progress::More {}
    fixture.check(&store);

    // Process crash, simulated by copying the files of the open store.
    let killed = tempfile::tempdir().unwrap();
    copy_dir(fixture.dir.path(), killed.path());
    let segments = Arc::new(fixture.world.disk.copy());
    let original = std::mem::replace(&mut fixture.world.disk, segments);
    store.close().unwrap();
    drop(store);
    assert_eq!(fixture.open_in(killed.path()).1, OpenOutcome::Reused);
    fixture.world.disk = original;

    // Clean shutdown, then a reboot: the engine is reused.
    "second".clone_into(&mut fixture.boot_id.lock().unwrap());
    let (store, outcome) = fixture.open();
    assert_eq!(outcome, OpenOutcome::Reused);
    assert_eq!(store.stats().recent_records, 0, "nothing was replayed");
    drop(store);

    // Crash, then a reboot: the engine is rebuilt.
    "third".clone_into(&mut fixture.boot_id.lock().unwrap());
    let (_store, outcome) = fixture.open();
    assert_eq!(outcome, rebuilt(RebuildReason::PowerLoss));
    let mut names: Vec<_> = fs::read_dir(fixture.dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert_eq!(names, ["CURRENT", "engine-2", "engine-2.marker"]);
}

#[test]
fn damaged_directory_is_rebuilt() {
    use RebuildReason::{Damaged, Missing};
    let mut fixture = Fixture::new();
    fixture.open().0.close().unwrap();
    let garbage: Damage = |path| fs::write(path, vec![0x5a; 3_000_000]).unwrap();
    let remove_dir: Damage = |path| fs::remove_dir_all(path).unwrap();
    let remove_file: Damage = |path| fs::remove_file(path).unwrap();
    let cases: [(&str, Damage, RebuildReason); 7] = [
        ("engine-1/db", truncate_half, Damaged),
        ("engine-1/db", flip_bits, Damaged),
        ("engine-1/db", garbage, Damaged),
        ("engine-1", remove_dir, Damaged),
        ("engine-1.marker", flip_bits, Damaged),
        ("engine-1.marker", remove_file, Missing),
        ("CURRENT", |path| fs::write(path, b"?").unwrap(), Damaged),
    ];
    let segments = fixture.world.disk.clone();
    for (case, (name, damage, reason)) in cases.into_iter().enumerate() {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(fixture.dir.path(), copy.path());
        fixture.world.disk = Arc::new(segments.copy());
        damage(&copy.path().join(name));
        for expected in [rebuilt(reason), OpenOutcome::Reused] {
            let (store, outcome) = fixture.open_in(copy.path());
            assert_eq!(outcome, expected, "case {case}: {name}");
            store.close().unwrap();
        }
    }
}

fn truncate_half(path: &Path) {
    let bytes = fs::read(path).unwrap();
    fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
}

fn flip_bits(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    (bytes.len() / 3..bytes.len())
        .step_by(101)
        .for_each(|i| bytes[i] ^= 8);
    fs::write(path, bytes).unwrap();
}

#[test]
fn snapshot_installs_into_another_sled_store() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open();
    let (path, header) = store.write_snapshot().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (other, _) = Store::open(fixture.setup_in(dir.path(), LogRange::default())).unwrap();
    // Opening already loaded the snapshot from the shared disk. Install it again anyway.
    assert_eq!(other.install_snapshot(&path).unwrap(), header);
    fixture.check(&other);
    assert_eq!(other.content_hash().unwrap(), store.content_hash().unwrap());
    drop(other);
    assert_eq!(fixture.open_in(dir.path()).1, OpenOutcome::Reused);
}

#[test]
fn unchanged_marker_is_not_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let source = DirectorySource::open(dir.path(), String::new).unwrap();
    let save = |marker: &[u8]| {
        source.save_marker(EngineNumber(1), marker).unwrap();
        let stored = source.marker(EngineNumber(1)).unwrap();
        assert_eq!(stored.as_deref(), Some(marker));
        let file = fs::metadata(dir.path().join("engine-1.marker")).unwrap();
        file.ino()
    };
    let first = save(b"one");
    assert_eq!(save(b"one"), first);
    assert_ne!(save(b"two"), first);
}
