//! Removes the cluster's keys from the snapshot directory of a stopped node.
//!
//! Invariant: no file is removed until the snapshot that replaces it is durable.

use std::path::Path;
use std::sync::Arc;

use super::StoreFault;
use super::initial_snapshot::read_state;
use super::metadata::encode_state;
use super::snapshot_parts::{self, Part, PartReader};
use crate::disk::Disk;
use crate::snapshot::{self, SnapshotError, SnapshotReader, SnapshotWriter};

/// Replaces the snapshot at `path`, the newest in `dir`, with one that has the state of a backup,
/// and removes every other snapshot file. The segments hold no state, and stay as they are.
pub fn remove_secrets(disk: &Arc<dyn Disk>, dir: &Path, path: &Path) -> Result<(), StoreFault> {
    let reader = SnapshotReader::open(&**disk, path)?;
    let header = reader.header().clone();
    let create = if reader.is_manifest() {
        SnapshotWriter::create_manifest
    } else {
        SnapshotWriter::create_offline
    };
    let mut parts = PartReader::new(reader);
    let state = read_state(&mut parts)?;
    let machine = state.machine.encode_backup_state();
    let state = encode_state(
        state.applied,
        &state.membership,
        machine,
        header.revision,
        &[],
    );
    let mut writer = create(Arc::clone(disk), dir, &header)?;
    snapshot_parts::write(&mut writer, &Part::State(state))?;
    while let Some(part) = parts.next()? {
        snapshot_parts::write(&mut writer, &part)?;
    }
    writer.finish()?;

    snapshot::remove_older(&**disk, dir, 1, |_path| true)?;
    snapshot::remove_unfinished(&**disk, dir)?;
    let copy = dir.join(snapshot::COPY);
    let failed = |error| SnapshotError::io("remove", &copy, error);
    if disk.exists(&copy).map_err(failed)? {
        disk.remove_file(&copy).map_err(failed)?;
    }
    disk.sync_dir(dir).map_err(failed)?;
    snapshot::repair_from_copy(&**disk, dir)?;
    Ok(())
}
