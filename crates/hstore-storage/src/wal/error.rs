//! WAL errors.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::file_names::segment_name;

use hstore_core::id::LogIndex;

/// An error from a WAL operation. Cheap to clone, because every call after a failed write or sync
/// returns the same error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WalError {
    /// An I/O operation failed. After a failed write or sync, the WAL is unusable.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb phrase.
        doing: &'static str,
        /// The path of the file or directory.
        path: PathBuf,
        /// The underlying error.
        source: Arc<io::Error>,
    },
    /// Synced data is corrupt. Truncating it could lose acknowledged entries.
    #[error("log segment {segment} is damaged at byte {offset}")]
    Corrupt {
        /// The segment's sequence number.
        segment: u64,
        /// The byte offset in the segment.
        offset: u64,
    },
    /// A required segment file is missing.
    #[error("log segment {segment} is missing")]
    Missing {
        /// The segment's sequence number.
        segment: u64,
    },
    /// The segment was written by a newer release.
    #[error("log segment {segment} has format {found}, but this release supports up to {known}")]
    TooNew {
        /// The segment's sequence number.
        segment: u64,
        /// The segment's format version.
        found: u8,
        /// The newest supported format version.
        known: u8,
    },
    /// An appended entry does not directly follow the previous one.
    #[error("log entry {found} is out of sequence: expected {expected}")]
    Gap {
        /// The next index of the log.
        expected: LogIndex,
        /// The index of the rejected entry.
        found: LogIndex,
    },
    /// An entry or vote exceeds its size limit.
    #[error("a log record of {bytes} bytes is too large (at most {max})")]
    TooLarge {
        /// The payload size.
        bytes: u64,
        /// The maximum payload size.
        max: u64,
    },
    /// The requested entry has been purged.
    #[error("log entry {index} was purged")]
    Purged {
        /// The first requested index.
        index: LogIndex,
    },
}

impl WalError {
    pub(super) fn io(doing: &'static str, path: &Path, source: io::Error) -> Self {
        WalError::Io {
            doing,
            path: path.into(),
            source: Arc::new(source),
        }
    }

    pub(super) fn is_damage(&self) -> bool {
        matches!(self, WalError::Corrupt { .. } | WalError::Missing { .. })
    }

    /// Returns the name of the damaged or missing file and the offset in it, if that is the error.
    pub fn damage(&self) -> Option<(String, u64)> {
        match *self {
            WalError::Corrupt { segment, offset } => Some((segment_name(segment), offset)),
            WalError::Missing { segment } => Some((segment_name(segment), 0)),
            _ => None,
        }
    }

    /// Returns whether the error was caused by a full disk or an exceeded disk quota.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, WalError::Io { source, .. } if crate::disk::is_full(source))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::SnapshotError;

    #[test]
    fn exceeded_quota_counts_as_full_disk() {
        let path = Path::new("/file");
        let kind = io::ErrorKind::QuotaExceeded;
        assert!(WalError::io("write", path, kind.into()).is_disk_full());
        assert!(SnapshotError::io("write", path, kind.into()).is_disk_full());
    }
}
