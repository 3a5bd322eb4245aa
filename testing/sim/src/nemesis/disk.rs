//! Disk faults. A node stops when its disk fails, and the operator restarts it.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hstore_storage::disk::memory::{Fault, MemoryDisk, Operation};
use hstore_storage::disk::{Disk, OpenMode};
use rand::RngExt;
use rand::rngs::StdRng;

use super::process::terminate;
use super::{FaultEvent, Kind, Nemesis};
use crate::world::data_dir;

/// Downtime of a process that is restarted to trigger a fault.
const RESTART_DELAY: Duration = Duration::from_millis(50);

pub(crate) const SECTOR_BYTES: u64 = 512;

/// Injects a disk fault and returns whether it had an effect.
pub(super) async fn inject(
    nemesis: &Nemesis,
    event: &FaultEvent,
    host: usize,
    rng: &mut StdRng,
) -> bool {
    let nth = u64::from(rng.random_range(1..=event.strength.div_ceil(8)));
    match event.kind {
        Kind::ReadFails => {
            // A healthy node rarely reads, so this may need a restart.
            fail_operation(nemesis, event, host, Operation::Read, nth, rng).await
        }
        Kind::WriteFails => fail_operation(nemesis, event, host, Operation::Write, nth, rng).await,
        Kind::SyncFails => fail_operation(nemesis, event, host, Operation::Sync, nth, rng).await,
        Kind::FolderFails => {
            let operation = if rng.random_bool(0.5) {
                Operation::Folder
            } else {
                Operation::SyncFolder
            };
            fail_operation(nemesis, event, host, operation, 1, rng).await
        }
        Kind::Full => fill_disk(nemesis, event, host, rng).await,
        Kind::SlowDisk => {
            let latency = nemesis.world.disk_latency(host);
            let millis = u64::from(event.strength);
            latency.slow(
                Duration::from_millis(millis / 2),
                Duration::from_millis(millis * 5 + 2),
            );
            nemesis.wait_out(event).await;
            latency.fast();
            true
        }
        Kind::StuckDisk => {
            let latency = nemesis.world.disk_latency(host);
            let generation = nemesis.world.generation(host);
            latency.stall();
            nemesis.wait_out(event).await;
            if nemesis.world.generation(host) == generation {
                latency.resume();
            }
            true
        }
        Kind::FlipBits => flip_bits(nemesis, event, host, rng).await,
        Kind::TornWrite => torn_write(nemesis, event, host, rng).await,
        _ => false,
    }
}

/// Makes the `nth` next operation of a kind fail and waits until the node hits it.
async fn fail_operation(
    nemesis: &Nemesis,
    event: &FaultEvent,
    host: usize,
    operation: Operation,
    nth: u64,
    rng: &mut StdRng,
) -> bool {
    let disk = nemesis.world.disk(host);
    let generation = nemesis.world.generation(host);
    let before = disk.count(operation);
    let fault = if event.strength.is_multiple_of(2) {
        Fault::Broken
    } else {
        Fault::Full
    };
    disk.fail(operation, nth, fault);
    // Directories rarely change, so wait longer than the fault's nominal duration.
    let mut polls_left = 400;
    while polls_left > 0 && !nemesis.is_stopped() {
        nemesis.wait_ms(25).await;
        polls_left -= 1;
        if polls_left % 80 == 0 {
            // Write enough for a new segment or snapshot, which causes directory operations.
            nemesis
                .clients
                .burst(host, 8, 24 * 1024, rng.random())
                .await;
        }
        // A node that hits the fault exits, which resets the disk's counters.
        if nemesis.world.generation(host) != generation || disk.count(operation) >= before + nth {
            return true;
        }
    }
    operation == Operation::Read && fail_startup_read(nemesis, host, fault).await
}

/// Restarts a node and fails its first read. Returns whether it read in time.
async fn fail_startup_read(nemesis: &Nemesis, host: usize, fault: Fault) -> bool {
    if nemesis.is_stopped() {
        return false;
    }
    terminate(nemesis, host, RESTART_DELAY, false);
    let disk = nemesis.world.disk(host);
    disk.fail(Operation::Read, 1, fault);
    let mut polls_left = 40;
    while polls_left > 0 && !nemesis.is_stopped() && disk.count(Operation::Read) == 0 {
        nemesis.wait(RESTART_DELAY).await;
        polls_left -= 1;
    }
    disk.count(Operation::Read) > 0
}

