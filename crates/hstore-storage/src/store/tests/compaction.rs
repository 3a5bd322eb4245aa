//! Tests that compaction reclaims space and preserves all readable records.

use std::cell::Cell;

use hstore_core::command::{Operation, Txn};
use hstore_core::key::KeyRange;
use hstore_core::outcome::Refusal;
use hstore_core::proposal::Command;

use super::super::walk::{CompactionGuard, WalkChunk};
use super::super::{MIN_POSITION, Progress, fetch};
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
    let (before, engine_before) = (world.store().stats(), world.store().engine_bytes());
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
    let mut world = World::with(|options| options.block_bytes = 4096);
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

#[test]
fn deleted_key_stays_deleted_after_crash_during_compaction() {
    let mut world = World::new();
    // The put is in a mostly live block and the tombstone in a mostly dead one, so a policy based
    // only on the dead ratio would remove the tombstone first.
    world.run([put(b"gone", b"old")]);
    world.run((0..60u8).map(|key| put(&[key], &[key; 60])));
    world.store().flush().unwrap();
    for round in 0..40u8 {
        world.run([put(b"churn", &[round; 60])]);
        if round == 20 {
            world.run([delete(KeyRange::One(b"gone".as_slice().into()))]);
        }
    }
    world.compact_all();
    world.store().flush().unwrap();
    loop {
        let progress = world.store().maintain().unwrap();
        world.crash();
        world.check();
        // A restart does not repeat the sweep, so this loop terminates.
        if progress == Progress::Idle {
            break;
        }
    }
    assert_eq!(read(world.store(), &get(b"gone")).count, 0);
}

#[test]
fn read_detects_concurrently_replaced_block() {
    let mut world = World::new();
    world.run((0..28u8).map(|key| put(&[key], &[key; 60])));
    world.store().flush().unwrap();
    let after = |position| world.store().read().directory.next_after(position).unwrap();
    let old_block = after(after(MIN_POSITION).last);
    // Overwrite records in the first two blocks so that they are merged. The second block's first
    // and last records stay live.
    let second = old_block.first.revision.0 as u8 - 1;
    world.run([0, 1, 2, second].map(|key| put(&[key], b"again")));
    world.compact_all();
    world.store().request_full_reclaim();
    world.maintain_all();
    // Simulate a directory lookup before the merge and an engine read after it.
    let stale = Cell::new(Some(old_block));
    let store = world.store();
    let raw = store.read_block(|shared| {
        let now = || shared.directory.locate(old_block.first);
        stale.take().or_else(now)
    });
    let block = fetch::decode(&raw.unwrap().unwrap()).unwrap();
    let mut entries = block.entries().iter();
    assert!(entries.any(|entry| entry.meta.position() == old_block.first));
}
