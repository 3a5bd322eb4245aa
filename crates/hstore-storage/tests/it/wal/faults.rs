//! Injects EIO and ENOSPC into each write, sync and directory operation of a WAL history.

use std::collections::BTreeSet;

use bytes::Bytes;
use hstore_storage::disk::memory::{Fault, MemoryDisk, Operation};
use hstore_storage::wal::WalError;

use super::model::{Driver, Op, SplitMix64, State, driver, entry, range};
use crate::common::{MUTATIONS, assert_err};

const SCRIPT_STEPS: usize = 80;

/// Runs a fixed random script up to its first failure.
fn run(driver: &mut Driver) -> Result<(), WalError> {
    let mut rng = SplitMix64(7);
    (0..SCRIPT_STEPS).try_for_each(|_| driver.apply(&Op::random(&mut rng)))
}

#[test]
fn io_fault_poisons_wal_and_restart_recovers_synced_data() {
    let mut injected = BTreeSet::new();
    for operation in MUTATIONS {
        let baseline = MemoryDisk::new();
        run(&mut Driver::new(&baseline).unwrap()).unwrap();
        let sites = baseline.count(operation);
        assert!(sites > 1, "{operation:?} was not exercised");
        for site in 1..=sites {
            for fault in [Fault::Broken, Fault::Full] {
                let disk = MemoryDisk::new();
                disk.fail(operation, site, fault);
                let (states, term) = match Driver::new(&disk) {
                    Err(error) => {
                        assert_eq!(error.is_disk_full(), fault == Fault::Full, "{error}");
                        (vec![State::default()], 1)
                    }
                    Ok(mut driver) => {
                        if let Err(error) = run(&mut driver) {
                            assert_eq!(error.is_disk_full(), fault == Fault::Full, "{error}");
                            assert_poisoned(&mut driver, &error);
                        } else {
                            // A full disk does without the empty files that only keep a name.
                            assert!(operation == Operation::Folder && fault == Fault::Full);
                        }
                        (driver.states, driver.term)
                    }
                };
                injected.insert((operation, site));
                // After a kill, the page cache may still hold data that never reached the disk. Any
                // data that the restart recovers must survive an immediate power loss.
                let restarted = Driver::open(&disk.kill(), &states, term).unwrap();
                restarted.crash(site).check();
            }
        }
    }
    assert!(injected.len() > 50, "only {} sites", injected.len());
}

#[test]
fn power_loss_after_io_fault_keeps_synced_data() {
    for operation in MUTATIONS {
        for (site, seed) in (1..60).flat_map(|site| (0..4).map(move |seed| (site, seed))) {
            let disk = MemoryDisk::new();
            disk.fail(operation, site, Fault::Broken);
            let Ok(mut driver) = Driver::new(&disk) else {
                continue;
            };
            if run(&mut driver).is_ok() {
                break;
            }
            driver.crash(site + 100 * seed).check();
        }
    }
}

#[test]
fn full_disk_poisons_wal_and_restart_with_free_space_recovers() {
    let disk = MemoryDisk::new();
    disk.set_capacity(Some(3 * 4096));
    let mut driver = Driver::new(&disk).unwrap();
    let error = loop {
        if let Err(error) = driver.apply(&Op::Append(vec![900])) {
            break error;
        }
        driver.apply(&Op::Sync).unwrap();
    };
    assert!(error.is_disk_full(), "{error}");
    assert_poisoned(&mut driver, &error);
    let disk = disk.kill();
    disk.set_capacity(None);
    let mut driver = Driver::open(&disk, &driver.states, driver.term).unwrap();
    driver.append_and_sync(vec![900]);
    driver.check();
}

#[test]
fn failed_read_is_reported_without_poisoning_wal() {
    let mut driver = driver();
    driver.append_and_sync(vec![900; 8]);
    driver.disk.fail(Operation::Read, 1, Fault::Broken);
    let result = driver.wal.reader().read(range(0, 1), 1);
    assert_err!(result, WalError::Io { doing: "read", .. });
    driver.apply(&Op::Append(vec![1])).unwrap();
    driver.check();
}

/// Asserts that every operation returns `error` without writing to or syncing the disk.
fn assert_poisoned(driver: &mut Driver, error: &WalError) {
    let writes = driver.disk.count(Operation::Write);
    let syncs = driver.disk.count(Operation::Sync);
    let next = driver.state().last.map_or(0, |last| last.index.0 + 1);
    let results = [
        driver.wal.sync(),
        driver.wal.append(vec![entry(next, 99, 1)]),
        driver.wal.save_vote(Bytes::from_static(b"v")),
        driver.wal.truncate_after(None),
        driver.wal.purge(entry(next, 99, 1).id),
        driver.wal.reader().read(range(0, 1), 1).map(drop),
    ];
    for result in results {
        assert_eq!(result.unwrap_err().to_string(), error.to_string());
    }
    assert_eq!(driver.disk.count(Operation::Write), writes);
    assert_eq!(driver.disk.count(Operation::Sync), syncs);
}
