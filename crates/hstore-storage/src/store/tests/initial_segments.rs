//! Tests for the segments that each member of a new cluster writes for itself.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_core::id::{LeaseTime, Revision};
use hstore_core::machine::Machine;
use hstore_core::record::{Meta, Record};

use super::backup::{new_cluster, open_store};
use super::streams::{install, read_all};
use super::world::*;
use crate::disk::memory::MemoryDisk;
use crate::disk::{Disk, OpenMode};
use crate::engine::memory::MemorySource;
use crate::store::{InitialSegments, Store};

/// Writes one key for each seed, and a segment for every two keys.
fn write(disk: &Arc<MemoryDisk>, dir: &Path, seeds: &[u64]) -> InitialSegments {
    let mut segments = InitialSegments::create(disk.clone(), dir).unwrap();
    for (seed, revision) in seeds.iter().zip((1..).map(Revision)) {
        let meta = Meta {
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            ..Meta::default()
        };
        let key = revision.to_string().into();
        let value = noise(*seed, 10_000).into();
        segments.push(&Record { key, value, meta }).unwrap();
        if revision.0 % 2 == 0 {
            segments.seal().unwrap();
        }
    }
    segments
}

fn founder() -> (Store, PathBuf) {
    let machine = Machine::from_import(Revision(5), LeaseTime(0), []).unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let path =
        write(&disk, &snapshot_dir(), &[1, 2, 3, 4, 5]).write_manifest(&new_cluster(), machine);
    (open_store(disk), path.unwrap())
}

fn offered_dir() -> PathBuf {
    snapshot_dir().with_file_name(InitialSegments::DIR)
}

fn member(seeds: &[u64]) -> (Store, Arc<MemoryDisk>) {
    let disk = Arc::new(MemoryDisk::new());
    write(&disk, &offered_dir(), seeds).write_offer().unwrap();
    let mut setup = setup(small_limits(), Arc::new(MemorySource::new()), disk.clone());
    setup.cluster_id = new_cluster().cluster_id;
    (Store::open(setup).unwrap().0, disk)
}

fn snapshot_for(member: &Store) -> Vec<u8> {
    let (founder, path) = founder();
    read_all(
        &founder
            .open_snapshot_for(&path, &member.segment_offer())
            .unwrap(),
    )
}

fn assert_durable_copy(disk: &MemoryDisk) {
    let store = open_store(Arc::new(disk.synced_copy()));
    assert_eq!(read(&store, &all_at(0)), read(&founder().0, &all_at(0)));
}

#[test]
fn only_the_segments_from_the_first_difference_on_are_sent() {
    for (seeds, sent_values) in [
        (&[1, 2, 3, 4, 5][..], 0),
        (&[1, 2, 3, 4, 5, 6, 7], 1),
        (&[1, 2, 3], 3),
        (&[1, 2, 9, 4, 5], 3),
        (&[9, 2, 3, 4, 5], 5),
        (&[], 5),
    ] {
        let (store, disk) = member(seeds);
        let bytes = snapshot_for(&store);
        install(&store, &bytes).unwrap();
        assert_durable_copy(&disk);
        assert_eq!(bytes.len() / 10_000, sent_values, "{seeds:?}");
    }
}

#[test]
fn failed_reuse_is_followed_by_a_complete_transfer() {
    let second = offered_dir().join("segments/0000000002.seg");
    for fault in ["missing", "truncated", "interrupted", "other member"] {
        let (store, disk) = member(&[1, 2, 3, if fault == "other member" { 9 } else { 4 }]);
        let mut bytes = snapshot_for(&member(&[1, 2, 3, 4]).0);
        match fault {
            "missing" => disk.remove_file(&second).unwrap(),
            "truncated" => disk
                .open(&second, OpenMode::Create)
                .unwrap()
                .set_len(9)
                .unwrap(),
            "interrupted" => bytes.truncate(5_000),
            _ => {}
        }
        assert!(install(&store, &bytes).is_err(), "{fault}");
        install(&store, &snapshot_for(&store)).unwrap();
        assert_durable_copy(&disk);
    }
}

#[test]
fn damaged_offer_is_ignored() {
    let complete = snapshot_for(&member(&[]).0);
    let (store, disk) = member(&[1, 2]);
    for offset in 0..store.segment_offer().len() as u64 {
        let flip = || assert!(disk.flip(&offered_dir().join("offer"), offset, 4));
        flip();
        assert_eq!(snapshot_for(&store), complete, "byte {offset}");
        flip();
    }
    assert_ne!(snapshot_for(&store), complete);
}
