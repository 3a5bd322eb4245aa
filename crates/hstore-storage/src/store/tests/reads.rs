//! Tests for read visibility, caching and memory limits.

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::range::Range;

use super::super::StoreLimits;
use super::world::*;

/// Returns whether `key` can be read without the disk.
fn in_memory(world: &World, key: &[u8]) -> bool {
    let outcome = world.store().try_range(&get(key));
    outcome.unwrap().is_some()
}

#[test]
fn flushing_on_demand_bounds_write_buffer() {
    let mut world = World::new();
    let max = world.limits.write_buffer_bytes_max as u64;
    for n in 0..500u32 {
        world.run([put(&n.to_be_bytes(), &[7; 200])]);
        if world.store().needs_flush() {
            world.store().flush().unwrap();
            assert_eq!(world.store().stats().write_buffer_bytes, 0);
        }
        let stats = world.store().stats();
        assert!(stats.write_buffer_bytes <= max + 1024, "{stats:?}");
        assert!(stats.cache_bytes <= world.limits.cache_bytes, "{stats:?}");
    }
    assert!(world.store().stats().blocks > 100);
    world.check();
}

#[test]
fn try_range_declines_reads_that_need_disk() {
    let mut world = World::with(|limits| limits.cache_bytes = 0);
    world.run([put(b"key", b"value")]);
    assert!(in_memory(&world, b"key"), "served from the write buffer");
    world.store().flush().unwrap();
    assert!(!in_memory(&world, b"key"));
    let missing = world.store().try_range(&get(b"other")).unwrap();
    assert_eq!(missing.unwrap().result.unwrap().count, 0);
    let keys_only = Range {
        keys_only: true,
        ..get(b"key")
    };
    assert!(world.store().try_range(&keys_only).unwrap().is_some());
    assert_eq!(read(world.store(), &get(b"key")).records[0].value, "value");
}

#[test]
fn flush_and_first_read_populate_cache() {
    let mut world = World::new();
    world.run([put(b"key", b"value")]);
    world.store().flush().unwrap();
    assert!(in_memory(&world, b"key"), "cached by the flush");
    assert_eq!(world.store().stats().cache_hits, 1);
    world.reopen();
    assert!(!in_memory(&world, b"key"));
    world.store().range(&get(b"key")).unwrap();
    assert!(in_memory(&world, b"key"), "cached by the read");
    let stats = world.store().stats();
    assert_eq!((stats.cache_hits, stats.cache_misses), (1, 1));
    assert!(stats.cache_bytes > 0);
}

#[test]
fn superseded_values_are_evicted_from_cache() {
    let mut world = World::new();
    for round in 0..50u8 {
        world.run((0..40u8).map(|key| put(&[key], &[round; 100])));
        world.store().flush().unwrap();
    }
    // The cache fits the 40 current values, but not all 2,000 versions.
    for key in 0..40u8 {
        assert!(in_memory(&world, &[key]), "key {key}");
    }
}

#[test]
fn returned_value_does_not_pin_its_block() {
    let mut world = World::with(|limits| limits.block_bytes = 64 * 1024);
    world.run((0..100u8).map(|n| put(&[n], &[n; 500])));
    world.reopen();
    let value = read(world.store(), &get(&[7])).records[0].value.clone();
    drop(world.store.take());
    // This is now the only reference. A slice of a block would have a larger capacity.
    assert_eq!(value.try_into_mut().map(|bytes| bytes.capacity()), Ok(500));
}

#[test]
fn large_range_is_scanned_completely_in_order() {
    let mut world = World::with(|limits| *limits = StoreLimits::default());
    let names: Vec<_> = (0..3000u32).map(u32::to_be_bytes).collect();
    world.run(names.iter().map(|name| put(name, b"v")));
    world.run([delete(KeyRange::Span {
        start: 1000u32.to_be_bytes().to_vec().into(),
        end: 2000u32.to_be_bytes().to_vec().into(),
    })]);
    let all = read(world.store(), &all_at(0));
    assert_eq!(all.count, 2000);
    let keys: Vec<_> = all.records.iter().map(|record| &record.key[..]).collect();
    assert_eq!(keys, [&names[..1000], &names[2000..]].concat());
    let page = Range {
        limit: 700,
        ..all_at(2)
    };
    let page = read(world.store(), &page);
    assert_eq!((page.records.len(), page.count, page.more), (1, 1, false));
}

#[test]
fn large_delete_is_atomic() {
    let mut world = World::with(|limits| *limits = StoreLimits::default());
    world.run((0..5000u32).map(|n| put(&n.to_be_bytes(), b"v")));
    let outcomes = world.run([delete(KeyRange::all())]);
    assert_eq!(outcomes.len(), 1);
    let count = |revision| {
        let range = Range {
            count_only: true,
            ..all_at(revision)
        };
        read(world.store(), &range).count
    };
    assert_eq!((count(0), count(5001)), (0, 5000));
}

#[test]
fn filtered_range_does_not_retain_other_keys() {
    let mut world = World::new();
    world.run([put(b"a", b""), put(b"b", b"")]);
    let mut range = all_at(0);
    range.filter.mod_revision_min = Revision(1);
    let records = read(world.store(), &range).records;
    assert_eq!(records.len(), 2);
    assert!(records.iter().all(|record| record.key.is_unique()));
}
