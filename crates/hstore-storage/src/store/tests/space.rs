//! Tests that disk use and the number of segments stay bounded under sustained writes.

use hstore_core::command::Command;

use super::world::*;
use crate::disk::memory::rng::mix;

/// The writes between compactions.
const HISTORY: u64 = 40;

/// An upper bound on the bytes that a record takes beside its key and value.
const OVERHEAD: u64 = 45;

fn write(key: u64, seed: u64, len: usize) -> Command {
    put(&key.to_be_bytes(), &noise(seed, len))
}

/// Runs `commands` for each step, on top of 100 cold keys. `retained` bounds the size of their
/// live data and history.
fn assert_bounded(retained: u64, commands: impl Fn(u64) -> Vec<Command>) {
    let retained = retained + 100 * (400 + OVERHEAD);
    for only_flushes in [false, true] {
        let world = World::with_manifests(256);
        let store = world.store();
        let segment_bytes = world.setup().limits.segment_bytes;
        apply(store, 1, (0..100).map(|key| write(key, key, 400)));
        for step in 2..2000 {
            let mut commands = commands(step);
            commands.extend((step % HISTORY == 0).then(|| compact(store.revision().0)));
            apply(store, step, commands);
            store.flush().unwrap();
            if step % 10 != 0 {
                continue;
            }
            let sizes = world.file_sizes();
            let context = format!("step {step}, only flushes: {only_flushes}, {sizes:?}");
            let limit = 2 * retained + 4 * segment_bytes;
            assert!(sizes.iter().sum::<u64>() <= limit, "{context}");
            assert!(sizes.len() as u64 <= 4 * limit / segment_bytes, "{context}");
            if step % 30 == 0 || store.needs_checkpoint() {
                store.checkpoint().unwrap();
            }
            if !only_flushes {
                world.maintain_all();
            }
        }
        world.maintain_all();
        assert!(!store.is_compaction_behind());
    }
}

#[test]
fn uniform_updates_use_bounded_space() {
    assert_bounded(HISTORY * (400 + OVERHEAD), |n| {
        vec![write(mix(n) % 100, n, 400)]
    });
}

#[test]
fn hot_keys_beside_cold_data_use_bounded_space() {
    let key = |n| mix(n) % if n % 10 == 0 { 100 } else { 3 };
    assert_bounded(HISTORY * (400 + OVERHEAD), |n| vec![write(key(n), n, 400)]);
}

#[test]
fn created_and_deleted_keys_use_bounded_space() {
    // The overwrite leaves a dead record in the oldest segment, so only a pass drops tombstones.
    assert_bounded(HISTORY * 3 * (120 + OVERHEAD), |n| {
        let key = noise(n, 60);
        let mut commands = vec![put(&key, b""), delete_key(&key)];
        commands.extend((n % HISTORY == 2).then(|| write(n / HISTORY, n, 400)));
        commands
    });
}

#[test]
fn large_dead_values_among_small_live_ones_are_collected() {
    for only_flushes in [false, true] {
        // Each block has one large value and four small ones.
        let world = World::with_manifests(1024);
        let store = world.store();
        for n in 1..400 {
            let large = |n| [write(0, n, 886)];
            let block = |n| {
                (0..4)
                    .map(move |it| write(4 * n + it, 0, 0))
                    .chain(large(n))
            };
            let commands = (4 * n..4 * n + 4).flat_map(block);
            apply(store, n, commands.chain([compact(store.revision().0)]));
            store.flush().unwrap();
            if !only_flushes {
                world.maintain_all();
            }
            let limit = 2 * 16 * n * 25 + 4 * world.setup().limits.segment_bytes;
            assert!(store.segment_bytes() <= limit, "{n}, {only_flushes}");
        }
    }
}

#[test]
fn small_segments_of_checkpoints_and_crashes_are_merged() {
    let mut world = World::with_manifests(600);
    for n in 0..30 {
        world.run([write(n, n, 2500)]);
        if n % 3 == 0 {
            world.store().flush().unwrap();
            world.crash();
        }
        world.snapshot_and_purge();
        world.maintain_all();
    }
    assert!(world.file_sizes().len() < 10, "{:?}", world.file_sizes());
    let segments = world.segments();
    assert!(segments.iter().all(|it| it.segment.info.outline_bytes > 0));
    world.check_keys();
}

#[test]
fn block_leaves_the_engine_after_many_small_flushes() {
    let mut world = World::with_manifests(256);
    world.run([write(0, 0, 10)]);
    for _ in 0..300 {
        world.run([]);
        world.store().flush().unwrap();
    }
    assert_eq!(world.store().read().directory.in_engine.blocks, 0);
}
