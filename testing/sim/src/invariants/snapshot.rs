//! A node's newest snapshot is complete and durable, and covers the log that it has purged. A
//! manifest counts only together with its segments.

use std::collections::BTreeMap;

use hstore_core::id::LogId;
use hstore_storage::disk::memory::{MemoryDisk, Operation};
use hstore_storage::snapshot::{self, SnapshotError, SnapshotReader};
use hstore_storage::store::resolve_manifest;

use super::{ClusterSample, DiskSample};
use crate::world::{World, data_dir};

/// Opens the snapshot from which a node would start, as a full snapshot. Reads count as disk
/// operations, so `disk` must be a private copy.
pub(crate) fn open_newest(disk: &MemoryDisk) -> Result<Option<SnapshotReader>, SnapshotError> {
    let newest = snapshot::newest_valid(disk, &data_dir().join("snapshots"))?.snapshot;
    newest
        .map(|(path, _header)| resolve_manifest(disk, SnapshotReader::open(disk, &path)?))
        .transpose()
}

/// Reads all of that snapshot, and returns the last entry that it covers.
pub(crate) fn verify_newest(disk: &MemoryDisk) -> Result<Option<LogId>, SnapshotError> {
    let header = open_newest(disk)?.map(SnapshotReader::verify).transpose()?;
    Ok(header.map(|header| header.last))
}

/// Describes how a disk lacks the snapshot that its node has reported, or that its log needs.
pub(crate) fn check(world: &World, sample: &ClusterSample, disk: &DiskSample) -> Option<String> {
    let log = disk.log.as_ref().filter(|_| !disk.lost)?.as_ref().ok()?;
    let node = sample.nodes.iter().find(|node| node.at == disk.at);
    let reported = node.and_then(|node| node.status.snapshot);
    let needed = log
        .purged
        .iter()
        .chain(&reported)
        .map(|id| id.index)
        .max()?;
    if log.snapshot.is_some_and(|id| id.index >= needed) {
        return None;
    }
    let found = match verify_newest(&world.disk(disk.at).synced_copy()) {
        Ok(Some(last)) => format!("it ends at entry {}", last.index),
        Ok(None) => "there is none".to_owned(),
        Err(error) => error.to_string(),
    };
    Some(format!(
        "snapshot_durability: host {} needs a synced snapshot up to entry {needed}, but {found}",
        disk.at
    ))
}

/// Finds a segment that is removed too early. The synced files do not show that, and the next
/// manifest hides it within milliseconds.
#[derive(Default)]
pub(crate) struct RemovalChecker {
    /// The number of directory changes on each host at its last check.
    changes: BTreeMap<usize, u64>,
}

impl RemovalChecker {
    /// Checks that the newest snapshot has all of its files. Cheap unless a directory has changed.
    pub(crate) fn check(&mut self, host: usize, disk: &MemoryDisk) -> Option<String> {
        let changes = disk.count(Operation::Folder);
        if self.changes.insert(host, changes) == Some(changes) {
            return None;
        }
        let error = open_newest(&disk.copy()).err()?;
        Some(format!("segment_retention: host {host}: {error}"))
    }
}
