//! Snapshot errors.

use std::{
    io,
    path::{Path, PathBuf},
};

/// An error from writing, reading or receiving a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// An I/O operation failed.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb phrase.
        doing: &'static str,
        /// The path of the file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is corrupt or truncated.
    #[error("{} {} is damaged at byte {offset}: {reason}", file_kind(path), path.display())]
    Damaged {
        /// The path of the file.
        path: PathBuf,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        reason: &'static str,
    },
    /// The file is not an hstore snapshot.
    #[error("{} is not an hstore snapshot", path.display())]
    Foreign {
        /// The path of the file.
        path: PathBuf,
    },
    /// The file was written by a newer release.
    #[error("snapshot {} has format {found}, but this release supports up to {known}", path.display())]
    TooNew {
        /// The path of the file.
        path: PathBuf,
        /// The file's format version.
        found: u8,
        /// The newest supported format version.
        known: u8,
    },
    /// A chunk is longer than the format allows.
    #[error("a snapshot chunk of {bytes} bytes is too large (at most {max})")]
    ChunkTooLarge {
        /// The payload size.
        bytes: usize,
        /// The maximum payload size.
        max: usize,
    },
    /// The chunk kind is reserved by the format.
    #[error("snapshot chunk kind {kind} is reserved")]
    ReservedKind {
        /// The rejected kind.
        kind: u8,
    },
    /// Received data would leave a gap in the file.
    #[error("received snapshot data at offset {found}, expected {expected}")]
    Gap {
        /// The number of bytes received so far.
        expected: u64,
        /// The offset of the rejected data.
        found: u64,
    },
}

fn file_kind(path: &Path) -> &'static str {
    match path.extension() {
        Some(extension) if extension == crate::segment::EXTENSION => "segment",
        _ => "snapshot",
    }
}

impl SnapshotError {
    pub(crate) fn io(doing: &'static str, path: &Path, source: io::Error) -> Self {
        SnapshotError::Io {
            doing,
            path: path.into(),
            source,
        }
    }

    pub(crate) fn read(path: &Path, offset: u64, source: io::Error) -> Self {
        if crate::disk::is_unreadable(&source) {
            return SnapshotError::damaged(path, offset, "the disk cannot read it");
        }
        SnapshotError::io("read", path, source)
    }

    pub(crate) fn damaged(path: &Path, offset: u64, reason: &'static str) -> Self {
        SnapshotError::Damaged {
            path: path.into(),
            offset,
            reason,
        }
    }

    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, SnapshotError::Damaged { .. })
    }

    /// Returns whether the error was caused by a full disk or an exceeded disk quota.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, SnapshotError::Io { source, .. } if crate::disk::is_full(source))
    }
}
