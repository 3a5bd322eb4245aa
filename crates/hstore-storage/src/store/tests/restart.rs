//! Tests when an engine is reused at startup and when it is rebuilt.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::{ClusterId, LogIndex};

use super::super::marker::Marker;
use super::super::{
    ApplyItem, LogRange, OpenOutcome, RebuildReason, Store, StoreError, StoreFault, metadata,
};
use super::world::*;
use crate::engine::{Engine, EngineNumber, EngineSource, WriteBatch, contract};

/// Builds a world with 100 keys, half of them flushed.
fn half_flushed_world() -> World {
    let mut world = World::new();
    for n in 0..100u8 {
        world.run([put(&[n], &[n; 50]), put(&[n / 2], b"again")]);
        if n == 50 {
            world.store().flush().unwrap();
        }
    }
    world
}

fn current(world: &World) -> EngineNumber {
    world.engines.current().unwrap().unwrap()
}

#[test]
fn clean_shutdown_needs_no_replay() {
    let mut world = half_flushed_world();
    world.store.take().unwrap().close().unwrap();
    let (store, outcome) = Store::open(world.setup()).unwrap();
    assert_eq!(outcome, OpenOutcome::Reused);
    assert_matches_model(&store, &world.model);
    world.store = Some(store);
    assert_eq!(world.reopen(), OpenOutcome::Reused);
    world.check();
}

#[test]
fn process_crash_preserves_flushed_state() {
    let mut world = half_flushed_world();
    let flushed = world.store().stats().flushed;
    drop(world.store.take());
    let (store, outcome) = Store::open(world.setup()).unwrap();
    assert_eq!(outcome, OpenOutcome::Reused);
    assert_eq!(store.applied().0, flushed);
    assert_eq!(flushed.map(|id| id.index), Some(LogIndex(50)));
    world.replay(&store);
    assert_matches_model(&store, &world.model);
}

#[test]
fn power_loss_forces_rebuild() {
    let mut world = half_flushed_world();
    assert_eq!(world.lose_power(), rebuilt(RebuildReason::PowerLoss));
    world.check();
    // A power loss after a clean shutdown is harmless.
    world.store.take().unwrap().close().unwrap();
    world.engines.crash_machine();
    assert_eq!(world.open(), OpenOutcome::Reused);
    world.check();
    let engines = world.engines.list().unwrap();
    assert_eq!(engines.len(), 1, "the obsolete engine is removed");
}

/// Damages a closed store, and asserts that it is rebuilt once, for `reason`.
#[track_caller]
fn assert_rebuilt(reason: RebuildReason, damage: impl FnOnce(&World)) {
    let mut world = half_flushed_world();
    // Leave four blocks in the engine.
    world.store().flush().unwrap();
    for key in 0..4 {
        world.run([put(&[key], &noise(0, 350))]);
        world.store().flush().unwrap();
    }
    world.store.take().unwrap().close().unwrap();
    let before = current(&world);
    damage(&world);
    assert_eq!(world.open(), rebuilt(reason));
    world.check();
    assert_ne!(current(&world), before);
    assert_eq!(world.engines.list().unwrap(), [current(&world)]);
    assert_eq!(world.reopen(), OpenOutcome::Reused);
    world.check();
}

#[test]
fn engine_with_unusable_marker_is_rebuilt() {
    let save = |world: &World, marker: &[u8]| {
        world.engines.save_marker(current(world), marker).unwrap();
    };
    assert_rebuilt(RebuildReason::Damaged, |world| save(world, b""));
    assert_rebuilt(RebuildReason::OtherVersion, |world| {
        let marker = world.engines.marker(current(world)).unwrap().unwrap();
        save(world, &[&[marker[0] + 1], &marker[1..]].concat());
    });
    assert_rebuilt(RebuildReason::Foreign, |world| {
        let marker = Marker {
            cluster_id: ClusterId(1),
            boot_id: world.engines.boot_id(),
            clean: None,
        };
        save(world, &marker.encode());
    });
    assert_rebuilt(RebuildReason::Missing, |world| {
        world.engines.switch(EngineNumber(99)).unwrap();
    });
}

