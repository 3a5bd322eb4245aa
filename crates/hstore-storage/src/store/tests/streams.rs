//! Tests for full snapshots that are generated from segments, or received into them.

use std::cell::Cell;

use super::world::*;
use crate::disk::memory::Operation;
use crate::disk::memory::rng::mix;
use crate::snapshot::SnapshotReader;
use crate::store::{RecordReader, Store, StoreError, resolve_manifest};

pub(super) fn read_all(reader: &SnapshotReader) -> Vec<u8> {
    let offsets = (0..reader.len_bytes()).step_by(777);
    let pieces: Vec<_> = offsets
        .map(|it| reader.read_raw(it, 777).unwrap())
        .collect();
    pieces.concat()
}

pub(super) fn stream_bytes(store: &Store) -> Vec<u8> {
    read_all(&store.spool_snapshot(&|| true).unwrap())
}

pub(super) fn install(store: &Store, bytes: &[u8]) -> Result<(), StoreError> {
    let mut receiver = store.receive_snapshot();
    receiver.write_at(0, bytes)?;
    store.install_received(receiver.finish()?).map(drop)
}

#[test]
fn backup_writes_nothing_and_has_only_readable_records() {
    let world = World::with_manifests(256).filled();
    let store = world.store();
    let mut counts = Vec::new();
    store.checkpoint().unwrap();
    for _ in 0..12 {
        let writes = world.disk.count(Operation::Write);
        let reader = store.spool_snapshot(&|| true).unwrap();
        let bytes = read_all(&reader);
        let replica = World::new();
        assert_eq!(bytes.len() as u64, reader.len_bytes());
        assert_eq!(world.disk.count(Operation::Write), writes);
        install(replica.store(), &bytes).unwrap();
        assert_eq!(read(replica.store(), &all_at(0)), read(store, &all_at(0)));
        let (_, mut blocks) = RecordReader::open(&reader).unwrap();
        let records = std::iter::from_fn(move || blocks.next_block().unwrap());
        counts.push(records.flatten().count() as u64);
        drop(reader);
        store.maintain().unwrap();
    }
    assert_eq!(counts, [store.stats().records; 12]);
}

#[test]
fn backup_is_unchanged_by_compaction_and_installation() {
    let world = World::with_manifests(256).filled();
    let reader = world.store().spool_snapshot(&|| true).unwrap();
    let bytes = read_all(&reader);
    let sizes = world.file_sizes();
    world.maintain_all();
    assert_eq!(world.file_sizes(), sizes, "a rewrite would free nothing");
    let world = world.filled();
    world.store().request_full_reclaim();
    world.maintain_all();
    assert!(read_all(&reader) == bytes);
    install(world.store(), &stream_bytes(world.store())).unwrap();
    world.maintain_all();
    assert!(read_all(&reader) == bytes);
    drop(reader);
    world.maintain_all();
    assert_eq!(world.file_sizes().len(), world.segments().len());
}

/// Returns a store with as much garbage as compaction tolerates, and the next log index.
fn updated_at_random() -> (World, Cell<u64>) {
    let world = World::with_manifests(256);
    let next = Cell::new(1);
    for _ in 0..100 {
        update(world.store(), &next, 60);
        world.maintain_all();
    }
    (world, next)
}

fn update(store: &Store, next: &Cell<u64>, count: u64) {
    let index = next.replace(next.get() + 1);
    let seeds = (0..count).map(|n| mix(100 * index + n));
    let writes = seeds.map(|seed| match (seed % 1500).to_be_bytes() {
        key if seed % 17 == 0 => delete_key(&key),
        key => put(&key, &noise(seed, 200)),
    });
    apply(store, index, writes.chain([compact(store.revision().0)]));
    store.flush().unwrap();
}

fn records(reader: &SnapshotReader) -> Vec<hstore_core::record::Record> {
    let (_, mut blocks) = RecordReader::open(reader).unwrap();
    let blocks = std::iter::from_fn(move || blocks.next_block().unwrap());
    blocks.flatten().collect()
}

#[test]
fn compaction_offsets_the_writes_during_a_backup() {
    for sweep_steps in [0, 1] {
        let (world, next) = updated_at_random();
        let store = world.store();
        update(store, &next, 1);
        for _ in 0..sweep_steps {
            store.maintain().unwrap();
        }
        let expected = records(&store.spool_snapshot(&|| true).unwrap());
        let before = store.segment_bytes();
        let first = next.get();
        let calls = Cell::new(0);
        let write = || {
            if calls.replace(calls.get() + 1) % 10 == 0 {
                update(store, &next, 1);
                world.maintain_all();
            }
            true
        };
        let reader = store.spool_snapshot(&write).unwrap();
        let after = store.segment_bytes();
        let written = 200 * (next.get() - first);
        assert!(after < before + written / 2, "{before} {after} {written}");
        assert!(records(&reader) == expected);
    }
}