/// Caps the disk just above its current usage and writes until the node runs out of space.
async fn fill_disk(nemesis: &Nemesis, event: &FaultEvent, host: usize, rng: &mut StdRng) -> bool {
    let world = &nemesis.world;
    let free_bytes = rng.random_range(0..32 * 1024);
    let capacity = Some(used_bytes(&world.disk(host)) + free_bytes);
    world.disk(host).set_capacity(capacity);
    let generation = world.generation(host);
    for _ in 0..8 {
        if world.generation(host) != generation || nemesis.is_stopped() {
            break;
        }
        nemesis.clients.burst(host, 10, 4096, rng.random()).await;
        nemesis.wait_ms(200).await;
    }
    let is_short = world
        .node(host)
        .is_some_and(|it| it.disk_problem().is_some());
    let had_effect = is_short || world.generation(host) != generation;
    // The disk stays full for a while, so a restart may fail too.
    nemesis.wait_out(event).await;
    // Fetch the disk again: a crash replaces the handle but keeps the capacity.
    world.disk(host).set_capacity(None);
    had_effect
}

fn used_bytes(disk: &MemoryDisk) -> u64 {
    files(disk).iter().map(|(_path, len)| len).sum()
}

/// Returns the files in the data directory with their lengths.
fn files(disk: &MemoryDisk) -> Vec<(PathBuf, u64)> {
    let mut entries = Vec::new();
    for dir in [
        data_dir(),
        data_dir().join("wal"),
        data_dir().join("snapshots"),
        data_dir().join("snapshots/segments"),
    ] {
        let Ok(names) = disk.list(&dir) else {
            continue;
        };
        for name in names {
            let path = dir.join(name);
            if let Ok(file) = disk.open(&path, OpenMode::Read)
                && let Ok(len) = file.len()
            {
                entries.push((path, len));
            }
        }
    }
    entries
}

/// Stops a node, and removes or truncates one of its files, or corrupts a part or makes it unreadable.
async fn flip_bits(nemesis: &Nemesis, event: &FaultEvent, host: usize, rng: &mut StdRng) -> bool {
    let world = &nemesis.world;
    if !nemesis.steward.try_reserve_disk_loss(host) {
        return false;
    }
    let downtime = Duration::from_millis(event.lasts_ms);
    // After a power loss the node starts from its files alone.
    terminate(nemesis, host, downtime, event.strength.is_multiple_of(2));
    let disk = world.disk(host);
    // Segments can far outnumber the other files.
    let segments = segment_files(&disk);
    let is_segment = !segments.is_empty() && rng.random_bool(0.4);
    let targets = if is_segment {
        segments
    } else if rng.random_bool(0.2) {
        let mut small = files(&disk);
        small.retain(|(path, len)| *len > 0 && path.extension().is_none_or(|it| it == "copy"));
        small
    } else {
        damageable_files(&disk)
    };
    let mut had_effect = false;
    if !targets.is_empty() {
        let (path, len) = &targets[rng.random_range(0..targets.len())];
        match rng.random_range(0..8) {
            0 => {
                had_effect = disk.remove_file(path).is_ok();
                world.trace.record(&format!("remove {}", path.display()));
            }
            1 => {
                let len = rng.random_range(0..(*len).max(1));
                let file = disk.open(path, OpenMode::Write);
                had_effect = file.and_then(|file| file.set_len(len)).is_ok();
                world
                    .trace
                    .record(&format!("truncate {} to {len}", path.display()));
            }
            2 | 3 => {
                let offset = rng.random_range(0..(*len).max(1));
                had_effect = disk.make_unreadable(path, offset);
                world
                    .trace
                    .record(&format!("unreadable {} at {offset}", path.display()));
            }
            4 => {
                let start = rng.random_range(0..(*len).max(1)) / SECTOR_BYTES * SECTOR_BYTES;
                had_effect = zero(&disk, path, start..(*len).min(start + SECTOR_BYTES));
                world
                    .trace
                    .record(&format!("zero {} at {start}", path.display()));
            }
            _ => {
                for _ in 0..=event.strength / 20 {
                    let offset = rng.random_range(0..(*len).max(1));
                    had_effect |= disk.flip(path, offset, 1 << rng.random_range(0..8));
                    world
                        .trace
                        .record(&format!("flip {} at {offset}", path.display()));
                }
            }
        }
        if is_segment {
            nemesis.steward.mark_segment_damaged(host, path);
        }
    }
    if had_effect {
        nemesis.steward.mark_damaged(host);
    } else {
        nemesis.steward.release_disk_loss(host);
    }
    nemesis.wait_out(event).await;
    had_effect
}

