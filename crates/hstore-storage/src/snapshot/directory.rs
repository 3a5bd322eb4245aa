//! Names, finds and removes the files in the snapshot directory.
//!
//! File names sort in snapshot order: by index, then by term.

use std::path::{Path, PathBuf};

use hstore_core::id::{LogId, LogIndex, Term};

use super::{SnapshotError, SnapshotHeader, SnapshotReader};
use crate::disk::{Disk, remove_large};

const SUFFIX: &str = ".snap";
/// The suffix of a file that is still being written or received.
pub(super) const TEMPORARY_SUFFIX: &str = ".tmp";
/// The width of each zero-padded number in a file name.
const DIGITS: usize = 20;

/// The result of searching for the newest snapshot.
#[derive(Debug, Default)]
pub struct Newest {
    /// The newest snapshot that passed verification.
    pub snapshot: Option<(PathBuf, SnapshotHeader)>,
    /// Newer snapshots that are damaged, with their errors.
    pub damaged: Vec<(PathBuf, SnapshotError)>,
}

/// Returns the file name for a snapshot whose last entry is `last`.
pub fn file_name(last: LogId) -> String {
    format!("{:020}-{:020}{SUFFIX}", last.index.0, last.term.0)
}

/// Parses a snapshot file name. Returns `None` for any other name.
pub fn parse_file_name(name: &str) -> Option<(LogIndex, Term)> {
    let (index, term) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    Some((LogIndex(parse_number(index)?), Term(parse_number(term)?)))
}

/// Finds the newest valid snapshot, verifying the entire file. Damaged files are skipped and
/// reported. A file in a newer format is an error, because skipping it would roll back the state.
pub fn newest_valid(disk: &dyn Disk, dir: &Path) -> Result<Newest, SnapshotError> {
    newest(disk, dir, SnapshotReader::verify)
}

/// Like [`newest_valid`], but verifies only the header and footer. This is enough to learn the last
/// included entry, but not to rebuild a store.
pub fn newest_unverified(disk: &dyn Disk, dir: &Path) -> Result<Newest, SnapshotError> {
    newest(disk, dir, |reader| Ok(reader.header().clone()))
}

/// Removes all but the newest `keep` snapshots and returns the number removed. Skips files for
/// which `is_unused` is false, because removal would truncate them under their readers.
pub fn remove_older(
    disk: &dyn Disk,
    dir: &Path,
    keep: usize,
    is_unused: impl Fn(&Path) -> bool,
) -> Result<usize, SnapshotError> {
    let mut names: Vec<String> = snapshots(disk, dir)?;
    names.truncate(names.len().saturating_sub(keep));
    names.retain(|name| is_unused(&dir.join(name)));
    remove(disk, dir, &names)
}

/// Removes leftover temporary files. Call only at startup, when no writer or receiver is active.
pub fn remove_unfinished(disk: &dyn Disk, dir: &Path) -> Result<usize, SnapshotError> {
    let mut names = list(disk, dir)?;
    names.retain(|name| name.ends_with(TEMPORARY_SUFFIX));
    remove(disk, dir, &names)
}

fn newest(
    disk: &dyn Disk,
    dir: &Path,
    check: impl Fn(SnapshotReader) -> Result<SnapshotHeader, SnapshotError>,
) -> Result<Newest, SnapshotError> {
    let mut result = Newest::default();
    for name in snapshots(disk, dir)?.into_iter().rev() {
        let path = dir.join(&name);
        match SnapshotReader::open(disk, &path).and_then(&check) {
            Ok(header) if file_name(header.last) == name => {
                result.snapshot = Some((path, header));
                break;
            }
            Ok(_) => {
                let reason = "the file name does not match the header";
                let error = SnapshotError::damaged(&path, 0, reason);
                result.damaged.push((path, error));
            }
            Err(error @ SnapshotError::Damaged { .. }) => result.damaged.push((path, error)),
            Err(error) => return Err(error),
        }
    }
    Ok(result)
}

/// Returns the snapshot file names, oldest first. A missing directory counts as empty.
pub fn snapshots(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, SnapshotError> {
    let mut names = list(disk, dir)?;
    names.retain(|name| parse_file_name(name).is_some());
    Ok(names)
}

fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, SnapshotError> {
    let io_error = |error| SnapshotError::io("list", dir, error);
    if disk.exists(dir).map_err(io_error)? {
        disk.list(dir).map_err(io_error)
    } else {
        Ok(Vec::new())
    }
}

fn remove(disk: &dyn Disk, dir: &Path, names: &[String]) -> Result<usize, SnapshotError> {
    remove_large(disk, dir, names)
        .map_err(|error| SnapshotError::io("remove old files from", dir, error))?;
    Ok(names.len())
}

fn parse_number(digits: &str) -> Option<u64> {
    let is_valid = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then(|| digits.parse().ok())?
}
