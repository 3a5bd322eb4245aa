//! The empty files that stay behind when a segment starts: the previous marker, and the name of the
//! recycled spare.
//!
//! `cp -r` fails if a name that it has listed vanishes, and `kubeadm upgrade` runs it on the live
//! directory. A copy needs neither file's contents, so their names are removed rarely and together.
//!
//! Invariant: a marker is removed only once a higher one is durable.

use std::io;
use std::path::Path;

use super::WalError;
use super::file_names::{parse_marker, parse_spare};
use crate::disk::{Disk, OpenMode, is_full};

/// The number of segments between two removals.
const SWEEP_INTERVAL: u64 = 32;

/// Creates an empty file under the name that a spare has just had, unless the disk is full.
pub(super) fn keep_name(disk: &dyn Disk, spare: &Path) -> Result<(), WalError> {
    match disk.open(spare, OpenMode::Create) {
        Err(error) if !is_full(&error) => Err(WalError::io("create", spare, error)),
        _ => Ok(()),
    }
}

/// Removes the leftovers, if that is due at the durably marked segment `newest`. `spares` are in use.
pub(super) fn sweep(
    disk: &dyn Disk,
    dir: &Path,
    newest: u64,
    spares: &[u64],
) -> Result<(), WalError> {
    if !newest.is_multiple_of(SWEEP_INTERVAL) {
        return Ok(());
    }
    let failed = |error| WalError::io("remove empty files from", dir, error);
    for name in disk.list(dir).map_err(failed)? {
        if parse_marker(&name).is_some_and(|sequence| sequence < newest)
            || parse_spare(&name).is_some_and(|sequence| !spares.contains(&sequence))
        {
            match disk.remove_file(&dir.join(name)) {
                // A spare that the WAL has given up is also being removed in the background.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(failed)?,
            }
        }
    }
    Ok(())
}
