//! Tests for writing and installing snapshots.

use std::path::Path;

use hstore_core::command::{Command, GrantLease, RequestId};
use hstore_core::id::{ClusterId, LogIndex, NodeId};
use hstore_core::key::KeyRange;
use hstore_core::membership::{Member, Membership};

use super::super::{ApplyItem, OpenOutcome, RebuildReason, Store, StoreError, StoreFault};
use super::world::*;
use crate::disk::memory::{Fault, Operation};
use crate::disk::{Disk, OpenMode};
use crate::engine::EngineSource;
use crate::snapshot::SnapshotReader;

const REQUEST: RequestId = RequestId {
    client: 9,
    sequence: 1,
    acknowledged_below: 0,
    start_index: LogIndex(0),
};

/// Builds a world with history, tombstones, a partial compaction, a session, a member and a large
/// value.
pub(super) fn populated_world() -> World {
    let mut world = World::new();
    let mut membership = Membership::default();
    membership.members.insert(NodeId(1), Member::default());
    world.apply(ApplyItem::Membership(membership));
    for n in 0..60u8 {
        world.run([put(&[n % 20], &[n; 80]), put(&[100, n], b"once")]);
        if n % 9 == 0 {
            world.run([delete(KeyRange::One(vec![n % 20].into()))]);
            world.store().flush().unwrap();
        }
    }
    world.run([put(b"large", &vec![b'l'; 1536 * 1024]), compact(70)]);
    for _ in 0..3 {
        world.store().maintain().unwrap();
    }
    world.apply(batch([(Some(REQUEST), put(b"session", b"kept"))]));
    world
}

/// Returns an empty world that has received, but not installed, the snapshot file at `path`.
pub(super) fn receive(from: &World, path: &Path) -> World {
    let replica = World::new();
    let reader = SnapshotReader::open(from.disk.as_ref(), path).unwrap();
    let bytes = reader.read_raw(0, reader.len_bytes() as usize).unwrap();
    let file = replica.disk.open(path, OpenMode::Create).unwrap();
    file.write_at(0, &bytes).unwrap();
    replica
}

#[test]
fn installed_snapshot_reproduces_source_store() {
    let mut world = populated_world();
    let (path, header) = world.store().write_snapshot().unwrap();
    assert_eq!(header.last.index, LogIndex(world.log.len() as u64 - 1));
    let replica = receive(&world, &path);
    let store = replica.store();
    let assert_same = |world: &World| {
        assert_matches_model(store, &world.model);
        let hash = world.store().content_hash().unwrap();
        assert_eq!(store.content_hash().unwrap(), hash);
    };
    store.apply(world.log[0].0, world.log[0].1.clone()).unwrap();
    assert_eq!(store.install_snapshot(&path).unwrap(), header);
    assert_same(&world);
    assert_eq!(replica.engines.list().unwrap().len(), 1);

    // Both stores apply further entries identically, including a duplicate request.
    world.apply(batch([(Some(REQUEST), put(b"session", b"twice"))]));
    world.run([put(b"next", b"value"), compact(90), delete(KeyRange::all())]);
    world.replay(store);
    assert_same(&world);

    // The installed engine survives a restart.
    store.close().unwrap();
    let mut setup = replica.setup();
    setup.log = world.log_range();
    let (store, outcome) = Store::open(setup).unwrap();
    assert_eq!(outcome, OpenOutcome::Reused);
    assert_matches_model(&store, &world.model);
}

#[test]
fn content_is_independent_of_flush_and_compaction_progress() {
    let world = populated_world();
    let hash = world.store().content_hash().unwrap();
    world.store().flush().unwrap();
    assert_eq!(world.store().content_hash().unwrap(), hash);
    world.maintain_all();
    assert_eq!(world.store().content_hash().unwrap(), hash);
    let (_, header) = world.store().write_snapshot().unwrap();
    assert_eq!(header.compacted, world.store().compacted());
}

