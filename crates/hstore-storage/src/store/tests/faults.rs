//! Interrupts each operation that writes segments at every disk access.

use std::fmt::Debug;

use hstore_core::key::KeyRange;

use super::repair::repair;
use super::streams::{install, stream_bytes};
use super::world::*;
use crate::disk::memory::Fault;
use crate::disk::memory::Operation::{Folder, Sync, SyncFolder, Write};
use crate::engine::{EngineSource, WriteBatch};
use crate::store::metadata::STATE_KEY;
use crate::store::{OpenOutcome, Progress, Store, StoreLimits};

/// Runs `operation` with a power cut at each access, and then with an error at each change to the
/// disk. `recover` runs after the first restart.
pub(super) fn interrupt<T, E: Debug>(
    prepare: impl Fn() -> World,
    operation: impl Fn(&mut World) -> Result<T, E>,
    recover: impl Fn(&World),
) {
    let mut completed = 0;
    for accesses in 0.. {
        let mut world = prepare();
        world.disk.cut_power_after(accesses);
        let result = operation(&mut world).map(drop);
        if !world.disk.is_offline() {
            result.unwrap();
            assert!(accesses > 3, "the operation does nothing");
            completed += 1;
        }
        world.lose_power_with(accesses);
        recover(&world);
        world.check_keys();
        if completed == 6 {
            break;
        }
    }
    for kind in [Write, Sync, Folder, SyncFolder] {
        for nth in 1.. {
            let mut world = prepare();
            world.disk.fail(kind, nth, Fault::Broken);
            drop(operation(&mut world));
            if world.disk.faults() == 0 {
                break;
            }
            // Other tasks continue until the process ends.
            if let Some(store) = &world.store {
                drop((store.checkpoint(), settle(store)));
            }
            world.crash();
            recover(&world);
            world.snapshot_and_purge();
            world.lose_power_with(nth);
            world.check_keys();
        }
    }
}

fn filled() -> World {
    World::with_manifests(256).filled()
}

#[test]
fn interrupted_flush_and_checkpoint_lose_nothing() {
    let checkpoint = |world: &mut World| {
        world.store().flush()?;
        let written = world.store().checkpoint();
        written.map(|(_, header)| world.purged = Some(header.last))
    };
    interrupt(filled, checkpoint, |_| {});
}

#[test]
fn interrupted_rewrite_loses_nothing() {
    interrupt(filled, |world| settle(world.store()), |_| {});
}

#[test]
fn interrupted_repair_loses_nothing() {
    let peer = filled();
    let mark = |world: &World| world.segments()[0].segment.file.mark_damaged();
    let mend = |world: &World| {
        mark(world);
        assert!(repair(world.store(), peer.store())?);
        world.store().checkpoint()?;
        world.store().maintain()
    };
    let damaged = || {
        let world = filled();
        let path = world.segments()[0].segment.file.path.clone();
        assert!(world.disk.flip(&path, 1150, 1));
        world
    };
    interrupt(damaged, |it| mend(it), |it| assert!(mend(it).is_ok()));
}

#[test]
fn interrupted_installation_leaves_the_old_or_the_new_store() {
    let leader = filled().filled();
    let bytes = stream_bytes(leader.store());
    let lagging = || World {
        log: leader.log.clone(),
        outcomes: leader.outcomes.clone(),
        model: leader.model.clone(),
        ..filled()
    };
    let receive = |world: &mut World| {
        install(world.store(), &bytes)?;
        world.purged = leader.model.applied;
        settle(world.store()).map_err(crate::store::StoreError::from)
    };
    interrupt(lagging, receive, |_| {});

    // After a kill between the manifest and the switch, the old engine must not be used.
    let mut world = lagging();
    world.disk.fail(SyncFolder, 2, Fault::Broken);
    install(world.store(), &bytes).unwrap_err();
    world.store = None;
    let (store, _) = Store::open(world.setup()).unwrap();
    assert_eq!(store.applied().0, leader.model.applied);
}

#[test]
fn power_loss_after_a_kill_keeps_the_segments_of_the_surviving_manifest() {
    for seed in 0..16 {
        let mut world = filled();
        while !world.store().needs_checkpoint() {
            world.store().maintain().unwrap();
        }
        world.disk.fail(SyncFolder, 2, Fault::Broken);
        world.store().checkpoint().unwrap_err();
        world.crash();
        world.lose_power_with(seed);
        world.check_keys();
    }
}

#[test]
fn closed_store_is_reused_after_a_power_loss() {
    for seed in 0..8 {
        let mut world = filled();
        world.store().close().unwrap();
        assert_eq!(world.lose_power_with(seed), OpenOutcome::Reused);
        world.check_keys();
    }
}

/// Returns the state that an earlier release leaves when it is killed during a flush.
fn released() -> World {
    let mut world = World::with(|limits| *limits = StoreLimits::default()).filled();
    world.run([put(b"fills a block", &noise(0, 9000))]);
    world.store().flush().unwrap();
    let active = world.store().active_engine().unwrap();
    let mut batch = WriteBatch::default();
    let state = active.engine.get(STATE_KEY).unwrap().unwrap();
    batch.put(STATE_KEY.into(), state);
    world.run([put(b"leftover", b"value")]);
    world.store.take().unwrap().flush().unwrap();
    active.engine.write(batch).unwrap();
    let marker = world.engines.marker(active.number).unwrap().unwrap();
    let mut marker = [&[2], &marker[1..marker.len() - 4]].concat();
    marker.extend(crc32c::crc32c(&marker).to_le_bytes());
    world.engines.save_marker(active.number, &marker).unwrap();
    assert!(world.file_sizes().is_empty());
    world.limits.block_bytes = 256;
    world
}

#[test]
fn released_engine_is_migrated_despite_interruptions() {
    let assert_migrated = |world: &World| {
        assert!(world.store().engine_file_bytes() < 1024);
        assert_eq!(world.file_sizes().len(), world.segments().len());
    };
    interrupt(released, |it| Store::open(it.setup()), assert_migrated);
    for accesses in 0..30 {
        let mut world = released();
        world.disk.cut_power_after(accesses);
        drop(Store::open(world.setup()));
        assert_eq!(world.crash(), OpenOutcome::Reused);
        assert_migrated(&world);
        world.check_keys();
    }
}

#[test]
fn failed_manifest_keeps_its_segments() {
    let mut world = filled();
    world.disk.fail(SyncFolder, 2, Fault::Broken);
    world.store().checkpoint().unwrap_err();
    world.run([delete(KeyRange::all()), put(b"last", b"value")]);
    world.compact_all();
    while world.store().maintain().unwrap() == Progress::More {}
    world.engines.crash_machine();
    world.crash();
    world.check_keys();
}
