//! The empty files whose names record the newest segment: the highest one counts. Without it, a log
//! that has lost that segment would look like one that ends earlier.
//!
//! Invariant: a marker names a segment only once the head of that segment is durable.

use std::path::Path;

use hstore_core::injected_bugs::Bug;

use super::WalError;
use super::file_names::marker_name;
use crate::disk::{Disk, OpenMode, is_full};

/// Durably marks segment `to`. The marker of `from`, which was marked last, stays as one of
/// the `leftovers`, unless the disk is full.
pub(super) fn advance(disk: &dyn Disk, dir: &Path, from: u64, to: u64) -> Result<(), WalError> {
    let path = dir.join(marker_name(to));
    let marked = match disk.open(&path, OpenMode::Create) {
        // Unlike a new file, a rename needs no free space.
        Err(error) if is_full(&error) => {
            let moved = disk.rename(&dir.join(marker_name(from)), &path);
            moved.map_err(|_| error)
        }
        created => created.map(drop),
    };
    marked.map_err(|error| WalError::io("create", &path, error))?;
    if Bug::SegmentFolderNotSynced.is_enabled() {
        return Ok(());
    }
    disk.sync_dir(dir)
        .map_err(|error| WalError::io("sync", dir, error))
}
