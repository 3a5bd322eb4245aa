//! Tests for reads through cached extents, and for cache admission.

use hstore_core::auth::Principal;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::range::Range;

use super::super::{Attempt, Store, StoreLimits, Unbounded};
use super::world::*;
use crate::disk::memory::Operation;
use crate::disk::memory::rng::mix;
use crate::disk::{Disk as _, OpenMode};

const VALUE_BYTES: usize = 4096;

fn incompressible(key: u8) -> Vec<u8> {
    let numbers = (0..VALUE_BYTES as u64).map(|n| mix(n << 8 | u64::from(key)));
    numbers.map(|number| number as u8).collect()
}

/// Returns a value that is half incompressible, so its compressed block is still large.
fn compressible(key: u8) -> Vec<u8> {
    let noise = incompressible(key);
    let chunks = noise[..VALUE_BYTES / 2].chunks(64);
    chunks.flat_map(|chunk| chunk.repeat(2)).collect()
}

fn options(cache_bytes: u64) -> StoreLimits {
    StoreLimits {
        cache_bytes,
        ..StoreLimits::default()
    }
}

/// Has room for several extents, but for no value or block.
const SMALL_CACHE_BYTES: u64 = 5 * 1024;

fn try_get(store: &Store, key: u8) -> Option<Vec<u8>> {
    let outcome = store.try_range(&get(&[key])).unwrap()?;
    Some(outcome.result.unwrap().records[0].value.to_vec())
}

#[test]
fn uncached_value_is_read_without_blocking_or_deferred() {
    for value in [incompressible, compressible] {
        let mut world = World::with(|it| *it = options(SMALL_CACHE_BYTES));
        world.run((0..6).map(|key| put(&[key], &value(key))));
        world.store().flush().unwrap();
        // The engine fails every third non-blocking read.
        for key in 0..6 {
            let expected = (key % 3 != 2).then(|| value(key));
            assert_eq!(try_get(world.store(), key), expected, "key {key}");
        }
        assert_eq!(world.store().stats().cache_hits, 0);
        // After a restart, one blocking read locates the whole block.
        world.reopen();
        assert_eq!(try_get(world.store(), 1), None);
        read(world.store(), &get(&[0]));
        assert_eq!(try_get(world.store(), 1), Some(value(1)));
        assert!(world.store().rewrite_engine(&|| true).unwrap());
        assert_eq!(try_get(world.store(), 1), None, "extents are per engine");
        world.check();
    }
}

#[test]
fn large_value_is_cached_only_once_read_and_without_its_block() {
    let mut world = World::with(|it| *it = options(1 << 20));
    world.run((0..6).map(|key| put(&[key], &compressible(key))));
    let store = world.store();
    store.flush().unwrap();
    let cached_values = || store.stats().cache_bytes / VALUE_BYTES as u64;
    assert_eq!(cached_values(), 0);
    assert_eq!(read(store, &get(&[1])).records[0].value, compressible(1));
    assert_eq!(cached_values(), 1);
}

#[test]
fn previous_value_is_read_without_blocking_within_limit() {
    let mut world = World::with(|it| *it = options(SMALL_CACHE_BYTES));
    world.run([put(b"key", &incompressible(0))]);
    let store = world.store();
    store.flush().unwrap();
    let next = Revision(store.revision().0 + 1);
    let mut misses_left = 1;
    let mut previous = || store.try_previous(b"key", next, &mut misses_left);
    assert_eq!(previous().unwrap().unwrap().value, incompressible(0));
    assert_eq!(previous(), None);
}

#[test]
fn scan_takes_long_and_evicts_no_values() {
    let mut world = World::with(|it| *it = options(32 * VALUE_BYTES as u64));
    world.run((0..=255).map(|key| put(&[key], &compressible(key))));
    world.reopen();
    let store = world.store();
    read(store, &get(&[7]));
    let attempt = store.try_range_within(&Principal::Node, &all_at(0), &Unbounded);
    assert_eq!(attempt.unwrap(), Attempt::TakesLong);
    let cached = || {
        let records = read(store, &all_at(0)).records;
        let positions = records.iter().map(|record| record.meta.position());
        let cached = positions.filter(|position| store.value_in_memory(*position).is_some());
        cached.collect::<Vec<_>>()
    };
    let first = cached();
    assert!(first.len() > 1, "a scan fills unused capacity");
    assert!(first.len() < 21, "{} values are cached", first.len());
    assert_eq!(cached(), first);
}