#[test]
fn power_loss_recovers_from_snapshot_and_log() {
    let mut world = populated_world();
    world.snapshot_and_purge();
    world.run([put(b"after", b"the snapshot")]);
    assert_eq!(world.lose_power(), rebuilt(RebuildReason::PowerLoss));
    world.check();
}

#[test]
fn failed_snapshot_write_leaves_store_unchanged() {
    let world = populated_world();
    world.store().flush().unwrap();
    for fault in [Fault::Broken, Fault::Full] {
        world.disk.fail(Operation::Write, 1, fault);
        let result = world.store().write_snapshot();
        assert!(matches!(result, Err(StoreFault::Snapshot(_))));
        world.check();
        let names = world.disk.list(&snapshot_dir()).unwrap();
        assert!(
            !names.iter().any(|name| name.ends_with("snap")),
            "{names:?}"
        );
    }
    world.store().write_snapshot().unwrap();
}

#[test]
fn lease_queries_and_snapshot_loading_do_not_block_each_other() {
    let mut world = populated_world();
    world.run([Command::GrantLease(GrantLease { lease: 7, ttl: 60 })]);
    assert_eq!(world.store().lease_count(), 1);
    let (path, _) = world.store().write_snapshot().unwrap();
    // Either call below would deadlock if it waited for this lock.
    let machine = world.store().lock_machine();
    world.disk.fail(Operation::Read, 1, Fault::Broken);
    assert!(world.store().install_snapshot(&path).is_err());
    assert_eq!(world.store().lease_count(), 1);
    drop(machine);
    world.check();
}

#[test]
fn snapshot_fails_before_first_entry() {
    let world = World::new();
    let result = world.store().write_snapshot();
    assert!(matches!(result, Err(StoreFault::NothingApplied)));
}

#[test]
fn foreign_or_damaged_snapshot_is_rejected_without_effect() {
    let world = populated_world();
    let (path, _) = world.store().write_snapshot().unwrap();
    let mut replica = receive(&world, &path);
    replica.store = None;
    let mut foreign = replica.setup();
    foreign.cluster_id = ClusterId(5);
    match Store::open(foreign).err() {
        Some(StoreError::ForeignSnapshot {
            found, expected, ..
        }) => assert_eq!((found, expected), (CLUSTER, ClusterId(5))),
        other => panic!("{other:?}"),
    }
    let engines = replica.engines.list().unwrap();
    assert_eq!(engines.len(), 1, "the incomplete engine is removed");

    let replica = receive(&world, &path);
    let store = replica.store();
    let disk = replica.disk.as_ref();
    let engines = &replica.engines;
    let state = || (engines.current().unwrap(), store.content_hash().unwrap());
    let before = state();
    let len = SnapshotReader::open(disk, &path).unwrap().len_bytes();
    for offset in (0..len).step_by(len as usize / 40) {
        assert!(disk.flip(&path, offset, 0x10));
        assert!(store.install_snapshot(&path).is_err(), "byte {offset}");
        assert!(disk.flip(&path, offset, 0x10));
        assert_eq!(state(), before, "byte {offset}");
    }
    store.install_snapshot(&path).unwrap();
    assert_matches_model(store, &world.model);
}

#[test]
fn read_error_during_install_keeps_old_engine_or_fails_store() {
    let mut world = World::new();
    world.run([put(b"key", b"value")]);
    let (path, _) = world.store().write_snapshot().unwrap();
    for nth in 1..100 {
        let replica = receive(&world, &path);
        let before = replica.engines.current().unwrap();
        replica.disk.fail(Operation::Read, nth, Fault::Broken);
        if replica.store().install_snapshot(&path).is_ok() {
            return;
        }
        let switched = replica.engines.current().unwrap() != before;
        assert_eq!(replica.store().flush().is_err(), switched, "read {nth}");
    }
    panic!("the installation never succeeded");
}
