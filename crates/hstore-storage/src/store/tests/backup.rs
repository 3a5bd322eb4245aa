//! Tests for creating and verifying backups, and for importing records.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, Incarnation, LeaseTime, LogId, LogIndex, NodeId, Revision};
use hstore_core::key::KeyRange;
use hstore_core::machine::Machine;
use hstore_core::membership::{Member, Membership};
use hstore_core::outcome::LeaseState;
use hstore_core::range::Range;
use hstore_core::record::{Meta, Record};
use hstore_core::version::ClusterVersion;

use super::super::{
    InitialSegments, InitialSnapshotWriter, NewCluster, RebuildReason, Store, StoreError,
    StoreFault, Summary, inspect,
};
use super::snapshots::populated_world;
use super::world::*;
use crate::backup::{Backup, BackupStream};
use crate::disk::memory::{Fault, MemoryDisk, Operation};
use crate::disk::{Disk, OpenMode};
use crate::engine::memory::MemorySource;
use crate::snapshot::{SnapshotError, SnapshotReader};

const FILE: &str = "/saved/backup";

/// Streams a backup in chunks of `chunk_bytes`, checking the reported remaining size.
pub(super) fn backup_bytes(store: &Store, chunk_bytes: usize) -> Vec<u8> {
    let mut stream = BackupStream::new(store.spool_snapshot(&|| true).unwrap());
    let mut bytes = Vec::new();
    let mut remaining = stream.remaining_bytes();
    while let Some(next) = stream.next(chunk_bytes).unwrap() {
        assert!(!next.is_empty() && next.len() <= chunk_bytes);
        remaining -= next.len() as u64;
        assert_eq!(stream.remaining_bytes(), remaining);
        bytes.extend_from_slice(&next);
    }
    assert_eq!(remaining, 0);
    bytes.extend_from_slice(&stream.trailer().unwrap());
    bytes
}

fn open_backup(bytes: &[u8]) -> Result<SnapshotReader, SnapshotError> {
    let disk = MemoryDisk::new();
    disk.create_dir_all(Path::new("/saved")).unwrap();
    let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
    file.write_at(0, bytes).unwrap();
    Backup::open(&disk, Path::new(FILE))?.read()
}

pub(super) fn inspect_backup(bytes: &[u8]) -> Result<Summary, StoreError> {
    inspect(open_backup(bytes)?)
}

pub(super) fn new_cluster() -> NewCluster {
    let last = LogId {
        index: LogIndex(500),
        ..LogId::default()
    };
    let member = Member {
        name: "first".to_owned(),
        incarnation: Incarnation(3),
        ..Member::default()
    };
    NewCluster {
        cluster_id: ClusterId(0xfeed),
        last,
        membership: Membership {
            log_id: Some(last),
            voters: vec![[NodeId(1)].into()],
            members: [(NodeId(1), member)].into(),
        },
    }
}

/// Opens a store from the initial snapshot on `disk`.
pub(super) fn open_store(disk: Arc<MemoryDisk>) -> Store {
    let mut setup = setup(small_limits(), Arc::new(MemorySource::new()), disk);
    setup.cluster_id = new_cluster().cluster_id;
    let (store, outcome) = Store::open(setup).unwrap();
    assert_eq!(outcome, rebuilt(RebuildReason::Missing));
    store
}

#[test]
fn backup_has_etcd_compatible_length_and_correct_summary() {
    let world = populated_world();
    let bytes = backup_bytes(world.store(), 32 * 1024);
    assert_eq!(bytes.len() % 512, 32);
    let rechunked = backup_bytes(world.store(), 1000);
    assert_eq!(bytes, rechunked, "chunk size must not matter");
    let summary = inspect_backup(&bytes).unwrap();
    let stats = world.store().stats();
    assert_eq!(summary.keys, stats.keys);
    assert_eq!(summary.state_hash, stats.state_hash);
    assert_eq!(summary.header.revision, stats.revision);
    assert_eq!(Some(summary.header.last), stats.applied);
    let names = world.disk.list(&snapshot_dir()).unwrap();
    assert_eq!(names, ["segments"]);
}

#[test]
fn backup_corruption_is_detected_at_any_offset() {
    let bytes = backup_bytes(populated_world().store(), 1 << 20);
    let len = bytes.len();
    let step = (len / 300).max(1);
    let ends = (0..64).chain(len - 600..len);
    for offset in ends.chain((0..len).step_by(step)) {
        let mut damaged = bytes.clone();
        damaged[offset] ^= 0x20;
        assert!(inspect_backup(&damaged).is_err(), "byte {offset} of {len}");
    }
    let nearly_complete = [512, 32, 1].map(|missing| len - missing);
    for short in [&[0, 1, 16, 511, 512, 544, len / 2][..], &nearly_complete].concat() {
        assert!(inspect_backup(&bytes[..short]).is_err(), "{short} of {len}");
    }
    let mut longer = bytes.clone();
    longer.extend_from_slice(&[0; 512]);
    assert!(inspect_backup(&longer).is_err());
}

#[test]
fn foreign_file_is_distinguished_from_newer_version() {
    let mut bytes = backup_bytes(populated_world().store(), 1 << 20);
    bytes[7] = 8;
    let error = open_backup(&bytes).err().unwrap();
    assert!(matches!(error, SnapshotError::TooNew { found: 8, .. }));
    for foreign in [&b""[..], b"hstsnap", &[0; 4096 + 32]] {
        let error = open_backup(foreign).err().unwrap();
        assert!(matches!(error, SnapshotError::Foreign { .. }), "{error}");
    }
}