#[test]
fn repeated_page_enters_the_cache_and_a_larger_scan_does_not_evict_it() {
    let mut world = World::with(|it| *it = options(2 << 20));
    world.run((0..4).flat_map(|page| (0..150).map(move |n| put(&[page, n], &incompressible(n)))));
    let store = world.store();
    store.flush().unwrap();
    let misses = |range: &Range| {
        let before = store.stats().cache_misses;
        read(store, range);
        store.stats().cache_misses - before
    };
    let page = Range::new(KeyRange::prefix(&vec![1].into()));
    assert_eq!([(); 3].map(|()| misses(&page)), [150, 150, 0]);
    assert_eq!([(); 3].map(|()| misses(&all_at(0))), [450; 3]);
    assert_eq!(misses(&page), 0);
}

#[test]
fn retained_values_outlast_rewrites_and_a_snapshot_and_then_free_their_files() {
    for installs in [false, true] {
        let mut world = World::with_manifests(256);
        world.run((0..12).map(|key| put(&[key], &noise(key.into(), 2000))));
        let records = read(world.store(), &all_at(0)).records;
        let positions: Vec<_> = records.iter().map(|it| it.meta.position()).collect();
        let revision = world.store().revision();
        let retained = world.store().retain_values(revision, positions.clone());
        world.store().checkpoint().unwrap();
        for keys in [[0, 5], [1, 6]] {
            world.run(keys.map(|key| put(&[key], b"new")));
            world.compact_all();
            if installs {
                let mut other = World::with_manifests(256);
                other.log = world.log.clone();
                other.outcomes = world.outcomes.clone();
                other.replay(other.store());
                other.store().request_full_reclaim();
                other.maintain_all();
                let (path, _header) = other.store().write_snapshot().unwrap();
                let mut receiver = world.store().receive_snapshot();
                receiver.write_at(0, &other.content(&path)).unwrap();
                let snapshot = receiver.finish().unwrap();
                world.store().install_received(snapshot).unwrap();
            }
            world.store().request_full_reclaim();
            world.maintain_all();
        }
        let store = world.store();
        store.cache.clear();
        let values = store.values(&positions, retained.as_deref()).unwrap();
        assert!(values == Some(records.into_iter().map(|it| it.value).collect()));
        assert!(store.values(&positions, None).unwrap().is_none());
        assert!(store.retain_values(revision, positions).is_none());
        assert!(!store.detached_segments().is_empty());
        drop(retained);
        world.maintain_all();
        assert!(store.detached_segments().is_empty());
    }
}

#[test]
fn scan_reads_adjacent_values_together_and_verifies_each() {
    let mut world = World::with(|it| *it = options(1 << 20));
    // The last writes leave gaps in the file, which a read must not span.
    let keys = (0..=255).chain([40, 41, 90]);
    world.run(keys.map(|key| put(&[key], &incompressible(key))));
    let store = world.store();
    store.flush().unwrap();
    let before = world.disk.count(Operation::Read);
    let records = read(store, &all_at(0)).records;
    let reads = world.disk.count(Operation::Read) - before;
    // The disk does not count the reads that it has served without waiting.
    assert!((6..24).contains(&reads), "{reads} reads");
    let values = records.iter().map(|record| record.value.to_vec());
    assert!(values.eq((0..=255).map(incompressible)));

    let path = &world.segments()[0].segment.file.path;
    let file = world.disk.open(path, OpenMode::Write).unwrap();
    file.write_at(30_000, b"damage").unwrap();
    assert!(store.range(&all_at(0)).is_err());
}

#[cfg(feature = "os")]
#[test]
fn damaged_extent_is_never_returned() {
    use std::os::unix::fs::FileExt as _;
    use std::sync::Arc;

    use hstore_core::error::ErrorCode;

    use crate::engine::directory::DirectorySource;

    for value in [incompressible, compressible] {
        let dir = tempfile::tempdir().unwrap();
        let engines = DirectorySource::open(dir.path(), String::new).unwrap();
        let setup = setup(
            options(SMALL_CACHE_BYTES),
            Arc::new(engines),
            World::new().disk,
        );
        let (store, _outcome) = Store::open(setup).unwrap();
        apply(&store, 0, (0..3).map(|key| put(&[key], &value(key))));
        store.flush().unwrap();
        assert_eq!(read(&store, &get(&[0])).records[0].value, value(0));

        let path = dir.path().join("engine-1/values/1.values");
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.write_all_at(b"damage", 1000).unwrap();
        assert_eq!(try_get(&store, 0), None);
        let fault = store.range(&get(&[0])).unwrap_err();
        assert_eq!(fault.code(), ErrorCode::DataCorrupt);
        // Only a value with its own extent can be verified apart from its damaged block.
        let is_readable = store.range(&get(&[1])).is_ok();
        assert_eq!(is_readable, value(0) == incompressible(0));
    }
}
