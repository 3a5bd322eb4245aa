//! The error of a request to a cluster. It is defined below the client library because parsing an
//! address returns it.

use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;

use crate::pem::TlsError;

/// An error from a client call. Match on [`Error::code`]; the message is for humans only.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The host list is empty.
    #[error("no hosts specified")]
    NoHost,
    /// An address could not be parsed.
    #[error("invalid address `{text}`: {why}")]
    InvalidAddress {
        /// The rejected input.
        text: String,
        /// The reason it is invalid.
        why: &'static str,
    },
    /// The operation requires an existing key.
    #[error("key not found")]
    KeyNotFound,
    /// The key of the lock holder or waiter no longer exists, or may have expired.
    #[error("lock lost: its key was deleted, or its lease was not renewed in time")]
    LockLost,
    /// The key of the leader or candidate no longer exists, or may have expired.
    #[error("leadership lost: its key was deleted, or its lease was not renewed in time")]
    ElectionLost,
    /// A watch needs history that has been compacted.
    #[error("the watch revision has been compacted; the oldest available is {compacted}")]
    Compacted {
        /// The oldest revision at which a watch can start.
        compacted: Revision,
    },
    /// No node could be reached.
    #[error("cannot reach any node at {tried}")]
    Unreachable {
        /// The addresses that were tried and their errors, for display.
        tried: String,
    },
    /// The cluster rejected the request, or TLS failed.
    #[error("{message}")]
    Refused {
        /// The node's error code.
        code: ErrorCode,
        /// What distinguishes this failure from others with the same code.
        cause: Option<Cause>,
        /// The node's error message.
        message: String,
    },
    /// A change function failed. Nothing was written.
    #[error("{message} ({reason})")]
    ChangeFailed {
        /// The node's error code.
        code: ErrorCode,
        /// The stable reason, such as `overflow` or `rejected`.
        reason: String,
        /// The cause. A WebAssembly function chooses the message of a rejection.
        message: String,
    },
    /// A read, or a write that was definitely not applied, timed out.
    #[error("no response within {after_ms} ms ({last})")]
    Timeout {
        /// The time waited, in milliseconds.
        after_ms: u64,
        /// A description of the last failure.
        last: String,
    },
    /// A write was sent but its result is unknown. It may have been applied, or may be later.
    #[error("the write may have been applied, or may still be applied later ({last})")]
    OutcomeUnknown {
        /// A description of the last failure.
        last: String,
    },
    /// The node's response is malformed or does not match the request.
    #[error("invalid response from the node: {what}")]
    InvalidResponse {
        /// A description of the problem.
        what: &'static str,
    },
}

/// Distinguishes failures that share an error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The node's message has a cause or a remedy other than the usual one for the code.
    Specific,
    /// The server's certificate is signed by an unknown CA.
    UnknownCa,
    /// The server's certificate has expired.
    Expired,
    /// The server's certificate is not valid yet.
    NotYetValid,
    /// The server does not use TLS.
    Plaintext,
    /// The TLS handshake failed for another reason.
    Handshake,
}

impl From<TlsError> for Error {
    fn from(error: TlsError) -> Error {
        Error::refused(error.code(), error.to_string())
    }
}

impl Error {
    /// Reports a malformed response.
    pub fn malformed(problem: &'static str) -> Error {
        Error::InvalidResponse { what: problem }
    }

    /// Reports a refusal that its code describes fully.
    pub fn refused(code: ErrorCode, message: impl Into<String>) -> Error {
        Error::Refused {
            code,
            cause: None,
            message: message.into(),
        }
    }

    /// Returns what distinguishes this error from others with the same code.
    pub fn typed_cause(&self) -> Option<Cause> {
        match self {
            Error::Refused { cause, .. } => *cause,
            _ => None,
        }
    }

    /// Returns whether TLS failed. A rejected certificate has the same code as a wrong password.
    pub fn is_tls(&self) -> bool {
        self.code() == ErrorCode::TlsFailed
            || self.typed_cause().is_some_and(|it| it != Cause::Specific)
    }

    /// Returns the stable error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Error::NoHost | Error::InvalidAddress { .. } => ErrorCode::InvalidArgument,
            Error::KeyNotFound => ErrorCode::KeyNotFound,
            Error::LockLost => ErrorCode::LockLost,
            Error::ElectionLost => ErrorCode::ElectionLost,
            Error::Compacted { .. } => ErrorCode::Compacted,
            Error::Unreachable { .. } => ErrorCode::Unreachable,
            Error::Refused { code, .. } | Error::ChangeFailed { code, .. } => *code,
            Error::Timeout { .. } => ErrorCode::Timeout,
            Error::OutcomeUnknown { .. } => ErrorCode::OutcomeUnknown,
            Error::InvalidResponse { .. } => ErrorCode::Internal,
        }
    }
}