#[test]
fn engine_with_damaged_or_newer_contents_is_rebuilt() {
    let missing_block = tamper(|batch, blocks| batch.delete(blocks[2].0.clone()));
    assert_rebuilt(RebuildReason::Damaged, missing_block);
    let flipped_bit = tamper(|batch, blocks| {
        let mut value = blocks[3].1.to_vec();
        value[blocks[3].1.len() / 2] ^= 4;
        batch.put(blocks[3].0.clone(), value.into());
    });
    assert_rebuilt(RebuildReason::Damaged, flipped_bit);
    let wrong_key = tamper(|batch, blocks| {
        batch.put(blocks[1].0.clone(), blocks[0].1.clone());
        batch.delete(blocks[0].0.clone());
    });
    assert_rebuilt(RebuildReason::Damaged, wrong_key);
    let unknown_key = tamper(|batch, _| batch.put("unknown".into(), Bytes::new()));
    assert_rebuilt(RebuildReason::Damaged, unknown_key);
    let state = Bytes::from_static(&[2, 0, 0, 0, 0, 0]);
    let newer_state = tamper(|batch, _| batch.put(metadata::STATE_KEY.into(), state));
    assert_rebuilt(RebuildReason::OtherVersion, newer_state);
}

/// Returns a function that writes to the engine directly. `edit` sees the blocks and their keys.
fn tamper(edit: impl FnOnce(&mut WriteBatch, &[(Bytes, Bytes)])) -> impl FnOnce(&World) {
    |world| {
        let (engine, pairs) = open_engine(world);
        let blocks: Vec<_> = pairs.into_iter().filter(|(key, _)| key[0] == 1).collect();
        let mut batch = WriteBatch::default();
        edit(&mut batch, &blocks);
        engine.write(batch).unwrap();
    }
}

#[test]
fn engine_outside_log_range_is_rebuilt() {
    let id = |term, index| Some(log_id(term, index));
    let rebuilt = rebuilt(RebuildReason::AppliedOutOfRange);
    // The store and the snapshot both end at index 99, term 10.
    for (purged, last, expected) in [
        (None, id(10, 99), OpenOutcome::Reused),
        (None, id(30, 200), OpenOutcome::Reused),
        (id(10, 99), None, OpenOutcome::Reused),
        (id(9, 80), id(12, 120), OpenOutcome::Reused),
        (None, id(10, 98), rebuilt),
        (None, id(11, 99), rebuilt),
        (None, None, rebuilt),
        (id(11, 99), None, rebuilt),
        (id(10, 98), None, rebuilt),
    ] {
        let mut world = half_flushed_world();
        world.store().write_snapshot().unwrap();
        world.store.take().unwrap().close().unwrap();
        let mut setup = world.setup();
        setup.log = LogRange { purged, last };
        let (store, outcome) = Store::open(setup).unwrap();
        assert_eq!(outcome, expected, "purged {purged:?}, last {last:?}");
        assert_matches_model(&store, &world.model);
    }
}

#[test]
fn gap_between_snapshot_and_log_fails_open() {
    let mut world = half_flushed_world();
    world.snapshot_and_purge();
    world.run([put(b"later", b"value")]);
    let (path, _) = world.store().write_snapshot().unwrap();
    world.purged = world.log.last().map(|(id, _)| *id);
    drop(world.store.take());
    world.engines.crash_machine();
    assert!(world.disk.flip(&path, 300, 1));
    match Store::open(world.setup()) {
        Err(error @ StoreError::Gap { purged, snapshot }) => {
            assert!(error.to_string().ends_with("(index 99)"), "{error}");
            assert_eq!((purged, snapshot), (LogIndex(100), Some(LogIndex(99))));
        }
        other => panic!("{:?}", other.map(|(_, outcome)| outcome)),
    }
    assert!(world.disk.flip(&path, 300, 1));
    assert_eq!(world.open(), rebuilt(RebuildReason::PowerLoss));
    world.check();
}

fn open_engine(world: &World) -> (Arc<dyn Engine>, BTreeMap<Bytes, Bytes>) {
    let (engine, pairs) = contract::open(world.engines.as_ref(), current(world));
    let pairs = pairs.into_iter().map(|(k, v)| (k.into(), v.into()));
    (engine, pairs.collect())
}

#[test]
fn apply_rejects_out_of_order_entries_and_closed_store() {
    let mut world = half_flushed_world();
    for index in [0, 99, 101, 500] {
        let result = world.store().apply(log_id(20, index), ApplyItem::Blank);
        assert!(matches!(result, Err(StoreFault::OutOfOrder { found, .. }) if found.0 == index));
    }
    // The rejected entries had no effect.
    world.run([put(b"key", b"value")]);
    world.check();
    world.store().close().unwrap();
    let result = world.store().apply(log_id(20, 101), ApplyItem::Blank);
    assert!(matches!(result, Err(StoreFault::Closed)));
    assert!(matches!(world.store().flush(), Err(StoreFault::Closed)));
    assert!(matches!(world.store().close(), Err(StoreFault::Closed)));
}
