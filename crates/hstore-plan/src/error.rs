//! The reasons that a plan cannot be made, or stops early.

use std::io;

use bytes::Bytes;
use hstore_client::{Error, ErrorCode, KeyRange, Revision};
use hstore_term::escape;

/// An error of a plan. Its message names the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// A server or connection error.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// The history was compacted while the plan was reading it.
    #[error("revision {0} was compacted while it was being read; start again")]
    Compacted(Revision),
    /// A key was written after the preview.
    #[error("another client has changed one of the keys; start again to see the new plan")]
    Conflict,
    /// The caller has stopped the plan.
    #[error("interrupted; start again to finish it")]
    Interrupted,
    /// The source of a copy or a move is empty.
    #[error("{}", not_found(.0))]
    NotFound(KeyRange),
    /// A key is in two ranges.
    #[error("the keys overlap; choose names that differ, and no prefix that starts with another")]
    Overlap,
    /// The fingerprint of an undo does not match.
    #[error(
        "the revisions up to {0} no longer have the change that this undo belongs to, as after a \
         rollback of the cluster; see what they have with `history`"
    )]
    RolledBack(Revision),
    /// The file that holds the values of an import has failed.
    #[error("a temporary file: {0}")]
    Spool(io::Error),
    /// The write of one key exceeds a limit.
    #[error("{}: {error}", escape::excerpt(&escape::bytes(key), 200))]
    TooLarge {
        /// The key.
        key: Bytes,
        /// The server's error.
        error: Error,
    },
}

impl PlanError {
    /// Returns the stable error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            PlanError::Cluster(error) | PlanError::TooLarge { error, .. } => error.code(),
            PlanError::Compacted(_) => ErrorCode::Compacted,
            PlanError::Conflict | PlanError::RolledBack(_) => ErrorCode::Conflict,
            PlanError::Interrupted => ErrorCode::Interrupted,
            PlanError::NotFound(_) => ErrorCode::KeyNotFound,
            PlanError::Overlap => ErrorCode::InvalidArgument,
            PlanError::Spool(_) => ErrorCode::FileUnusable,
        }
    }

    /// Converts the error of a read at `revision`.
    pub(crate) fn of_read(error: Error, revision: Revision) -> PlanError {
        if error.code() == ErrorCode::Compacted && revision != Revision(0) {
            return PlanError::Compacted(revision);
        }
        error.into()
    }
}

fn not_found(keys: &KeyRange) -> String {
    let name = escape::bytes(keys.start());
    if keys.is_one() {
        format!("key {name} not found")
    } else {
        format!("no key starts with {name}")
    }
}

/// Returns whether a smaller request may succeed.
pub(crate) fn is_too_large(error: &Error) -> bool {
    matches!(
        error.code(),
        ErrorCode::RequestTooLarge | ErrorCode::TooManyOperations
    )
}