#[test]
fn snapshot_file_is_valid_backup_without_trailer() {
    let world = populated_world();
    let (path, header) = world.store().write_snapshot().unwrap();
    let backup = Backup::open(&*world.disk, &path).unwrap();
    assert_eq!(backup.sha256, None);
    assert_eq!(inspect(backup.read().unwrap()).unwrap().header, header);
}

#[test]
fn canceled_or_failed_backup_leaves_store_usable() {
    let mut world = populated_world();
    let fault = |wanted| world.store().spool_snapshot(&|| wanted).err().unwrap();
    assert!(matches!(fault(false), StoreFault::Unwanted));
    world.disk.fail(Operation::Read, 1, Fault::Broken);
    assert!(matches!(
        fault(true),
        StoreFault::Snapshot(SnapshotError::Io { .. })
    ));
    world.run([put(b"still", b"there")]);
    world.check();
    assert!(world.store().spool_snapshot(&|| true).is_ok());
}

#[test]
fn spooled_snapshot_ignores_later_writes() {
    let mut world = World::new();
    world.run([put(b"a", b"1")]);
    let reader = world.store().spool_snapshot(&|| true).unwrap();
    world.run([put(b"a", b"2")]);
    assert_eq!(reader.header().revision, Revision(2));
    let reader = world.store().spool_snapshot(&|| true).unwrap();
    assert_eq!(reader.header().revision, Revision(3));
}

#[test]
fn initial_snapshot_accepts_only_ordered_records() {
    let record = |key: &'static str, at: i64, sub: u32, lease: i64| Record {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(b"value"),
        meta: Meta {
            create_revision: Revision(at - 1),
            mod_revision: Revision(at),
            sub,
            version: 7,
            lease,
        },
    };
    let ends = LeaseTime(5000);
    let leases = [(8, LeaseState { ttl: 60, ends })];
    let machine = Machine::from_import(Revision(40), LeaseTime(0), leases).unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let dir = snapshot_dir();
    let mut writer =
        InitialSnapshotWriter::create(disk.clone(), &dir, &new_cluster(), &machine).unwrap();
    let records = [
        record("b", 9, 0, 0),
        record("c", 9, 1, 8),
        record("a", 30, 0, 8),
    ];
    for record in &records {
        writer.push(record).unwrap();
    }
    assert!(writer.push(&record("d", 9, 2, 0)).is_err(), "out of order");
    assert!(writer.push(&record("d", 41, 0, 0)).is_err(), "too new");
    writer.finish().unwrap();
    let store = open_store(disk);
    assert_eq!(store.revision(), Revision(40));
    assert_eq!(store.compacted(), Revision(40));
    let outcome = store.range(&Range::new(KeyRange::all())).unwrap();
    let [b, c, a] = records;
    assert_eq!(outcome.result.unwrap().records, [a, b, c]);
    let (state, keys) = store.lease(8, true).unwrap();
    assert_eq!(state, LeaseState { ttl: 60, ends });
    assert_eq!(keys, ["a", "c"]);

    assert!(Machine::from_import(Revision(0), LeaseTime(0), []).is_none());
    for (lease, ttl) in [(0, 5), (1, 0), (1, -1)] {
        let invalid = [(lease, LeaseState { ttl, ends })];
        assert!(Machine::from_import(Revision(1), LeaseTime(0), invalid).is_none());
    }
    let duplicates = [(8, LeaseState { ttl: 60, ends }); 2];
    assert!(Machine::from_import(Revision(1), LeaseTime(0), duplicates).is_none());
}

#[test]
fn initial_manifest_and_all_its_segments_survive_a_power_loss() {
    let machine = Machine::from_import(Revision(40), LeaseTime(0), []).unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let dir = snapshot_dir();
    let mut writer = InitialSegments::create(disk.clone(), &dir).unwrap();
    let noise = (0..1_u32 << 18).flat_map(|it| crc32c::crc32c(&it.to_le_bytes()).to_le_bytes());
    let value: bytes::Bytes = noise.collect();
    for revision in (1..=34).map(Revision) {
        let meta = Meta {
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            ..Meta::default()
        };
        let key = revision.to_string().into();
        let value = value.clone();
        writer.push(&Record { key, value, meta }).unwrap();
    }
    let path = writer.write_manifest(&new_cluster(), machine).unwrap();
    let store = open_store(Arc::new(disk.synced_copy()));
    assert_eq!(store.segments.listed().len(), 2);
    assert_eq!(
        inspect(store.open_snapshot(&path).unwrap()).unwrap().keys,
        34
    );
}

#[test]
fn state_of_newer_release_is_not_reported_as_corrupt() {
    let disk = Arc::new(MemoryDisk::new());
    let mut machine = Machine::default();
    machine.raise_cluster_version(ClusterVersion(99));
    let writer =
        InitialSnapshotWriter::create(disk.clone(), &snapshot_dir(), &new_cluster(), &machine);
    let (path, _) = writer.unwrap().finish().unwrap();
    let error = inspect(SnapshotReader::open(&*disk, &path).unwrap()).unwrap_err();
    assert_eq!(error.code(), ErrorCode::FormatTooNew, "{error}");
}
