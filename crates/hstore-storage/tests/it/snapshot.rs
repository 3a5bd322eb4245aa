//! Tests for snapshot files: format, crash safety, I/O faults, corruption and streaming.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_core::id::{ClusterId, Incarnation, LogId, LogIndex, NodeId, Revision, Term};
use hstore_core::membership::{Member, Membership};
use hstore_storage::disk::memory::Operation::{Folder, Sync, SyncFolder};
use hstore_storage::disk::memory::{Fault, MemoryDisk};
use hstore_storage::disk::{Disk, OpenMode};
use hstore_storage::os::OsDisk;
use hstore_storage::snapshot::{
    CHUNK_BYTES_MAX, Receiver, SnapshotError, SnapshotHeader, SnapshotReader, SnapshotWriter,
    file_name, newest_unverified, newest_valid, parse_file_name, remove_older, remove_unfinished,
};

use crate::common::{MUTATIONS, assert_err, content, set_len};

fn dir() -> &'static Path {
    Path::new("/node/snapshots")
}

fn header(index: u64) -> SnapshotHeader {
    SnapshotHeader {
        cluster_id: ClusterId(0x1122),
        last: LogId {
            index: LogIndex(index),
            term: Term(3),
            leader: NodeId(2),
        },
        membership: Membership::default(),
        revision: Revision(77),
        compacted: Revision(5),
    }
}

fn chunks(count: usize) -> Vec<(u8, Vec<u8>)> {
    (0..count)
        .map(|n| ((n % 3 + 1) as u8, vec![n as u8; n * 37 % 400]))
        .collect()
}

fn try_write(
    disk: &Arc<MemoryDisk>,
    header: &SnapshotHeader,
    count: usize,
) -> Result<PathBuf, SnapshotError> {
    let mut writer = SnapshotWriter::create(disk.clone(), dir(), header)?;
    for (kind, payload) in chunks(count) {
        writer.chunk(kind, &payload)?;
    }
    writer.finish()
}

fn write(disk: &Arc<MemoryDisk>, index: u64, count: usize) -> PathBuf {
    try_write(disk, &header(index), count).unwrap()
}

fn read(disk: &dyn Disk, path: &Path) -> Result<Vec<(u8, Vec<u8>)>, SnapshotError> {
    let mut reader = SnapshotReader::open(disk, path)?;
    let mut result = Vec::new();
    while let Some(chunk) = reader.next_chunk()? {
        result.push((chunk.kind, chunk.payload.to_vec()));
    }
    Ok(result)
}

/// Returns a disk with one snapshot of `count` chunks, and the snapshot's path and contents.
fn written(count: usize) -> (Arc<MemoryDisk>, PathBuf, Vec<u8>) {
    let disk = Arc::new(MemoryDisk::new());
    let path = write(&disk, 9, count);
    let data = content(disk.as_ref(), &path).unwrap();
    (disk, path, data)
}

fn index_of(snapshot: Option<(PathBuf, SnapshotHeader)>) -> Option<u64> {
    snapshot.map(|(_, header)| header.last.index.0)
}

#[test]
fn snapshot_encoding_is_stable() {
    let disk = Arc::new(MemoryDisk::new());
    let mut writer = SnapshotWriter::create(disk.clone(), dir(), &header(9)).unwrap();
    writer.chunk(1, b"abc").unwrap();
    writer.chunk(254, b"").unwrap();
    let path = writer.finish().unwrap();
    let name = "00000000000000000009-00000000000000000003.snap";
    assert_eq!(path, dir().join(name));
    let contents = content(disk.as_ref(), &path).unwrap().into_iter();
    let hex = contents.fold(String::new(), |text, byte| format!("{text}{byte:02x}"));
    let golden = [
        "687374736e6170 01 32000000 8f9e6648",
        "2211000000000000 0900000000000000 0300000000000000 0200000000000000",
        "4d00000000000000 0500000000000000 0100",
        "1663b1c5 03000000 00000000 01000000 616263",
        "808a1a97 00000000 01000000 fe000000",
        "22939ae1 14000000 02000000 ff000000 0200000000000000 6500000000000000 ca2cc397",
    ];
    assert_eq!(hex, golden.concat().replace(' ', ""));
}

