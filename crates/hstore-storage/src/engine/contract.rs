//! Tests every engine against the engine contract: random batches compared with a model, process
//! crashes, large values, and multiple engines in one source.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::memory::MemorySource;
use super::{Engine, EngineNumber, EngineSource, WriteBatch};

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// An engine source that can simulate a process crash.
trait Fixture {
    type Source: EngineSource;

    fn new() -> Self;
    fn source(&self) -> &Self::Source;
    /// Returns a copy in the state that a process crash would leave now. Does not affect `self`.
    fn killed(&self) -> Self;
}

struct MemoryFixture(MemorySource);

impl Fixture for MemoryFixture {
    type Source = MemorySource;

    fn new() -> MemoryFixture {
        MemoryFixture(MemorySource::new())
    }

    fn source(&self) -> &MemorySource {
        &self.0
    }

    fn killed(&self) -> MemoryFixture {
        let copy = MemorySource::new();
        for number in self.0.list().unwrap() {
            let (created, engine) = copy.create().unwrap();
            assert_eq!(created, number, "these tests never remove engines");
            let mut batch = WriteBatch::default();
            for (key, value) in open(&self.0, number).1 {
                batch.put(key.into(), value.into());
            }
            engine.write(batch).unwrap();
        }
        MemoryFixture(copy)
    }
}

#[cfg(feature = "os")]
struct SledFixture {
    dir: tempfile::TempDir,
    source: super::directory::DirectorySource,
}

#[cfg(feature = "os")]
impl Fixture for SledFixture {
    type Source = super::directory::DirectorySource;

    fn new() -> SledFixture {
        let dir = tempfile::tempdir().unwrap();
        let source = Self::Source::open(dir.path(), || "boot".to_owned()).unwrap();
        SledFixture { dir, source }
    }

    fn source(&self) -> &Self::Source {
        &self.source
    }

    fn killed(&self) -> SledFixture {
        let copy = SledFixture::new();
        copy_dir(self.dir.path(), copy.dir.path());
        copy
    }
}

#[cfg(feature = "os")]
pub(crate) fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

pub(super) fn put(engine: &dyn Engine, key: &[u8], value: &[u8]) {
    let mut batch = WriteBatch::default();
    batch.put(bytes(key), bytes(value));
    engine.write(batch).unwrap();
}

