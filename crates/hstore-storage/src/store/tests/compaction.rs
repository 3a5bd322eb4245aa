//! Tests that compaction reclaims space and preserves all readable records.

use std::cell::Cell;

use hstore_core::command::{Command, Operation, Txn};
use hstore_core::key::KeyRange;
use hstore_core::outcome::Refusal;

use super::super::Progress;
use super::super::walk::{CompactionGuard, WalkChunk};
use super::world::*;

fn world_with_overwrites(times: u32) -> World {
    let mut world = World::new();
    for n in 0..times {
        for key in 0..30u8 {
            world.run([put(&[key], &[n as u8; 60])]);
        }
        world.store().flush().unwrap();
    }
    world
}

#[test]
fn compaction_deletes_dead_blocks_and_merges_sparse_ones() {
    let mut world = world_with_overwrites(20);
    let before = world.store().stats();
    let engine_before = world.store().engine_bytes();
    assert_eq!(before.records, 600);
    world.compact_all();
    world.maintain_all();
    let after = world.store().stats();
    assert_eq!((after.keys, after.records), (30, 30));
    assert!(after.block_records < 60, "{after:?}");
    assert!(after.blocks * 5 < before.blocks, "{after:?}");
    assert!(world.store().engine_bytes() * 5 < engine_before);
    world.check();
    world.crash();
    world.check();
}

#[test]
fn deleting_all_keys_reclaims_all_records() {
    let mut world = world_with_overwrites(5);
    world.run([delete(KeyRange::all())]);
    world.run([put(b"last", b"value")]);
    world.compact_all();
    world.maintain_all();
    let stats = world.store().stats();
    assert_eq!((stats.keys, stats.records), (1, 1));
    assert_eq!(stats.block_records + stats.recent_records, 1);
    world.check();
    world.reopen();
    world.check();
}

#[test]
fn blocks_change_only_after_compaction_is_flushed() {
    let mut world = world_with_overwrites(10);
    // This unflushed entry reads an old revision, which must still exist when it is replayed.
    let old = all_at(40);
    let txn = Txn {
        then: vec![Operation::Range(old.clone())],
        ..Default::default()
    };
    world.run([Command::Txn(txn)]);
    world.compact_all();
    // Crash after an increasing number of steps.
    for steps in 0..12 {
        for _ in 0..steps {
            world.store().maintain().unwrap();
        }
        world.crash();
        world.check();
    }
    let result = world.store().range(&old).unwrap().result;
    let compacted = world.store().revision();
    assert_eq!(result, Err(Refusal::Compacted { compacted }));
}

#[test]
fn guard_pauses_compaction() {
    let mut world = world_with_overwrites(4);
    let guard = CompactionGuard::new(world.store());
    let capture = world.store().capture().unwrap();
    let mut before = 0;
    let mut count = |chunk| {
        before += match chunk {
            WalkChunk::Block(raw) => raw.info.records as usize,
            WalkChunk::Records(records) => records.len(),
        };
        Ok(())
    };
    world.store().walk(&guard, &capture, &mut count).unwrap();
    assert_eq!(before, 120);
    drop(guard);

    world.compact_all();
    let guard = CompactionGuard::new(world.store());
    for _ in 0..50 {
        assert_eq!(world.store().maintain().unwrap(), Progress::Idle);
    }
    assert_eq!(world.store().stats().records, 120);
    drop(guard);
    world.maintain_all();
    assert_eq!(world.store().stats().records, 30);
}

#[test]
fn small_flushes_extend_the_last_block() {
    let mut world = World::with(|limits| limits.block_bytes = 4096);
    for n in 0..400u32 {
        let value = n.wrapping_mul(2_654_435_761);
        world.run([put(&n.to_be_bytes(), &value.to_be_bytes())]);
        world.store().flush().unwrap();
    }
    let stats = world.store().stats();
    assert!(stats.blocks < 30, "{stats:?}");
    world.crash();
    world.check();
}

/// Returns a world with a deleted key whose put is in the first segment, which is otherwise live.
/// Its tombstone is in the first block of the last segment, which is mostly dead.
pub(super) fn world_with_tombstone(block_bytes: usize) -> World {
    let mut world = World::with_manifests(block_bytes);
    world.run([put(b"gone", b"old")]);
    world.run((0..40).map(|key| put(&[key], &noise(key.into(), 100))));
    world.snapshot_and_purge();
    world.run([put(b"left", b"1"), delete_key(b"gone"), put(b"right", b"2")]);
    world.run((0..20).map(|n| put(b"hot", &noise(n, 300))));
    world.compact_all();
    world.snapshot_and_purge();
    world
}

pub(super) fn assert_dead_tombstones_after_restarts(world: &mut World, expected: u64) {
    world.snapshot_and_purge();
    for restart in [World::crash, World::lose_power] {
        restart(world);
        world.check_keys();
        let total = world.store().read().directory.total;
        assert_eq!(total.dead_tombstones, expected);
    }
}

#[test]
fn tombstone_outlasts_older_records_until_a_pass_drops_both() {
    for steps in 0..10 {
        let mut world = world_with_tombstone(256);
        world.maintain_all();
        assert_eq!(world.store().stats().block_records, 43 + 2);
        assert_dead_tombstones_after_restarts(&mut world, 1);
        world.store().request_full_reclaim();
        for _ in 0..steps {
            world.store().maintain().unwrap();
        }
        world.crash();
        world.check_keys();
        world.store().request_full_reclaim();
        world.maintain_all();
        assert_dead_tombstones_after_restarts(&mut world, 0);
    }
}

#[test]
fn pass_keeps_the_tombstones_after_a_damaged_segment() {
    let mut world = world_with_tombstone(256);
    let path = world.segments()[0].segment.file.path.clone();
    world.disk.flip(&path, 1000, 1);
    world.store().request_full_reclaim();
    // The first run ends when it finds the damage.
    world.maintain_all();
    world.maintain_all();
    assert_eq!(world.store().reclaimed(), world.store().compacted());
    world.disk.flip(&path, 1000, 1);
    assert_dead_tombstones_after_restarts(&mut world, 1);
    assert_eq!(world.store().damaged_segments(), [path]);
}

#[test]
fn read_follows_a_block_that_leaves_the_engine() {
    let mut world = World::with_manifests(256);
    world.run([put(b"key", b"value")]);
    let store = world.store();
    store.flush().unwrap();
    // Simulate a directory lookup before the move and an engine read after it.
    let stale = Cell::new(store.read().directory.last());
    store.checkpoint().unwrap();
    let raw = store.read_block(|shared| stale.take().or(shared.directory.last()));
    assert!(!raw.unwrap().unwrap().info.location.is_in_engine());
}
