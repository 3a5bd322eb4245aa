//! WAL corruption at rest. It is always detected, and recovery truncates the log only where a crash
//! could have torn a write.

use std::path::{Path, PathBuf};

use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::disk::{Disk, OpenMode};
use hstore_storage::wal::{Salvage, Wal, WalError, WalOptions};

use super::model::{DIR, Driver, OPTIONS, Op, State, driver, entry, open_wal, range, read_all};
use crate::common::{assert_err, content, set_len};

/// Builds a WAL of several segments with every record kind. Also returns the states that recovery
/// may yield after corruption: the final state if `close` is set, otherwise every state since the
/// second-to-last sync.
fn build_wal(close: bool) -> (MemoryDisk, Vec<State>) {
    let mut driver = driver();
    let ops = [
        Op::Append(vec![700, 20, 0, 900]),
        Op::Vote(1),
        Op::Sync,
        Op::Append(vec![900, 900, 900, 900]),
        Op::Truncate(70),
        Op::Sync,
        Op::Append(vec![30, 1200, 900, 40]),
        Op::Purge(20),
        Op::Vote(2),
        Op::Append(vec![30]),
        Op::Sync,
        Op::Append(vec![10, 20]),
        Op::Vote(3),
    ];
    for op in &ops {
        driver.apply(op).unwrap();
    }
    driver.wal.sync().unwrap();
    if close {
        driver.mark_durable();
        driver.wal.close().unwrap();
    }
    (driver.disk.kill(), driver.states)
}

fn files(disk: &MemoryDisk) -> Vec<(PathBuf, u64)> {
    let names = disk.list(Path::new(DIR)).unwrap();
    let path = |name: &String| Path::new(DIR).join(name);
    let with_len = |path: PathBuf| {
        let len = disk.open(&path, OpenMode::Read).unwrap().len().unwrap();
        (path, len)
    };
    names
        .iter()
        .map(path)
        .map(with_len)
        .filter(|(_, len)| *len > 0)
        .collect()
}

#[test]
fn bit_flip_is_rejected_or_drops_only_records_not_proven_durable() {
    for close in [false, true] {
        let (disk, states) = build_wal(close);
        let segments = files(&disk);
        assert!(segments.len() >= 3, "{segments:?}");
        let mut rejected = 0;
        let mut opened = 0;
        for (path, len) in segments {
            for offset in 0..len {
                let bad = disk.copy();
                assert!(bad.flip(&path, offset, 1 << (offset % 8)));
                // `Driver::open` panics if the recovered state is not in `states`.
                match Driver::open(&bad, &states, 100) {
                    Ok(_) => opened += 1,
                    Err(WalError::Corrupt { .. }) => rejected += 1,
                    Err(other) => panic!("{} byte {offset}: {other}", path.display()),
                }
            }
        }
        assert!(
            rejected > 5000 && opened > 500,
            "{rejected} rejected, {opened} opened"
        );
    }
}

#[test]
fn corrupt_older_segment_reports_offset_and_is_left_unmodified() {
    let (disk, states) = build_wal(true);
    let (oldest, _) = files(&disk).into_iter().next().unwrap();
    assert!(disk.flip(&oldest, 200, 1));
    for _ in 0..2 {
        let result = Driver::open(&disk, &states, 100);
        assert_err!(result, WalError::Corrupt { offset, .. } if (16..=200).contains(&offset));
    }
    assert!(disk.flip(&oldest, 200, 1));
    Driver::open(&disk, &states, 100).unwrap().check();
}

#[test]
fn missing_segment_is_rejected() {
    let (disk, states) = build_wal(true);
    let segments = files(&disk);
    for (path, _) in &segments {
        let bad = disk.copy();
        bad.remove_file(path).unwrap();
        let result = Driver::open(&bad, &states, 100);
        assert_err!(result, WalError::Missing { .. });
    }
}

#[test]
fn truncated_segment_is_rejected() {
    let (disk, states) = build_wal(true);
    let segments = files(&disk);
    for (nth, (path, len)) in segments.iter().enumerate() {
        // An older segment may lose only unused bytes.
        let newest = nth == segments.len() - 1;
        for new_len in (0..*len).step_by(8) {
            let bad = disk.copy();
            set_len(&bad, path, new_len);
            match Driver::open(&bad, &states, 100) {
                Ok(_) => assert!(!newest && new_len > 2000, "length {new_len}"),
                Err(WalError::Corrupt { .. }) => {}
                Err(other) => panic!("length {new_len}: {other}"),
            }
        }
    }
}

#[test]
fn newer_format_version_is_rejected() {
    let (disk, states) = build_wal(true);
    for (path, _) in files(&disk) {
        let newer = disk.copy();
        assert!(newer.flip(&path, 7, 0b110));
        let result = Driver::open(&newer, &states, 100);
        assert_err!(result, WalError::TooNew { found, known, .. } if (found, known) == (4, 2));
    }
}

