//! Verifies the files of a running node in small steps, and keeps copies of damaged ones.
//!
//! Invariants:
//! - A scrub never changes a file, and holds no lock or reference that delays its removal.
//! - Bytes come from the device: reads bypass the page cache, or follow an eviction from it.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::disk::{Disk, OpenMode, SYNC_BYTES, is_unreadable};
use crate::snapshot::{SnapshotError, SnapshotReader};

/// The approximate number of bytes that one step verifies.
pub const STEP_BYTES: u32 = 1 << 20;

/// The number of copies that [`keep_copy`] retains.
const COPIES_MAX: usize = 4;

/// The size limit of one copy.
const COPY_BYTES_MAX: u64 = 64 << 20;

/// The disk space that a copy must leave free for the repair.
const COPY_RESERVE_BYTES: u64 = 256 << 20;

/// An incremental verification.
pub trait Scrub: Send {
    /// Verifies about [`STEP_BYTES`] and returns the exact number, or `None` at the end. After an
    /// error, the next step continues with the next file, if any.
    fn step(&mut self) -> Result<Option<u64>, ScrubError>;
}

/// The reason a step of a [`Scrub`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScrubError {
    /// Stored data is corrupt, missing or unreadable.
    #[error("{message}")]
    Damaged {
        /// The file and the offset of the damage, if known.
        location: Option<(PathBuf, u64)>,
        /// A human-readable description.
        message: String,
    },
    /// The data could not be checked, for example for lack of file descriptors.
    #[error("{0}")]
    Failed(String),
}

impl ScrubError {
    pub(crate) fn damaged(path: &Path, offset: u64) -> ScrubError {
        ScrubError::Damaged {
            location: Some((path.into(), offset)),
            message: format!("{} is damaged at byte {offset}", path.display()),
        }
    }

    pub(crate) fn io(path: &Path, error: &io::Error) -> ScrubError {
        let message = format!("cannot read {}: {error}", path.display());
        if is_damage(error) {
            let location = Some((path.into(), 0));
            ScrubError::Damaged { location, message }
        } else {
            ScrubError::Failed(message)
        }
    }
}

/// Returns whether a read error means that the data is lost.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) || is_unreadable(error)
}

/// Verifies one snapshot file. The caller must disregard an error if the file has been superseded
/// and removed in the meantime.
pub struct SnapshotScrub {
    path: PathBuf,
    /// `None` at the end.
    reader: Option<Result<SnapshotReader, SnapshotError>>,
}

impl SnapshotScrub {
    /// Opens the file at `path`.
    pub fn new(disk: &dyn Disk, path: PathBuf) -> SnapshotScrub {
        if let Ok(file) = disk.open(&path, OpenMode::Read) {
            file.evict(0, file.len().unwrap_or(0));
        }
        let reader = Some(SnapshotReader::open(disk, &path));
        SnapshotScrub { path, reader }
    }

    fn advance(&mut self, mut reader: SnapshotReader) -> Result<u64, SnapshotError> {
        let mut bytes = 0;
        while let Some(chunk) = reader.next_chunk()? {
            bytes += chunk.payload.len() as u64;
            if bytes >= STEP_BYTES.into() {
                self.reader = Some(Ok(reader));
                break;
            }
        }
        Ok(bytes)
    }
}

impl Scrub for SnapshotScrub {
    fn step(&mut self) -> Result<Option<u64>, ScrubError> {
        let reader = self.reader.take();
        let bytes = reader.map(|reader| self.advance(reader?)).transpose();
        bytes.map_err(|error| match error {
            SnapshotError::Io { source, .. } => ScrubError::io(&self.path, &source),
            SnapshotError::Damaged { offset, .. } => ScrubError::damaged(&self.path, offset),
            // This release wrote or accepted the file, so its format is not too new.
            _ => ScrubError::damaged(&self.path, 0),
        })
    }
}

/// Copies a damaged file to `dir` and returns the path of the copy, which is named
/// `NUMBER-FILE`. Of a file above 64 MiB, only the part from `offset` on is copied, to
/// `NUMBER-FILE.from-OFFSET`. Only the newest four copies are kept.
pub fn keep_copy(disk: &dyn Disk, dir: &Path, path: &Path, offset: u64) -> io::Result<PathBuf> {
    let source = disk.open(path, OpenMode::Read)?;
    let len = source.len()?;
    let mut name = path.file_name().unwrap_or_default().display().to_string();
    let start = if len > COPY_BYTES_MAX {
        name = format!("{name}.from-{offset}");
        offset
    } else {
        0
    };
    let end = len.min(start + COPY_BYTES_MAX);
    disk.create_dir_all(dir)?;
    if disk.free_bytes(dir)? < COPY_RESERVE_BYTES + end.saturating_sub(start) {
        return Err(ErrorKind::StorageFull.into());
    }
    let number_of = |name: &String| name.split_once('-')?.0.parse::<u32>().ok();
    let mut copies = disk.list(dir)?;
    copies.retain(|name| number_of(name).is_some());
    let number = copies.last().and_then(number_of).unwrap_or(0);
    for old in copies.iter().rev().skip(COPIES_MAX - 1) {
        disk.remove_file(&dir.join(old))?;
    }
    let target = dir.join(format!("{:010}-{name}", number.saturating_add(1)));
    let copy = disk.open(&target, OpenMode::Create)?;
    let mut buffer = vec![0; SYNC_BYTES as usize];
    for from in (start..end).step_by(buffer.len()) {
        let chunk = &mut buffer[..SYNC_BYTES.min(end - from) as usize];
        // An unreadable range becomes a hole.
        if source.read_exact_at(from, chunk).is_ok() && chunk.iter().any(|byte| *byte != 0) {
            copy.write_at(from - start, chunk)?;
            copy.sync_data()?;
        }
    }
    copy.set_len(end.saturating_sub(start))?;
    Ok(target)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::disk::memory::MemoryDisk;

    #[test]
    fn only_lost_data_counts_as_damage() {
        let io_error = 5;
        let too_many_files = 24;
        assert!(is_damage(&io::Error::from_raw_os_error(io_error)));
        assert!(is_damage(&ErrorKind::NotFound.into()));
        assert!(!is_damage(&io::Error::from_raw_os_error(too_many_files)));
        assert!(!is_damage(&ErrorKind::PermissionDenied.into()));
    }

    #[test]
    fn copies_are_bounded_and_leave_space_for_the_repair() {
        let disk = MemoryDisk::new();
        let dir = Path::new("/kept");
        let path = Path::new("/wal/a");
        disk.create_dir_all(Path::new("/wal")).unwrap();
        let file = disk.open(path, OpenMode::Create).unwrap();
        file.write_at(0, b"damaged").unwrap();
        let copies = [0; 6].map(|_| keep_copy(&disk, dir, path, 3).unwrap());
        let kept = disk.list(dir).unwrap();
        assert!(
            kept.iter()
                .map(|name| dir.join(name))
                .eq(copies[2..].to_vec())
        );
        let copy = disk.open(&copies[5], OpenMode::Read).unwrap();
        let mut bytes = [0; 7];
        copy.read_exact_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"damaged");

        disk.set_capacity(Some(COPY_RESERVE_BYTES));
        let error = keep_copy(&disk, dir, path, 3).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
    }
}
