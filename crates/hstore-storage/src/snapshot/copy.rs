//! Keeps a second copy of the newest snapshot file, if that is a manifest or small.
//!
//! Invariant: the copy never replaces a valid snapshot, and is never used beside a newer one.

use std::io;
use std::path::{Path, PathBuf};

use hstore_core::injected_bugs::Bug;

use super::{SnapshotError, SnapshotHeader, SnapshotReader, file_name, newest_unverified};
use crate::disk::{Disk, read_file, write_file};

pub(crate) const COPY: &str = "newest.copy";

/// A larger full snapshot is not copied. A node soon replaces it with a manifest.
const FULL_BYTES_MAX: u64 = 4 << 20;

/// Restores the newest snapshot from its copy, or the copy from the snapshot. Returns the path of
/// the snapshot if it was restored. Nothing else may write a snapshot meanwhile.
pub fn repair_from_copy(disk: &dyn Disk, dir: &Path) -> Result<Option<PathBuf>, SnapshotError> {
    let newest = newest_unverified(disk, dir)?.snapshot;
    let copy = dir.join(COPY);
    if let Some(header) = verify(disk, &copy)?
        && let path = dir.join(file_name(header.last))
        && newest.as_ref().is_none_or(|(newest, _)| *newest <= path)
        && verify(disk, &path)?.is_none()
    {
        return duplicate(disk, &copy, &path).map(|()| Some(path));
    }
    if let Some((path, _header)) = newest {
        let reader = SnapshotReader::open(disk, &path)?;
        if (reader.is_manifest() || reader.len_bytes() <= FULL_BYTES_MAX)
            && verify(disk, &path)?.is_some()
        {
            save_copy(disk, &path)?;
        }
    }
    Ok(None)
}

/// Durably copies the valid snapshot at `path`, unless the disk is full.
pub(crate) fn save_copy(disk: &dyn Disk, path: &Path) -> Result<(), SnapshotError> {
    if Bug::SnapshotFolderNotSynced.is_enabled() {
        // Writing the copy would sync the directory.
        return Ok(());
    }
    match duplicate(disk, path, &path.with_file_name(COPY)) {
        Err(error) if error.is_disk_full() => Ok(()),
        result => result,
    }
}

fn duplicate(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), SnapshotError> {
    let bytes = read_file(disk, from, u64::MAX);
    let bytes = bytes.map_err(|error| SnapshotError::io("read", from, error))?;
    if read_file(disk, to, bytes.len() as u64 + 1).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    write_file(disk, to, &bytes).map_err(|error| SnapshotError::io("write", to, error))
}

/// Returns the header of a snapshot, or `None` if the file is damaged or missing.
fn verify(disk: &dyn Disk, path: &Path) -> Result<Option<SnapshotHeader>, SnapshotError> {
    match SnapshotReader::open(disk, path).and_then(SnapshotReader::verify) {
        Err(SnapshotError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            Ok(None)
        }
        Err(error) if error.is_damage() => Ok(None),
        header => header.map(Some),
    }
}