#[test]
fn snapshot_round_trips() {
    let disk = Arc::new(MemoryDisk::new());
    let member = |name: &str| Member {
        name: name.into(),
        started_as: None,
        peer_address: "127.0.0.1:1".into(),
        client_address: "127.0.0.1:2".into(),
        incarnation: Incarnation(7),
    };
    let membership = Membership {
        log_id: Some(header(4).last),
        voters: vec![[NodeId(1), NodeId(2)].into(), [NodeId(1)].into()],
        members: BTreeMap::from([(NodeId(1), member("a")), (NodeId(2), member("b"))]),
    };
    let header = SnapshotHeader {
        membership,
        ..header(9)
    };
    for count in [0, 1, 1500] {
        let path = try_write(&disk, &header, count).unwrap();
        assert_eq!(read(disk.as_ref(), &path).unwrap(), chunks(count));
        let reader = SnapshotReader::open(disk.as_ref(), &path).unwrap();
        assert_eq!(reader.header(), &header);
        assert_eq!(reader.verify().unwrap(), header);
    }
}

#[test]
fn writer_rejects_oversized_or_reserved_chunk_and_stays_usable() {
    let disk = Arc::new(MemoryDisk::new());
    let mut writer = SnapshotWriter::create(disk.clone(), dir(), &header(9)).unwrap();
    let large = vec![1; CHUNK_BYTES_MAX];
    writer.chunk(1, &large).unwrap();
    let error = writer.chunk(1, &vec![1; CHUNK_BYTES_MAX + 1]).unwrap_err();
    assert!(
        matches!(error, SnapshotError::ChunkTooLarge { .. }),
        "{error}"
    );
    for kind in [0, 255] {
        let result = writer.chunk(kind, b"x");
        assert_err!(result, SnapshotError::ReservedKind { .. });
    }
    let path = writer.finish().unwrap();
    assert_eq!(read(disk.as_ref(), &path).unwrap(), [(1, large)]);
}

#[test]
fn every_bit_flip_is_detected() {
    let (disk, path, data) = written(8);
    let verify = || SnapshotReader::open(disk.as_ref(), &path)?.verify();
    for offset in 0..data.len() as u64 {
        for bit in 0..8 {
            assert!(disk.flip(&path, offset, 1 << bit));
            match verify() {
                Err(SnapshotError::Damaged { .. }) => {}
                other => panic!("byte {offset} bit {bit}: {other:?}"),
            }
            assert!(disk.flip(&path, offset, 1 << bit));
        }
    }
    verify().unwrap();
}

#[test]
fn open_rejects_truncated_or_padded_file() {
    let (disk, path, data) = written(8);
    let len = data.len() as u64;
    for new_len in (0..len).chain([len + 1, len + 36]) {
        let bad = disk.copy();
        set_len(&bad, &path, new_len);
        let result = SnapshotReader::open(&bad, &path);
        assert_err!(result, SnapshotError::Damaged { .. });
    }
}

#[test]
fn swapped_chunks_are_detected() {
    let disk = Arc::new(MemoryDisk::new());
    let mut writer = SnapshotWriter::create(disk.clone(), dir(), &header(9)).unwrap();
    for byte in [1, 2] {
        writer.chunk(1, &[byte; 100]).unwrap();
    }
    let path = writer.finish().unwrap();
    let mut data = content(disk.as_ref(), &path).unwrap();
    let footer = data.len() - 36;
    data[footer - 2 * 116..footer].rotate_left(116);
    let file = disk.open(&path, OpenMode::Write).unwrap();
    file.write_at(0, &data).unwrap();
    let result = read(disk.as_ref(), &path);
    assert_err!(result, SnapshotError::Damaged { .. });
}

