//! Store errors.

use std::path::PathBuf;

use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, LogIndex};

use crate::engine::EngineFault;
use crate::snapshot::SnapshotError;

/// A failure of an open store. Most are fatal: the node stops, and the next startup verifies or
/// rebuilds the store.
#[derive(Debug, thiserror::Error)]
pub enum StoreFault {
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
    /// A block or snapshot is corrupt.
    #[error("the store is damaged: {what}")]
    Damaged {
        /// A human-readable description of the corruption.
        what: String,
    },
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] EngineFault),
    /// An earlier operation failed, so the in-memory state may no longer match the log.
    #[error("the store is unusable after an earlier failure")]
    Failed,
    /// A snapshot was requested before any entry was applied.
    #[error("no log entry has been applied yet")]
    NothingApplied,
    /// A log entry does not directly follow the last applied entry.
    #[error("entry {found} is out of order: the last applied entry is {applied}")]
    OutOfOrder {
        /// The last applied index.
        applied: LogIndex,
        /// The index of the rejected entry.
        found: LogIndex,
    },
    /// A snapshot was installed during a walk over the records. The store is healthy, and the
    /// caller may retry.
    #[error("a snapshot was installed during the operation")]
    Replaced,
    /// The requester canceled the snapshot.
    #[error("the snapshot request was canceled")]
    Unwanted,
    /// A snapshot file could not be written or read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl StoreFault {
    /// Returns the stable error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            StoreFault::Closed => ErrorCode::ShuttingDown,
            StoreFault::Damaged { .. } => ErrorCode::DataCorrupt,
            StoreFault::Engine(fault) => fault.code(),
            StoreFault::Failed
            | StoreFault::NothingApplied
            | StoreFault::OutOfOrder { .. }
            | StoreFault::Replaced
            | StoreFault::Unwanted => ErrorCode::Internal,
            StoreFault::Snapshot(error) => snapshot_code(error),
        }
    }

    /// Returns whether stored data is corrupt, missing or unreadable.
    pub fn is_damage(&self) -> bool {
        match self {
            StoreFault::Engine(EngineFault::Io { source, .. }) => crate::scrub::is_damage(source),
            fault => fault.code() == ErrorCode::DataCorrupt,
        }
    }

    pub(crate) fn damaged(message: impl Into<String>) -> StoreFault {
        StoreFault::Damaged {
            what: message.into(),
        }
    }
}

/// An error from opening or rebuilding a store, or from loading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The store cannot be rebuilt because the log was purged beyond the newest valid snapshot.
    #[error(
        "the log was purged up to {purged}, beyond the newest valid snapshot ({})",
        snapshot.map_or_else(|| "none".to_owned(), |index| format!("index {index}"))
    )]
    Gap {
        /// The last purged index.
        purged: LogIndex,
        /// The last index of the newest valid snapshot, if any.
        snapshot: Option<LogIndex>,
    },
    /// A snapshot belongs to another cluster.
    #[error("snapshot {} belongs to cluster {found}, expected {expected}", path.display())]
    ForeignSnapshot {
        /// The snapshot file.
        path: PathBuf,
        /// The cluster ID in the snapshot header.
        found: ClusterId,
        /// The cluster ID of this data directory.
        expected: ClusterId,
    },
    /// Reading or rebuilding the store failed.
    #[error(transparent)]
    Fault(#[from] StoreFault),
}

impl StoreError {
    /// Returns the stable error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            StoreError::Gap { .. } => ErrorCode::DataCorrupt,
            StoreError::ForeignSnapshot { .. } => ErrorCode::ClusterMismatch,
            StoreError::Fault(fault) => fault.code(),
        }
    }
}

impl From<EngineFault> for StoreError {
    fn from(fault: EngineFault) -> StoreError {
        StoreError::Fault(fault.into())
    }
}

impl From<SnapshotError> for StoreError {
    fn from(error: SnapshotError) -> StoreError {
        StoreError::Fault(error.into())
    }
}

fn snapshot_code(error: &SnapshotError) -> ErrorCode {
    match error {
        SnapshotError::Io { source, .. } => crate::disk::io_code(source),
        SnapshotError::Foreign { .. } => ErrorCode::FileUnusable,
        SnapshotError::TooNew { .. } => ErrorCode::FormatTooNew,
        SnapshotError::Damaged { .. } => ErrorCode::DataCorrupt,
        SnapshotError::ChunkTooLarge { .. }
        | SnapshotError::ReservedKind { .. }
        | SnapshotError::Gap { .. } => ErrorCode::Internal,
    }
}
