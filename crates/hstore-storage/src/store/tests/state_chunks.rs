//! Tests for storing idempotency keys.

use std::ops::Range;

use hstore_core::id::LeaseTime;
use hstore_core::machine::{Machine, join_state};
use hstore_core::write_options::{IdempotencyKey, WriteOptions};

use super::snapshots::receive;
use super::world::*;
use crate::engine::WriteBatch;
use crate::store::{OpenOutcome, RebuildReason, Store};

/// Uses the keys for requests that write no records.
fn use_keys(world: &mut World, time_s: u64, keys: Range<u32>) {
    let commands = keys.map(|key| {
        let key = IdempotencyKey::new(&key.to_le_bytes(), &[]);
        (
            None,
            delete_key(b"k").with_options(WriteOptions::new(Some(key), None)),
        )
    });
    world.apply(batch_at(LeaseTime(1000 * time_s), commands));
}

fn assert_has_state(store: &Store, world: &World) {
    assert!(store.with_machine(Machine::encode_state) == world.model.machine.encode_state());
}

#[test]
fn keys_survive_restarts_and_snapshots_until_they_expire() {
    let mut world = World::with_manifests(4096);
    for (round, time_s) in (0..).zip([0, 1, 300, 620, 2000]) {
        use_keys(&mut world, time_s, 20 * round..20 * round + 10);
        world.snapshot_and_purge();
        use_keys(&mut world, time_s, 20 * round + 10..20 * round + 20);
        assert_eq!(world.reopen(), OpenOutcome::Reused);
        assert_has_state(world.store(), &world);
        assert_ne!(world.lose_power(), OpenOutcome::Reused);
        assert_has_state(world.store(), &world);
        assert_eq!(world.crash(), OpenOutcome::Reused);
        assert_has_state(world.store(), &world);
    }
    let (path, _header) = world.store().write_snapshot().unwrap();
    let replica = receive(&world, &path);
    replica.store().install_snapshot(&path).unwrap();
    assert_has_state(replica.store(), &world);
}

#[test]
fn flush_writes_only_the_changed_chunks() {
    let mut world = World::with_manifests(16 * 1024);
    use_keys(&mut world, 0, 0..5000);
    world.reopen();
    for key in 5000..5003 {
        use_keys(&mut world, 20, key..key + 1);
        world.store().flush().unwrap();
    }
    let written = world.store().read().engine_written_bytes;
    assert!((1..2000).contains(&written), "{written}");
}

#[test]
fn engine_that_lost_a_chunk_is_rebuilt() {
    let mut world = World::with_manifests(4096);
    use_keys(&mut world, 0, 0..10);
    world.store().flush().unwrap();
    let mut batch = WriteBatch::default();
    batch.delete(world.store().read().stored_chunks.keys().remove(0));
    world
        .store()
        .active_engine()
        .unwrap()
        .engine
        .write(batch)
        .unwrap();
    assert_eq!(world.reopen(), rebuilt(RebuildReason::Damaged));
    assert_has_state(world.store(), &world);
}

#[test]
fn snapshot_holds_the_largest_set_of_chunks() {
    let mut world = World::with_manifests(16 * 1024);
    // One entry of 256 KiB in each chunk, 48.5 MiB in total.
    let entry = [&[0; 20][..], &[0x80, 0x80, 0x10], &vec![0; 256 << 10]].concat();
    let chunk = |number: u64| [&[1; 9][..], &number.to_be_bytes(), &entry].concat().into();
    let state = join_state(
        world.model.machine.encode_state(),
        (0..194).map(chunk).collect(),
    );
    world.model.machine = Machine::decode_state(state.unwrap()).unwrap();
    *world.store().lock_machine() = world.model.machine.clone();
    let path = world.snapshot_and_purge();
    world.store().install_snapshot(&path).unwrap();
    assert_has_state(world.store(), &world);
}