#[test]
fn backup_is_exact_if_a_segment_that_it_took_is_merged_with_older_ones() {
    let mut world = World::with_manifests(600);
    for key in 0..4 {
        world.run([put(&[key], b"value")]);
        world.store().checkpoint().unwrap();
    }
    let store = world.store();
    let expected = records(&store.spool_snapshot(&|| true).unwrap());
    // Starts the merge.
    store.maintain().unwrap();
    assert_eq!(world.segments().len(), 4);
    let reader = store.spool_snapshot(&|| {
        world.maintain_all();
        true
    });
    assert_eq!(world.segments().len(), 1);
    assert_eq!(records(&reader.unwrap()), expected);
}

#[test]
fn single_pass_releases_the_segments_that_it_has_read() {
    let world = World::with_manifests(256).filled();
    let reader = world.store().spool_snapshot(&|| true).unwrap();
    let bytes = read_all(&reader);
    let sizes = world.file_sizes();
    let reader = reader.single_pass();
    for (index, expected) in bytes.chunks(777).enumerate() {
        assert_eq!(reader.read_raw(777 * index as u64, 777).unwrap(), expected);
        world.maintain_all();
    }
    assert_ne!(world.file_sizes(), sizes);
    assert!(reader.read_raw(0, 1).is_err());
}

#[test]
fn receiver_resumes_and_writes_one_copy() {
    let mut leader = World::with_manifests(256).filled();
    let path = leader.snapshot_and_purge();
    let bytes = read_all(&leader.store().open_snapshot(&path).unwrap());
    let replica = World::with_manifests(256);
    replica
        .disk
        .set_capacity(Some(bytes.len() as u64 / 10 * 11));
    let mut receiver = replica.store().receive_snapshot();
    for offset in (0..bytes.len()).step_by(700) {
        let piece = &bytes[offset..bytes.len().min(offset + 1000)];
        receiver.write_at(offset as u64, piece).unwrap();
        receiver.write_at(0, &bytes[..10]).unwrap();
        assert_eq!(receiver.received_bytes(), (offset + piece.len()) as u64);
        replica.maintain_all();
    }
    let snapshot = receiver.finish().unwrap();
    replica.store().install_received(snapshot).unwrap();
    leader.disk = replica.disk;
    leader.engines = replica.engines;
    leader.lose_power();
    leader.check();
}

#[test]
fn receiver_rejects_every_flip_and_truncation() {
    let [mut leader, replica] = [256; 2].map(World::with_manifests);
    leader.run((0..3).map(|key| put(&[key], &noise(key.into(), 100))));
    let bytes = stream_bytes(leader.store());
    let store = replica.store();
    for offset in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[offset] ^= 1 << (offset % 8);
        assert!(install(store, &flipped).is_err(), "byte {offset}");
        assert!(install(store, &bytes[..offset]).is_err(), "length {offset}");
        replica.maintain_all();
        assert!(replica.file_sizes().is_empty());
    }
    let manifest = leader.snapshot_and_purge();
    assert!(install(store, &leader.content(&manifest)).is_err());
    assert!(install(store, &[&bytes[..], &[0]].concat()).is_err());
    assert!(store.receive_snapshot().write_at(1, &bytes).is_err());
    replica.check();
    install(store, &bytes).unwrap();
    assert_matches_model(store, &leader.model);
}

#[test]
fn manifest_resolves_to_a_full_snapshot() {
    let mut world = World::with_manifests(256).filled();
    let path = world.snapshot_and_purge();
    let manifest = SnapshotReader::open(&*world.disk, &path).unwrap();
    assert!(manifest.is_manifest());
    let bytes = read_all(&resolve_manifest(&*world.disk, manifest).unwrap());
    let replica = World::new();
    install(replica.store(), &bytes).unwrap();
    assert_matches_model(replica.store(), &world.model);

    #[cfg(feature = "os")]
    {
        let dir = tempfile::tempdir().unwrap();
        let copy = |from: &std::path::Path| {
            let to = dir.path().join(from.strip_prefix(snapshot_dir()).unwrap());
            std::fs::create_dir_all(to.parent().unwrap()).unwrap();
            std::fs::write(&to, world.content(from)).unwrap();
            to
        };
        let backup = crate::backup::Backup::open(&crate::os::OsDisk, &copy(&path)).unwrap();
        for entry in world.segments() {
            let error = backup.read().err().unwrap().to_string();
            assert!(error.contains("the segment is missing"), "{error}");
            copy(&entry.segment.file.path);
        }
        assert!(read_all(&backup.read().unwrap()) == bytes);
    }
}