fn bytes(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn content(engine: &dyn Engine, start: &[u8]) -> Pairs {
    let mut pairs = Vec::new();
    engine
        .scan(start, &mut |key, value| {
            pairs.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })
        .unwrap();
    assert!(
        pairs.is_sorted_by(|left, right| left.0 < right.0),
        "keys must be strictly ascending"
    );
    pairs.into_iter().collect()
}

pub(crate) fn open(source: &dyn EngineSource, number: EngineNumber) -> (Arc<dyn Engine>, Pairs) {
    let mut visited = Pairs::new();
    let engine = source
        .open(number, &mut |key, value| {
            visited.insert(key.to_vec(), value.to_vec());
            ControlFlow::Continue(())
        })
        .unwrap();
    (engine, visited)
}

/// A key and its value as `(fill byte, length)`, or `None` for a delete.
type Change = (u8, Option<(u8, usize)>);

fn changes() -> impl Strategy<Value = Vec<Vec<Change>>> {
    let value = prop_oneof![Just(0usize), 1usize..100, 4000usize..9000];
    let change = (0u8..40, prop::option::weighted(0.7, (any::<u8>(), value)));
    prop::collection::vec(prop::collection::vec(change, 0..12), 1..25)
}

fn build_batch(changes: &[Change], model: &mut Pairs) -> WriteBatch {
    let mut batch = WriteBatch::default();
    for (name, value) in changes {
        let key = [&[1, 0, 0][..], &[*name]].concat();
        if let Some((byte, len)) = value {
            model.insert(key.clone(), vec![*byte; *len]);
            batch.put(key.into(), vec![*byte; *len].into());
        } else {
            model.remove(&key);
            batch.delete(key.into());
        }
    }
    batch
}

fn random_batches_match_model<F: Fixture>(batches: &[Vec<Change>]) {
    let fixture = F::new();
    let (number, engine) = fixture.source().create().unwrap();
    let mut model = Pairs::new();
    let mut prefixes = vec![model.clone()];
    for (count, changes) in batches.iter().enumerate() {
        engine.write(build_batch(changes, &mut model)).unwrap();
        prefixes.push(model.clone());
        for name in 0..40 {
            let key = [1, 0, 0, name];
            let actual = engine.get(&key).unwrap().map(|value| value.to_vec());
            assert_eq!(actual.as_ref(), model.get(&key[..]));
        }
        if count % 7 == 3 {
            engine.sync().unwrap();
            // Synced data must survive a process crash.
            let after = fixture.killed();
            assert_eq!(open(after.source(), number).1, model);
        }
    }
    assert_eq!(content(engine.as_ref(), &[]), model);
    let half: Pairs = model.clone().split_off(&[1, 0, 0, 20][..]);
    assert_eq!(content(engine.as_ref(), &[1, 0, 0, 20]), half);

    let killed = fixture.killed();
    let (_, actual) = open(killed.source(), number);
    assert!(
        prefixes.contains(&actual),
        "a killed process leaves a prefix of its batches"
    );

    assert!(fixture.source().close(number, engine).unwrap());
    let (engine, visited) = open(fixture.source(), number);
    assert_eq!(visited, model);
    assert_eq!(content(engine.as_ref(), &[]), model);
}

fn large_values_round_trip<F: Fixture>() {
    let fixture = F::new();
    let (number, engine) = fixture.source().create().unwrap();
    let value = |n: usize| -> Vec<u8> {
        let bytes = 1024 * 1024 + n * 60_000;
        (0..bytes)
            .map(|i| (i.wrapping_mul(n * 2 + 7) >> 3) as u8)
            .collect()
    };
    let mut model = Pairs::new();
    for n in 0..9 {
        let mut batch = WriteBatch::default();
        batch.put(bytes(&[n]), value(usize::from(n)).into());
        model.insert(vec![n], value(usize::from(n)));
        if let Some(old) = n.checked_sub(5) {
            batch.delete(bytes(&[old]));
            model.remove(&[old][..]);
        }
        engine.write(batch).unwrap();
        assert_eq!(engine.get(&[n]).unwrap().unwrap(), value(usize::from(n)));
    }
    engine.sync().unwrap();
    assert!(engine.size_on_disk().unwrap() >= 5 * 1024 * 1024);
    let killed = fixture.killed();
    assert_eq!(open(killed.source(), number).1, model);
    assert!(fixture.source().close(number, engine).unwrap());
    assert_eq!(open(fixture.source(), number).1, model);
}

fn scan_stops_when_visitor_breaks<F: Fixture>() {
    let fixture = F::new();
    let (_, engine) = fixture.source().create().unwrap();
    let mut batch = WriteBatch::default();
    (0..200).for_each(|n| batch.put(bytes(&[n]), bytes(&[n])));
    engine.write(batch).unwrap();
    let mut seen = Vec::new();
    engine
        .scan(&[100], &mut |key, _| {
            seen.push(key[0]);
            if key[0] == 170 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })
        .unwrap();
    assert_eq!(seen, (100..=170).collect::<Vec<u8>>());
    engine
        .scan(&[250], &mut |_, _| unreachable!("the range is empty"))
        .unwrap();
}

fn source_isolates_engines_and_tracks_current<F: Fixture>() {
    let fixture = F::new();
    let source = fixture.source();
    assert_eq!(source.current().unwrap(), None);
    assert_eq!(source.list().unwrap(), []);

    let (first, engine) = source.create().unwrap();
    put(engine.as_ref(), b"key", b"first");
    let (second, other) = source.create().unwrap();
    assert!(second > first);
    assert_eq!(other.get(b"key").unwrap(), None);
    assert_eq!(source.current().unwrap(), None, "not switched yet");

    assert_eq!(source.marker(first).unwrap(), None);
    source.save_marker(first, b"old").unwrap();
    source.save_marker(first, b"new").unwrap();
    source.save_marker(second, b"second").unwrap();
    assert_eq!(source.marker(first).unwrap(), Some(bytes(b"new")));

    source.switch(first).unwrap();
    source.switch(second).unwrap();
    assert_eq!(source.current().unwrap(), Some(second));

    let reader = Arc::clone(&engine);
    assert!(
        !source.close(first, engine).unwrap(),
        "a reader still holds the engine"
    );
    drop(reader);
    source.remove(first).unwrap();
    source.remove(first).unwrap();
    assert_eq!(source.list().unwrap(), [second]);
    assert_eq!(source.marker(first).unwrap(), None);
    assert_eq!(source.marker(second).unwrap(), Some(bytes(b"second")));

    let (third, _engine) = source.create().unwrap();
    assert!(third > second, "numbers must not be reused");
    assert!(source.list().unwrap().contains(&third));
}

macro_rules! contract {
    ($name:ident, $fixture:ty, $cases:literal) => {
        mod $name {
            use super::*;

            proptest! {
                #![proptest_config(ProptestConfig::with_cases($cases))]
                #[test]
                fn random_batches_match_model(batches in changes()) {
                    super::random_batches_match_model::<$fixture>(&batches);
                }
            }

            #[test]
            fn large_values_round_trip() {
                super::large_values_round_trip::<$fixture>();
            }

            #[test]
            fn scan_stops_when_visitor_breaks() {
                super::scan_stops_when_visitor_breaks::<$fixture>();
            }

            #[test]
            fn source_isolates_engines_and_tracks_current() {
                super::source_isolates_engines_and_tracks_current::<$fixture>();
            }
        }
    };
}

contract!(memory, MemoryFixture, 64);
#[cfg(feature = "os")]
contract!(sled, SledFixture, 12);

#[cfg(feature = "os")]
mod tests {
    //! Tests that need real files.

    use std::fs;
    use std::path::Path;

    use super::super::EngineFault;
    use super::*;

    /// Returns a populated, closed engine and its expected contents.
    fn filled() -> (SledFixture, EngineNumber, Pairs) {
        let fixture = SledFixture::new();
        let (number, engine) = fixture.source().create().unwrap();
        let mut model = Pairs::new();
        for n in 0u32..60 {
            let value: Vec<u8> = (0..20_000u32).map(|i| ((i * (n + 3)) >> 4) as u8).collect();
            put(engine.as_ref(), &n.to_be_bytes(), &value);
            model.insert(n.to_be_bytes().to_vec(), value);
        }
        assert!(fixture.source().close(number, engine).unwrap());
        (fixture, number, model)
    }

    #[test]
    fn reclaims_space_while_in_use() {
        let fixture = SledFixture::new();
        let (number, engine) = fixture.source().create().unwrap();
        let mut model = Pairs::new();
        // Values are replaced in the order in which they were written.
        for n in 0u32..2000 {
            let key = (n % 64).to_be_bytes();
            let value = vec![n as u8; 2000];
            put(engine.as_ref(), &key, &value);
            model.insert(key.to_vec(), value);
        }
        let live: usize = model.values().map(Vec::len).sum();
        let dir = fixture.dir.path().join(number.to_string());
        let files = fs::read_dir(dir.join("values")).unwrap();
        let used: u64 = files
            .map(|file| file.unwrap().metadata().unwrap().len())
            .sum();
        assert!(used < 3 * live as u64, "{used} bytes for {live}");
        assert_eq!(content(engine.as_ref(), &[]), model);
        // A process crash must not leave a dangling value pointer.
        let killed = fixture.killed();
        let (_, actual) = open(killed.source(), number);
        assert!(!actual.is_empty(), "reclaiming a file flushes the pointers");
        for (key, value) in actual {
            // Every value is congruent to its key modulo 8.
            assert!(model.contains_key(&key) && value[0] % 8 == key[3] % 8);
        }
        engine.sync().unwrap();
        assert_eq!(open(fixture.killed().source(), number).1, model);
    }

    #[test]
    fn opens_despite_unfinished_checkpoint() {
        let (fixture, number, model) = filled();
        let dir = fixture.dir.path().join(number.to_string());
        fs::write(dir.join("snap.00000000000000FF.generating"), b"half").unwrap();
        assert_eq!(open(fixture.source(), number).1, model);
    }

    #[test]
    fn corruption_causes_error_or_missing_data_but_no_panic() {
        type Damage = fn(&Path);
        let damages: [(&str, Damage); 6] = [
            ("values missing", |dir| {
                fs::remove_dir_all(dir.join("values")).unwrap();
            }),
            ("bit flipped in a value", |dir| {
                let file = dir.join("values/1.values");
                let mut bytes = fs::read(&file).unwrap();
                bytes[100] ^= 0x40;
                fs::write(file, bytes).unwrap();
            }),
            ("db zeroed", |dir| {
                let len = fs::metadata(dir.join("db")).unwrap().len() as usize;
                fs::write(dir.join("db"), vec![0; len]).unwrap();
            }),
            ("db truncated", |dir| {
                let bytes = fs::read(dir.join("db")).unwrap();
                fs::write(dir.join("db"), &bytes[..bytes.len() / 3]).unwrap();
            }),
            ("bits flipped in db", |dir| {
                let mut bytes = fs::read(dir.join("db")).unwrap();
                (0..bytes.len()).step_by(997).for_each(|i| bytes[i] ^= 0x40);
                fs::write(dir.join("db"), bytes).unwrap();
            }),
            ("directory replaced by a file", |dir| {
                fs::remove_dir_all(dir).unwrap();
                fs::write(dir, b"not a directory").unwrap();
            }),
        ];
        for (name, damage) in damages {
            let (fixture, number, model) = filled();
            damage(&fixture.dir.path().join(number.to_string()));
            let mut visited = Pairs::new();
            let opened = fixture.source().open(number, &mut |key, value| {
                visited.insert(key.to_vec(), value.to_vec());
                ControlFlow::Continue(())
            });
            // sled does not detect all corruption, so the store checksums and counts its blocks.
            assert!(opened.is_err() || visited != model, "{name}");
        }
    }

    #[test]
    fn rejects_invalid_current_file_and_ignores_temporary_one() {
        let fixture = SledFixture::new();
        let (number, _engine) = fixture.source().create().unwrap();
        let current = fixture.dir.path().join("CURRENT");
        fixture.source().switch(number).unwrap();
        fs::write(fixture.dir.path().join("CURRENT.tmp"), b"engine-").unwrap();
        assert_eq!(fixture.source().current().unwrap(), Some(number));
        for text in ["", "engine-", "engine-x\n", "other"] {
            fs::write(&current, text).unwrap();
            assert!(
                matches!(fixture.source().current(), Err(EngineFault::Damaged { .. })),
                "{text}"
            );
        }
    }

    #[test]
    fn number_in_current_file_is_not_reused() {
        let fixture = SledFixture::new();
        fs::write(fixture.dir.path().join("CURRENT"), b"engine-7\n").unwrap();
        assert_eq!(fixture.source().create().unwrap().0, EngineNumber(8));
    }
}