/// Version 1 readers compare every preamble byte except the version with the expected value. On a
/// mismatch, they treat the segment as uninitialized and discard it.
#[test]
fn preamble_differs_from_version_1_only_in_version_byte() {
    let (disk, _states) = build_wal(true);
    for (path, _len) in files(&disk) {
        let number = path.file_stem().unwrap().to_str().unwrap();
        let number: u64 = number.parse().unwrap();
        let expected = [&b"hstrlog\x02"[..], &number.to_le_bytes()].concat();
        assert_eq!(content(&disk, path).unwrap()[..16], expected);
    }
}

#[test]
fn version_1_wal_can_be_read_and_appended_to() {
    let open = |disk, salt| open_wal(disk, WalOptions { salt, ..OPTIONS }).unwrap();
    let write = |mut wal: Wal, indexes: std::ops::Range<u64>| {
        let entries = indexes.map(|index| entry(index, 1, 900)).collect();
        wal.append(entries).unwrap();
        wal.close().unwrap();
    };
    let disk = MemoryDisk::new();
    write(open(&disk, 0).0, 0..6);
    // With a salt of 0, the two formats differ only in the version byte.
    for (path, _len) in files(&disk) {
        assert!(disk.flip(&path, 7, 0b011));
    }
    write(open(&disk, 77).0, 6..16);
    let (wal, _recovered) = open(&disk, 78);
    let written = (0..16).map(|index| entry(index, 1, 900));
    assert!(read_all(&wal).into_values().eq(written));
}

#[test]
fn bit_flip_in_open_wal_is_detected_on_read() {
    let mut driver = driver();
    driver.append_and_sync(vec![900; 8]);
    assert!(driver.disk.flip(&files(&driver.disk)[0].0, 600, 1));
    let result = driver.wal.reader().read(range(0, 1), 1);
    assert_err!(result, WalError::Corrupt { segment: 1, .. });
}

/// Rewrites a damaged copy of `disk` for a snapshot, and checks that the result, if any, is exact.
fn rewrite(disk: &MemoryDisk, state: &State, snapshot: u64) -> bool {
    let mut expected = state.clone();
    expected.purge(state.entries[&snapshot].id);
    let salvage = Salvage::read(disk, Path::new(DIR)).unwrap();
    let is_rewritten = salvage.rewrite(disk, OPTIONS, expected.purged, |payload| payload);
    if is_rewritten.as_ref().is_ok_and(|it| *it) {
        Driver::open(&disk.crash(1), &[expected], 100).unwrap();
    }
    is_rewritten.unwrap_or(false)
}

#[test]
fn rewrite_keeps_the_vote_and_every_uncovered_entry_or_refuses() {
    let (disk, states) = build_wal(true);
    let state = states.last().unwrap();
    let mut rewritten = 0;
    let mut refused = 0;
    for (path, len) in files(&disk) {
        for offset in (0..len).step_by(13) {
            let flipped = disk.copy();
            let zeroed = disk.copy();
            let cut = disk.copy();
            flipped.flip(&path, offset, 1 << (offset % 8));
            let file = zeroed.open(&path, OpenMode::Write).unwrap();
            file.write_at(offset, &[0; 40]).unwrap();
            set_len(&cut, &path, offset);
            for bad in [flipped, zeroed, cut] {
                let snapshot = state.last.unwrap().index.0 - offset % 2 * 4;
                if open_wal(&bad.copy(), OPTIONS).is_ok() {
                    continue;
                }
                if rewrite(&bad, state, snapshot) {
                    rewritten += 1;
                } else {
                    refused += 1;
                }
            }
        }
    }
    assert!(rewritten > 1000 && refused > 100, "{rewritten} {refused}");
}

#[test]
fn rewrite_survives_a_power_loss_at_any_step() {
    let (disk, states) = build_wal(true);
    let state = states.last().unwrap();
    let snapshot = state.last.unwrap().index.0 - 3;
    assert!(disk.flip(&files(&disk)[0].0, 600, 1));
    for operations in 0.. {
        let bad = disk.copy();
        let salvage = Salvage::read(&bad, Path::new(DIR)).unwrap();
        bad.cut_power_after(operations);
        let purged = Some(state.entries[&snapshot].id);
        let result = salvage.rewrite(&bad, OPTIONS, purged, |payload| payload);
        assert!(rewrite(&bad.crash(operations), state, snapshot));
        if result.is_ok() {
            return assert!(operations > 5);
        }
    }
}

#[test]
fn salvage_does_not_trust_the_vote_before_damaged_bytes() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open_wal(&disk, OPTIONS).unwrap();
    for (index, vote) in [(0, "old vote"), (1, "new vote")] {
        wal.save_vote(vote.into()).unwrap();
        wal.append(vec![entry(index, 1, 10)]).unwrap();
    }
    wal.close().unwrap();
    let path = &files(&disk)[0].0;
    let bytes = content(&disk, path).unwrap();
    let offset = bytes.windows(8).position(|it| it == b"new vote").unwrap();
    assert!(disk.flip(path, offset as u64, 1));
    assert_eq!(Salvage::read(&disk, Path::new(DIR)).unwrap().state(), None);
}
