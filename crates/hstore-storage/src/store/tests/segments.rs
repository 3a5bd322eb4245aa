//! Tests for the files that a checkpoint writes and that startup reads.

use std::path::Path;

use super::streams::{install, stream_bytes};
use super::world::*;
use crate::disk::memory::Operation;
use crate::disk::{Disk, OpenMode};
use crate::snapshot::SnapshotReader;

#[test]
fn startup_reads_no_values() {
    let mut world = World::with_manifests(256).filled();
    world.snapshot_and_purge();
    let keys = world.store().stats().keys;
    for entry in world.segments() {
        let file = world.disk.open(&entry.segment.file.path, OpenMode::Write);
        let file = file.unwrap();
        let len = entry.segment.info.blocks_end as usize;
        file.write_at(0, &vec![0; len]).unwrap();
        file.sync_data().unwrap();
    }
    for restart in [World::crash, World::lose_power] {
        restart(&mut world);
        let stats = world.store().stats();
        assert_eq!(stats.keys, keys);
        assert!(world.disk.count(Operation::Read) < stats.blocks);
        assert!(world.store().damaged_segments().is_empty());
    }
    assert!(world.store().range(&all_at(0)).is_err());
    assert!(world.store().is_checkpoint_damaged());
}

#[test]
fn no_manifest_is_written_below_cluster_version_3() {
    let mut leader = World::new().filled();
    let replica = World::new();
    let path = leader.snapshot_and_purge();
    install(replica.store(), &stream_bytes(leader.store())).unwrap();
    for world in [leader, replica] {
        let reader = SnapshotReader::open(&*world.disk, &path).unwrap();
        assert!(!reader.is_manifest() && !world.store().has_manifest());
        reader.verify().unwrap();
    }
}

#[test]
fn segment_and_manifest_encodings_are_stable() {
    let mut world = World::with_manifests(256);
    world.run([put(b"k", b"value"), delete_key(b"k")]);
    let manifest = world.snapshot_and_purge();
    let hex = |path: &Path| {
        let bytes = world.content(path).into_iter();
        bytes.fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
    };
    let segment = snapshot_dir().join("segments/0000000001.seg");
    let golden = [SEGMENT, MANIFEST].map(|it| it.replace([' ', '\n'], ""));
    assert_eq!([hex(&segment), hex(&manifest)], golden);
}

const SEGMENT: &str = "6873746461746101
    23000000 0100020000001500000038f3a99d 020002010001056b76616c7565 010000000001006b
    24000000 01000200000016000000c81e03bc 020002010001006b 010000000001066b230000001cc7";

const MANIFEST: &str = "687374736e6170 02 32000000 c4050d8c
    010000407ea5c100 0100000000000000 0100000000000000 0100000000000000
    0300000000000000 0000000000000000 0100
    c7bef514 26000000 00000000 04000000
    01f1693ca10a080106080110011801120201001a0f030d080319c513f8f8985b942820012003
    a40f2c4a 19000000 01000000 06000000 0107089d430a120801102f1dfeb9297420282d48529c833033
    002bbd1a 14000000 02000000 ff000000 0200000000000000 a100000000000000 254d26a3";
