//! The empty file whose name records the newest segment. Without it, a log that has lost that
//! segment would look like one that ends earlier.
//!
//! Invariant: the marker names a segment only once the head of that segment is durable.

use std::io;
use std::path::Path;

use hstore_core::injected_bugs::{self, Bug};

use super::WalError;
use super::file_names::marker_name;
use crate::disk::{Disk, OpenMode};

/// Durably moves the marker from segment `from` to `to`, or creates it if there is none.
pub(super) fn advance(disk: &dyn Disk, dir: &Path, from: u64, to: u64) -> Result<(), WalError> {
    let path = dir.join(marker_name(to));
    // Unlike a new file, a rename needs no free space.
    let moved = match disk.rename(&dir.join(marker_name(from)), &path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            disk.open(&path, OpenMode::Create).map(drop)
        }
        moved => moved,
    };
    moved.map_err(|error| WalError::io("create", &path, error))?;
    if injected_bugs::is_enabled(Bug::SegmentFolderNotSynced) {
        return Ok(());
    }
    disk.sync_dir(dir)
        .map_err(|error| WalError::io("sync", dir, error))
}
