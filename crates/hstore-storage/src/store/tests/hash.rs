//! Tests for the consistency hash and for space reclamation statistics.

use std::sync::Arc;

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Refusal;

use super::super::{HashWalk, KeyHash, Progress, Store, StoreLimits};
use super::world::*;

fn hash(store: &Arc<Store>, revision: i64) -> Result<KeyHash, Refusal> {
    let walk = HashWalk::begin(Arc::clone(store), Revision(revision));
    walk.unwrap().map(finish)
}

fn finish(mut walk: HashWalk) -> KeyHash {
    loop {
        // A one-byte limit hashes one chunk per step.
        if let Some(hash) = walk.step(1).unwrap() {
            return hash;
        }
    }
}

/// Builds a history that is compacted about halfway through its blocks.
fn half_compacted_world() -> World {
    let mut world = World::new();
    for n in 0..80u8 {
        world.run([put(&[n % 20], &[n; 80]), put(&[100, n], b"once")]);
        if n % 9 == 0 {
            world.run([delete(KeyRange::One(vec![n % 20].into()))]);
        }
        if n % 11 == 0 {
            world.store().flush().unwrap();
        }
    }
    world.run([compact(70)]);
    world.run([put(b"after", b"it")]);
    world
}

/// Replays the world's log into a new store with the given options.
fn replica(world: &World, limits: StoreLimits) -> Arc<Store> {
    let store = World::with(|small| *small = limits).store.unwrap();
    world.replay(&store);
    Arc::new(store)
}

#[test]
fn hash_is_independent_of_block_layout_and_compaction_progress() {
    let mut world = half_compacted_world();
    let unflushed = replica(&world, StoreLimits::default());
    let mut options = small_limits();
    options.block_bytes = 5000;
    let large_blocks = replica(&world, options);
    large_blocks.flush().unwrap();
    for _ in 0..3 {
        large_blocks.maintain().unwrap();
    }
    world.maintain_all();
    let swept = Arc::new(world.store.take().unwrap());
    let current = swept.revision().0;
    let mut previous = None;
    for revision in 70..=current {
        let expected = hash(&swept, revision).unwrap();
        assert_eq!(expected.revision, Revision(revision));
        assert_eq!(expected.compacted, Revision(70));
        assert_eq!(expected.current, Revision(current));
        assert_eq!(hash(&unflushed, revision), Ok(expected));
        assert_eq!(hash(&large_blocks, revision), Ok(expected));
        assert_ne!(previous, Some(expected.hash), "revision {revision}");
        previous = Some(expected.hash);
    }
    assert_eq!(hash(&swept, 0), hash(&unflushed, current));
    let compacted = Revision(70);
    let current = Revision(current);
    assert_eq!(hash(&swept, 69), Err(Refusal::Compacted { compacted }));
    let future = hash(&swept, current.0 + 1);
    assert_eq!(future, Err(Refusal::FutureRevision { current }));
}

#[test]
fn hashing_pauses_compaction_and_ignores_later_writes() {
    let world = half_compacted_world();
    let store = replica(&world, small_limits());
    store.flush().unwrap();
    let expected = hash(&store, 0).unwrap();
    let mut walk = HashWalk::begin(Arc::clone(&store), Revision(0))
        .unwrap()
        .unwrap();
    assert_eq!(walk.step(1).unwrap(), None);
    let (last, _) = store.applied();
    let mut next = last.unwrap();
    for command in [put(&[3], b"later"), compact(expected.revision.0)] {
        next.index.0 += 1;
        let item = batch([(None, command)]);
        store.apply(next, item).unwrap();
    }
    for _ in 0..50 {
        assert_eq!(store.maintain().unwrap(), Progress::Idle, "not paused");
    }
    assert_eq!(finish(walk).hash, expected.hash);
    assert_eq!(store.maintain().unwrap(), Progress::More);
}

#[test]
fn full_reclaim_removes_dead_records_below_threshold() {
    let mut world = World::new();
    for n in 0..60u8 {
        world.run([put(&[n], &[n; 80])]);
    }
    world.run([put(&[0], b"again")]);
    world.store().flush().unwrap();
    let before = world.store().stats();
    assert!(before.live_bytes > 0 && before.live_bytes <= before.block_bytes);
    assert!(before.block_bytes <= world.store().engine_bytes());
    assert_eq!(before.used_bytes(), before.block_bytes);
    assert_eq!(world.store().reclaimed(), Revision(0));
    let revision = world.store().revision();
    world.run([compact(revision.0)]);
    world.maintain_all();
    assert_eq!(world.store().reclaimed(), revision);
    // One dead record in 61 is below the rewrite threshold.
    let swept = world.store().stats();
    assert_eq!(swept.block_records, 61);
    assert!(swept.live_bytes < before.live_bytes);
    world.store().request_full_reclaim();
    world.maintain_all();
    let reclaimed = world.store().stats();
    assert_eq!(reclaimed.block_records, 60);
    assert!(reclaimed.used_bytes() < swept.used_bytes());
    world.check();
}
