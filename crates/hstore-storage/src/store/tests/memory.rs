//! Tests the operations that must stay within the memory of the index and of the write buffer.

use std::sync::mpsc;
use std::time::Duration;

use hstore_core::command::{Command, Delete, GrantLease, Put};
use hstore_core::id::LeaseTime;
use hstore_core::key::KeyRange;

use super::faults::interrupt;
use super::world::*;
use crate::store::{ApplyItem, StoreFault};

/// Returns a store with a lease whose tombstones fill the write buffer several times.
fn leased() -> World {
    let mut world = World::with_manifests(256);
    world.run([Command::GrantLease(GrantLease { lease: 7, ttl: 2 })]);
    let put = |n| {
        Command::Put(Put {
            lease: 7,
            ..put_request(&noise(n, 40), b"")
        })
    };
    for keys in [0..150, 150..152] {
        world.run(keys.map(put));
        world.store().flush().unwrap();
    }
    world
}

fn deletions() -> [ApplyItem; 3] {
    let delete = Command::Delete(Delete {
        keys: KeyRange::all(),
        prev_kv: false,
    });
    [
        delete,
        Command::RevokeLease { lease: 7 },
        Command::ExpireLeases,
    ]
    .map(|it| batch_at(LeaseTime(5000), [(None, it)]))
}

#[test]
fn large_deletions_bypass_the_write_buffer() {
    for item in deletions() {
        let mut world = leased();
        world.apply(item);
        let stats = world.store().stats();
        assert_eq!((stats.keys, stats.write_buffer_bytes), (0, 0));
        world.check();
        world.crash();
        world.check();
    }
}

#[test]
fn interrupted_large_deletion_is_replayed_whole() {
    for item in &deletions()[..2] {
        let apply = |world: &mut World| {
            let id = log_id(1, world.log.len() as u64);
            world.log.push((id, item.clone()));
            world.outcomes.push(world.model.apply(id, item));
            world.store().apply_broad_entry(id, item.clone())
        };
        interrupt(leased, apply, World::check_keys);
    }
}

#[test]
fn index_usage_follows_keys_and_histories() {
    let mut world = World::new();
    let empty = world.store().index_usage().bytes;
    world.run((0..300).map(|n| put(&noise(n, 1000), b"")));
    let keys = world.store().index_usage().bytes;
    assert!((300_000..400_000).contains(&keys), "{keys}");
    world.run((0..3000).map(|n| put(&[n as u8 % 10], b"")));
    assert!(world.store().index_usage().bytes > keys + 3000 * 24);
    world.run([delete(KeyRange::all()), put(b"k", b"")]);
    assert!(world.store().index_usage().live_bytes < keys / 5);
    world.compact_all();
    // The index is over its budget, so the flush completes the sweep.
    world.store().flush().unwrap();
    let index = world.store().read().index.footprint().bytes;
    assert!(index < empty + 1000, "{index}");
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the read must block")]
fn reads_wait_while_the_store_has_no_index() {
    let world = leased();
    let store = world.store();
    let (tx, rx) = mpsc::sync_channel(1);
    std::thread::scope(|scope| {
        let gate = store.free_large_index().unwrap();
        assert_eq!(store.try_range(&all_at(0)).unwrap(), None);
        scope.spawn(|| tx.send(store.range(&all_at(0))));
        rx.recv_timeout(Duration::from_millis(50)).unwrap_err();
        store
            .record_failure::<()>(Err(StoreFault::damaged("test")))
            .unwrap_err();
        drop(gate);
        rx.recv().unwrap().unwrap_err();
    });
}
