//! Tests for finding and repairing damaged segments.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::record::Record;

use super::compaction::{assert_dead_tombstones_after_restarts, world_with_tombstone};
use super::world::*;
use crate::blocks::Block;
use crate::disk::{Disk, OpenMode};
use crate::scrub::{Scrub, ScrubError};
use crate::store::{RebuildReason, Store, StoreFault};

/// Returns whether all damaged segments could be repaired with the records of `peer`.
pub(super) fn repair(store: &Store, peer: &Store) -> Result<bool, StoreFault> {
    let mut is_repaired = true;
    for path in store.damaged_segments() {
        if let Some(mut damaged) = store.examine_segment(path)? {
            for range in damaged.missing.clone() {
                store.provide_records(&mut damaged, &range, &peer.export_records(&range)?);
            }
            is_repaired &= store.repair_segment(damaged)?;
        }
    }
    Ok(is_repaired)
}

/// Returns the number of damaged files.
fn scrub(world: &mut World) -> usize {
    let store = Arc::new(world.store.take().unwrap());
    let mut scrub = store.clone().scrub();
    let steps = std::iter::from_fn(move || scrub.step().transpose());
    let damaged = steps.filter(|it| matches!(it, Err(ScrubError::Damaged { .. })));
    let count = damaged.count();
    world.store = Arc::into_inner(store);
    count
}

#[test]
fn scrub_finds_every_flip_truncation_and_deletion() {
    let mut world = World::with_manifests(256);
    world.run((0..6).map(|key| put(&[key], &noise(key.into(), 60))));
    world.snapshot_and_purge();
    let path = world.segments()[0].segment.file.path.clone();
    let file = world.disk.open(&path, OpenMode::Write).unwrap();
    let bytes = world.content(&path);
    for offset in 0..bytes.len() as u64 {
        assert_eq!(scrub(&mut world), 0);
        world.disk.flip(&path, offset, 1 << (offset % 8));
        assert_eq!(scrub(&mut world), 1, "byte {offset}");
        file.set_len(offset).unwrap();
        assert_eq!(scrub(&mut world), 1, "length {offset}");
        file.write_at(0, &bytes).unwrap();
    }
    world.disk.remove_file(&path).unwrap();
    assert_eq!(scrub(&mut world), 1);
    world.run([put(b"in a later manifest", b"")]);
    // The open file still has the records.
    assert!(repair(world.store(), World::new().store()).unwrap());
    assert!(world.store().is_checkpoint_damaged());
    world.maintain_all();
    world.crash();
    assert!(!world.store().is_checkpoint_damaged());
    world.lose_power();
    world.check();
}

#[test]
fn segments_are_repaired_from_a_peer_with_another_layout() {
    for (block_bytes, is_peer_compacted) in [(256, true), (4096, false), (4096, true)] {
        let [mut world, peer] = [256, block_bytes].map(|it| World::with_manifests(it).filled());
        if is_peer_compacted {
            peer.store().request_full_reclaim();
            peer.maintain_all();
        }
        world.snapshot_and_purge();
        for entry in world.segments() {
            for offset in (8..entry.segment.info.blocks_end).step_by(500) {
                world.disk.flip(&entry.segment.file.path, offset.into(), 1);
            }
        }
        assert_eq!(scrub(&mut world), world.segments().len());
        if is_peer_compacted {
            // Until its own sweep, the store needs records that the peer has dropped.
            assert!(!repair(world.store(), peer.store()).unwrap());
            world.maintain_all();
        }
        assert!(repair(world.store(), peer.store()).unwrap());
        assert_eq!(scrub(&mut world), 0);
        world.maintain_all();
        world.lose_power();
        world.check();
    }
}

#[test]
fn repair_never_revives_a_key_whose_tombstone_is_lost() {
    let peer = world_with_tombstone(600);
    peer.store().request_full_reclaim();
    peer.maintain_all();
    for (in_block, in_outline) in [(1, 0), (0, 1), (1, 1)] {
        let mut world = world_with_tombstone(256);
        world.reopen();
        let segment = world.segments().remove(1).segment;
        let path = &segment.file.path;
        let outline = segment.info.blocks_end + 20;
        world.disk.flip(path, 30, in_block);
        world.disk.flip(path, outline.into(), in_outline);
        assert_eq!(scrub(&mut world), 1);
        let is_lost = in_block == in_outline;
        if is_lost {
            assert!(!repair(world.store(), peer.store()).unwrap());
            world.maintain_all();
        } else {
            world.crash();
        }
        assert!(repair(world.store(), peer.store()).unwrap());
        assert_eq!(scrub(&mut world), 0);
        assert_dead_tombstones_after_restarts(&mut world, (!is_lost).into());
    }
}

#[test]
fn incomplete_or_wrong_records_are_refused() {
    let [mut world, peer] = [256; 2].map(world_with_tombstone);
    let path = world.segments()[1].segment.file.path.clone();
    world.disk.flip(&path, 30, 1);
    scrub(&mut world);
    let store = world.store();
    let mut damaged = store.examine_segment(path).unwrap().unwrap();
    let range = damaged.missing[0];
    let bytes = peer.store().export_records(&range).unwrap();
    let block = Block::decode(&bytes).unwrap();
    let edits: [fn(&mut Vec<Record>); 3] = [
        |records| drop(records.pop()),
        |records| records[0].key = "right".into(),
        |records| records[0].meta.version += 1,
    ];
    let wrong = edits.map(|edit| {
        let mut records = block.entries().iter().map(|it| block.record(it)).collect();
        edit(&mut records);
        store.pack(&records, &block.stamps, false).remove(0).bytes
    });
    for records in wrong.iter().chain(&[Bytes::new(), bytes.slice(..20)]) {
        assert!(!store.provide_records(&mut damaged, &range, records));
    }
    assert!(!store.repair_segment(damaged).unwrap());
    assert!(repair(store, peer.store()).unwrap());
    world.check();
}

#[test]
fn damage_after_the_checkpoint_is_repaired_from_the_log() {
    let mut world = World::with_manifests(256).filled();
    world.reopen();
    let newest = world.segments().pop().unwrap();
    world.disk.flip(&newest.segment.file.path, 30, 1);
    assert_eq!(scrub(&mut world), 1);
    assert!(!world.store().is_checkpoint_damaged());
    assert_eq!(world.crash(), rebuilt(RebuildReason::Damaged));
    assert_eq!(scrub(&mut world), 0);
    world.check();
}
