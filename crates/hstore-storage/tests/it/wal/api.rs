//! Tests for the individual preconditions and guarantees of the WAL API.

use std::path::Path;

use bytes::Bytes;
use hstore_core::id::LogIndex;
use hstore_storage::disk::memory::{Fault, MemoryDisk, Operation};
use hstore_storage::disk::{Disk, OpenMode};
use hstore_storage::wal::{WalError, WalOptions};

use super::model::{DIR, OPTIONS, Op, driver, entry, open_wal, range};
use crate::common::assert_err;

#[test]
fn append_with_gap_is_rejected_without_side_effects() {
    let mut driver = driver();
    driver.apply(&Op::Append(vec![1, 2])).unwrap();
    for index in [0, 1, 3, 9] {
        let result = driver.wal.append(vec![entry(index, 1, 1)]);
        assert_err!(result, WalError::Gap { expected: LogIndex(2), found } if found.0 == index);
    }
    let result = driver.wal.append(vec![entry(2, 1, 1), entry(4, 1, 1)]);
    assert_err!(result, WalError::Gap { .. });
    driver.check();
    driver.apply(&Op::Append(vec![1])).unwrap();
    driver.check();
}

#[test]
fn new_wal_may_start_at_any_index() {
    let mut driver = driver();
    let entries = vec![entry(5, 1, 1), entry(6, 1, 1)];
    driver.wal.append(entries).unwrap();
    driver.wal.sync().unwrap();
    let (wal, recovered) = open_wal(&driver.disk.crash(1), OPTIONS).unwrap();
    assert_eq!(recovered.last, Some(entry(6, 1, 1).id));
    assert_eq!(wal.reader().read(range(5, 9), 1000).unwrap().len(), 2);
    let result = wal.reader().read(range(4, 9), 1000);
    assert_err!(result, WalError::Purged { index: LogIndex(4) });
}

#[test]
fn oversized_vote_and_truncation_to_purged_entry_are_rejected() {
    let mut driver = driver();
    driver.apply(&Op::Append(vec![1, 2, 3])).unwrap();
    driver.apply(&Op::Purge(34)).unwrap();
    let result = driver.wal.save_vote(Bytes::from(vec![0; 5000]));
    assert_err!(result, WalError::TooLarge { bytes, max } if (bytes, max) == (5000, 4096));
    let result = driver.wal.truncate_after(Some(entry(0, 1, 0).id));
    assert_err!(result, WalError::Purged { index: LogIndex(0) });
    driver.apply(&Op::Sync).unwrap();
    driver.check();
}

#[test]
fn batch_costs_one_write_and_one_sync_and_idle_sync_is_free() {
    let disk = MemoryDisk::new();
    let options = WalOptions {
        segment_bytes: 1 << 20,
        ..OPTIONS
    };
    let (mut wal, _) = open_wal(&disk, options).unwrap();
    let counts = || [Operation::Write, Operation::Sync].map(|operation| disk.count(operation));
    let before = counts();
    for index in 0..50 {
        wal.append(vec![entry(index, 1, 100)]).unwrap();
    }
    wal.save_vote(Bytes::from_static(b"v")).unwrap();
    assert_eq!(counts(), before);
    let unsynced = wal.reader().read(range(0, 50), usize::MAX).unwrap();
    assert_eq!(unsynced.len(), 50, "entries are readable before the sync");
    wal.sync().unwrap();
    wal.sync().unwrap();
    assert_eq!(counts(), before.map(|count| count + 1));
}

#[test]
fn read_honors_byte_limit_and_log_end_but_returns_at_least_one_entry() {
    let mut driver = driver();
    driver.append_and_sync(vec![500; 20]);
    let reader = driver.wal.reader();
    let count = |from, to, bytes| reader.read(range(from, to), bytes).unwrap().len();
    assert_eq!(count(0, 20, 0), 1);
    assert_eq!(count(0, 20, 600 * 3), 3);
    assert_eq!(count(18, 40, 1 << 20), 2);
    assert_eq!(count(0, 40, 1 << 20), 20, "spans disk and memory");
    assert_eq!(count(20, 40, 1 << 20), 0);
    assert_eq!(count(7, 7, 1 << 20), 0);
}