#[test]
fn newest_valid_skips_and_reports_corrupt_snapshots() {
    let disk = Arc::new(MemoryDisk::new());
    let find = || newest_valid(disk.as_ref(), dir());
    assert_eq!(find().unwrap().snapshot, None, "no directory yet");
    let paths = [5, 9, 12].map(|index| write(&disk, index, 8));
    assert_eq!(index_of(find().unwrap().snapshot), Some(12));
    assert!(disk.flip(&paths[2], 300, 1));
    let newest = find().unwrap();
    assert_eq!(newest.damaged.len(), 1);
    assert_eq!(newest.damaged[0].0, paths[2]);
    assert_eq!(index_of(newest.snapshot), Some(9));
    // This checks only the header and the footer.
    let unverified = newest_unverified(disk.as_ref(), dir()).unwrap();
    assert_eq!(index_of(unverified.snapshot), Some(12));

    disk.rename(&paths[0], &dir().join(file_name(header(20).last)))
        .unwrap();
    let newest = find().unwrap();
    assert_eq!(newest.damaged.len(), 2, "name and header must match");
    assert_eq!(index_of(newest.snapshot), Some(9));

    assert!(disk.flip(&paths[2], 7, 5));
    assert_err!(find(), SnapshotError::TooNew { found, known, .. } if (found, known) == (4, 2));
}

#[test]
fn crash_during_write_leaves_old_or_new_snapshot() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..300 {
        let disk = Arc::new(MemoryDisk::new());
        write(&disk, 5, 20);
        // Crash at the file creation, its sync, the rename, the directory sync or after success.
        let steps = [(Folder, 2), (Sync, 1), (Folder, 3), (SyncFolder, 1)];
        if let Some((operation, nth)) = steps.get(seed as usize % 5) {
            disk.fail(*operation, *nth, Fault::Broken);
        }
        let written = try_write(&disk, &header(9), 20).is_ok();
        let after = disk.crash(seed);
        let newest = newest_valid(&after, dir()).unwrap();
        // An incomplete file never has its final name.
        assert!(newest.damaged.is_empty(), "{:?}", newest.damaged);
        let index = index_of(newest.snapshot);
        assert!(
            index == Some(9) || (index == Some(5) && !written),
            "{index:?}"
        );
        outcomes.insert((written, index));
        remove_unfinished(&after, dir()).unwrap();
        let names = after.list(dir()).unwrap();
        assert!(names.iter().all(|name| parse_file_name(name).is_some()));
    }
    assert_eq!(outcomes.len(), 3, "{outcomes:?}");
}

#[test]
fn io_fault_is_reported_and_leaves_no_corrupt_snapshot() {
    for operation in MUTATIONS {
        for fault in [Fault::Broken, Fault::Full] {
            let mut site = 0;
            loop {
                site += 1;
                let disk = Arc::new(MemoryDisk::new());
                disk.fail(operation, site, fault);
                let Err(error) = try_write(&disk, &header(9), 3000) else {
                    break;
                };
                assert_eq!(error.is_disk_full(), fault == Fault::Full, "{error}");
                let newest = newest_valid(&disk.crash(site), dir()).unwrap();
                assert!(newest.damaged.is_empty());
            }
            assert!(site > 1, "{operation:?} was not exercised");
        }
    }
}

#[test]
fn abandoned_snapshot_leaves_no_files() {
    let disk = Arc::new(MemoryDisk::new());
    let mut writer = SnapshotWriter::create(disk.clone(), dir(), &header(9)).unwrap();
    writer.chunk(1, b"x").unwrap();
    writer.abandon().unwrap();
    let receiver = Receiver::create(disk.clone(), dir()).unwrap();
    receiver.abandon().unwrap();
    assert!(disk.list(dir()).unwrap().is_empty());
}

#[test]
fn remove_older_keeps_newest_and_in_use_snapshots() {
    let disk = Arc::new(MemoryDisk::new());
    for index in [5, 9, 12, 100] {
        write(&disk, index, 1);
    }
    let nine = dir().join(file_name(header(9).last));
    let remove = |dir: &Path, is_free: &dyn Fn(&Path) -> bool| {
        remove_older(disk.as_ref(), dir, 2, is_free).unwrap()
    };
    assert_eq!(remove(dir(), &|path| path != nine), 1);
    let remaining = [9, 12, 100].map(|index| file_name(header(index).last));
    assert_eq!(disk.list(dir()).unwrap(), remaining, "snapshot 9 is in use");
    assert_eq!(remove(dir(), &|_path| true), 1);
    assert_eq!(remove(dir(), &|_path| true), 0);
    assert_eq!(disk.list(dir()).unwrap(), remaining[1..]);
    assert_eq!(remove(Path::new("/nowhere"), &|_path| true), 0);
}