/// Durably overwrites a part of a file with zeros. Returns whether that succeeded.
pub(crate) fn zero(disk: &MemoryDisk, path: &Path, range: Range<u64>) -> bool {
    let zeros = vec![0; (range.end - range.start) as usize];
    let file = disk.open(path, OpenMode::Write);
    file.is_ok_and(|file| file.write_at(range.start, &zeros).is_ok() && file.sync_data().is_ok())
}

/// Returns the data segments that are not empty, oldest first, with their lengths.
pub(crate) fn segment_files(disk: &MemoryDisk) -> Vec<(PathBuf, u64)> {
    let mut files = files(disk);
    files.retain(|(path, len)| *len > 0 && path.extension().is_some_and(|it| it == "seg"));
    files
}

/// Returns the snapshots and WAL segments, each with the length in which damage is detectable. In
/// the WAL, that excludes the last record, whose damage is indistinguishable from a torn write.
pub(crate) fn damageable_files(disk: &MemoryDisk) -> Vec<(PathBuf, u64)> {
    files(disk)
        .into_iter()
        .filter_map(|(path, len)| {
            if path.extension()? == "snap" {
                return Some((path, len));
            }
            if path.extension()? == "wal" {
                let durable = durable_len(disk, &path, len);
                return (durable > 0).then_some((path, durable));
            }
            None
        })
        .collect()
}

/// Returns the durable length of a WAL segment according to its last intact record.
///
/// Damage within that length cannot be mistaken for a torn tail, because the record follows it.
/// Later bytes may belong to an incomplete batch or to a previous use of a recycled file.
fn durable_len(disk: &MemoryDisk, path: &Path, len: u64) -> u64 {
    let segment = path
        .file_stem()
        .and_then(|stem| stem.to_str()?.parse().ok());
    let mut bytes = vec![0; len as usize];
    let read = disk
        .open(path, OpenMode::Read)
        .and_then(|file| file.read_at(0, &mut bytes));
    let (Some(segment), Ok(_read)) = (segment, read) else {
        return 0;
    };
    let offsets = (0..bytes.len()).step_by(8).rev();
    let mut marks = offsets.filter_map(|offset| durable_mark(&bytes, segment, offset));
    marks.next().unwrap_or(0)
}

/// Returns the durable length stored in the record at `offset`, if an intact record starts there.
/// Its checksum, length, segment number (followed by the salt), offset and durable mark are at
/// bytes 0, 4, 8, 16 and 20 (docs/formats.md).
fn durable_mark(bytes: &[u8], segment: u64, offset: usize) -> Option<u64> {
    const HEADER_BYTES: usize = 56;
    let field = |start: usize| {
        Some(u32::from_le_bytes(
            *bytes.get(offset + start..)?.first_chunk()?,
        ))
    };
    if u64::from(field(8)?) != segment || field(16)? as usize != offset {
        return None;
    }
    let end = offset + HEADER_BYTES + (field(4)? as usize).next_multiple_of(8);
    let is_intact = field(0)? == crc32c::crc32c(bytes.get(offset + 4..end)?);
    is_intact.then_some(u64::from(field(20)?))
}

/// Cuts the power in the middle of a disk operation.
async fn torn_write(nemesis: &Nemesis, event: &FaultEvent, host: usize, rng: &mut StdRng) -> bool {
    let world = &nemesis.world;
    let disk = world.disk(host);
    let generation = world.generation(host);
    disk.cut_power_after(u64::from(rng.random_range(0..=event.strength)));
    let mut polls_left = 400;
    while !disk.is_offline() && polls_left > 0 && !nemesis.is_stopped() {
        nemesis.wait_ms(10).await;
        polls_left -= 1;
    }
    if world.generation(host) != generation {
        // The process has already ended.
        return disk.is_offline();
    }
    let had_effect = disk.is_offline();
    terminate(nemesis, host, Duration::from_millis(event.lasts_ms), true);
    had_effect
}