#[test]
fn purged_segments_are_recycled() {
    let mut driver = driver();
    for round in 0..50 {
        driver.append_and_sync(vec![900; 6]);
        driver.apply(&Op::Purge(100)).unwrap();
        let mut names = driver.disk.list(Path::new(DIR)).unwrap();
        let open = |name: &String| driver.disk.open(&Path::new(DIR).join(name), OpenMode::Read);
        names.retain(|name| !open(name).unwrap().is_empty().unwrap());
        assert!(names.len() <= 3, "round {round}: {names:?}");
        driver.check();
    }
    let before = driver.disk.count(Operation::Folder);
    driver.apply(&Op::Append(vec![900; 3])).unwrap();
    driver.apply(&Op::Append(vec![900; 3])).unwrap();
    let names = driver.disk.list(Path::new(DIR)).unwrap();
    assert!(
        driver.disk.count(Operation::Folder) > before,
        "expected a new segment: {names:?}"
    );
    driver.kill().check();
}

#[test]
fn names_rarely_vanish_when_a_segment_starts_and_do_not_accumulate() {
    let mut driver = driver();
    let mut sweeps = 0;
    for _ in 0..100 {
        driver.append_and_sync(vec![10]);
        driver.apply(&Op::Purge(100)).unwrap();
        let before = driver.disk.list(Path::new(DIR)).unwrap();
        driver.wal.start_segment().unwrap();
        let after = driver.disk.list(Path::new(DIR)).unwrap();
        sweeps += u32::from(before.iter().any(|name| !after.contains(name)));
        assert!(after.len() <= 2 * 32 + 4, "{after:?}");
    }
    assert_eq!(sweeps, 3);
}

#[test]
fn lost_newest_segment_is_noticed_after_a_power_loss_even_on_a_full_disk() {
    for is_full in [false, true] {
        let mut driver = driver();
        for sequence in 2..70 {
            if is_full {
                // The first of these operations creates the segment, and the second its marker.
                driver.disk.fail(Operation::Folder, 2, Fault::Full);
            }
            driver.wal.start_segment().unwrap();
            let disk = driver.disk.synced_copy();
            let newest = Path::new(DIR).join(format!("{sequence:020}.wal"));
            disk.remove_file(&newest).unwrap();
            let error = open_wal(&disk, OPTIONS).err();
            let is_missing =
                matches!(error, Some(WalError::Missing { segment }) if segment == sequence);
            assert!(is_missing, "{sequence}: {error:?}");
        }
        assert_eq!(driver.disk.faults() > 0, is_full);
    }
}

#[test]
fn wal_resumes_in_same_segment_after_close_or_kill() {
    let mut driver = driver();
    driver.apply(&Op::Append(vec![10])).unwrap();
    driver.apply(&Op::Vote(1)).unwrap();
    let mut driver = driver.close();
    assert_eq!(driver.wal.stats().segments, 1);
    driver.append_and_sync(vec![10]);
    let driver = driver.kill();
    assert_eq!(driver.wal.stats().segments, 1);
    driver.check();
}

#[test]
fn entries_larger_than_segment_are_stored() {
    let mut driver = driver();
    for length in [3000, 20_000, 10, 9000, 4096] {
        driver.apply(&Op::Append(vec![length])).unwrap();
    }
    driver.apply(&Op::Sync).unwrap();
    driver.check();
    driver.crash(3).check();
}

#[test]
fn unrelated_files_in_wal_directory_are_preserved() {
    let mut driver = driver();
    driver.append_and_sync(vec![10]);
    let path = Path::new(DIR).join("notes.txt");
    driver.disk.open(&path, OpenMode::Create).unwrap();
    let driver = driver.kill();
    driver.check();
    assert!(driver.disk.exists(&path).unwrap());
}