#[test]
fn removing_large_snapshot_is_atomic_under_power_loss() {
    const BYTES: u64 = 70 << 20;
    let mut deleted = 0;
    for (operations, seed) in (0..12).flat_map(|n| (0..8).map(move |seed| (n, seed))) {
        let disk = Arc::new(MemoryDisk::new());
        write(&disk, 5, 1);
        write(&disk, 9, 1);
        let old = dir().join(file_name(header(5).last));
        let file = disk.open(&old, OpenMode::Write).unwrap();
        file.set_len(BYTES).unwrap();
        file.sync_data().unwrap();
        disk.cut_power_after(operations);
        let removed = remove_older(disk.as_ref(), dir(), 1, |_path| true);
        assert_eq!(removed.is_ok(), !disk.is_offline());
        match disk.crash(seed).open(&old, OpenMode::Read) {
            Ok(file) => assert_eq!(file.len().unwrap(), BYTES, "after {operations}"),
            Err(_not_found) => deleted += 1,
        }
    }
    assert!((1..12 * 8).contains(&deleted), "{deleted}");
}

#[test]
fn file_names_round_trip_and_invalid_names_are_rejected() {
    let name = file_name(header(u64::MAX).last);
    assert_eq!(parse_file_name(&name), Some((LogIndex(u64::MAX), Term(3))));
    let digits = "0".repeat(20);
    for invalid in [
        "1-2.snap".to_owned(),
        format!("{name}.tmp"),
        format!("{digits}-{digits}"),
        format!("{digits}.snap"),
        format!("+{}-{digits}.snap", "0".repeat(19)),
        String::new(),
    ] {
        assert_eq!(parse_file_name(&invalid), None, "{invalid}");
    }
}

#[test]
fn receiver_tolerates_duplicate_chunks() {
    let (from, path, data) = written(300);
    let reader = SnapshotReader::open(from.as_ref(), &path).unwrap();
    let to = Arc::new(MemoryDisk::new());
    let mut receiver = Receiver::create(to.clone(), dir()).unwrap();
    let second = Receiver::create(to.clone(), dir()).unwrap();
    let mut count = 0;
    loop {
        let chunk = reader.read_raw(receiver.received_bytes(), 1000).unwrap();
        if chunk.is_empty() {
            break;
        }
        let offset = receiver.received_bytes();
        receiver.write_at(offset, &chunk).unwrap();
        receiver.write_at(offset, &chunk).unwrap();
        count += 1;
    }
    assert!(count > 10);
    assert_eq!(receiver.received_bytes(), reader.len_bytes());
    let (dest, actual) = receiver.finish().unwrap();
    assert_eq!((actual, dest.file_name()), (header(9), path.file_name()));
    assert_eq!(content(to.as_ref(), &dest), Some(data));
    second.abandon().unwrap();
    let crashed = to.crash(3);
    assert_eq!(read(&crashed, &dest).unwrap(), chunks(300));
}

#[test]
fn receiver_rejects_gaps_and_corruption() {
    let (_, _, data) = written(30);
    let to = Arc::new(MemoryDisk::new());
    let mut receiver = Receiver::create(to.clone(), dir()).unwrap();
    let result = receiver.write_at(1, &data);
    assert_err!(result, SnapshotError::Gap { expected, found } if (expected, found) == (0, 1));
    for offset in (0..data.len()).step_by(7) {
        let mut bad = data.clone();
        bad[offset] ^= 16;
        let mut receiver = Receiver::create(to.clone(), dir()).unwrap();
        receiver.write_at(0, &bad).unwrap();
        receiver.finish().unwrap_err();
    }
    receiver.write_at(0, &data[..data.len() - 1]).unwrap();
    let result = receiver.finish();
    assert_err!(result, SnapshotError::Damaged { .. });
    assert!(
        to.list(dir()).unwrap().is_empty(),
        "rejected files are removed"
    );
}

#[test]
fn snapshots_work_on_real_files() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(OsDisk::new());
    let mut writer = SnapshotWriter::create(disk.clone(), dir.path(), &header(9)).unwrap();
    for (kind, payload) in chunks(100) {
        writer.chunk(kind, &payload).unwrap();
    }
    let path = writer.finish().unwrap();
    assert_eq!(read(disk.as_ref(), &path).unwrap(), chunks(100));
    let newest = newest_valid(disk.as_ref(), dir.path()).unwrap();
    assert_eq!(newest.snapshot, Some((path, header(9))));
}
