//! Errors from reading an etcd snapshot or data directory.

use std::io;
use std::path::PathBuf;

use hstore_core::error::ErrorCode;
use hstore_storage::store::StoreFault;

/// An error from reading or converting an etcd snapshot or data directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is corrupt or truncated.
    #[error("etcd snapshot {} is damaged: {reason}", path.display())]
    Damaged {
        /// The path of the file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// The file is intact, but it is not from a supported etcd version or exceeds a limit.
    #[error("cannot use {}: {reason}", path.display())]
    Unsupported {
        /// The path of the file.
        path: PathBuf,
        /// The cause and the remedy.
        reason: String,
    },
    /// Writing the converted snapshot failed.
    #[error(transparent)]
    Store(#[from] StoreFault),
    /// A file in a data directory is corrupt or missing, or does not belong to the others.
    #[error(
        "etcd's data in {} is damaged: {reason}; use the directory of another member, or restore \
         a snapshot",
        path.display()
    )]
    DamagedDirectory {
        /// The path of the file or directory.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// Another process has locked the database of a data directory.
    #[error("{} is locked by another process; stop etcd first", path.display())]
    Locked {
        /// The path of the database.
        path: PathBuf,
    },
}

impl Error {
    /// Returns the error code to report.
    pub fn code(&self) -> ErrorCode {
        match self {
            Error::Io { .. } | Error::Unsupported { .. } => ErrorCode::FileUnusable,
            Error::Damaged { .. } | Error::DamagedDirectory { .. } => ErrorCode::DataCorrupt,
            Error::Locked { .. } => ErrorCode::DataInUse,
            Error::Store(fault) => fault.code(),
        }
    }
}
