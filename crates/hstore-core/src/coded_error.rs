//! The error of a library whose failures reach the user, such as a restore or a request to one node.

use std::{fmt, io};

use crate::error::ErrorCode;

/// A failure with a stable code, its cause and a remedy. Match on the code; the texts are for humans.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CodedError {
    /// The machine-readable error code.
    pub code: ErrorCode,
    /// The cause.
    pub message: String,
    /// A suggested remedy.
    pub hint: Option<String>,
    /// Whether the operating system denied access to a file.
    pub is_access_denied: bool,
}

impl CodedError {
    /// Creates an error without a remedy.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> CodedError {
        CodedError {
            code,
            message: message.into(),
            hint: None,
            is_access_denied: false,
        }
    }

    /// Adds a suggested remedy.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> CodedError {
        self.hint = Some(hint.into());
        self
    }

    /// Converts a file system error, prefixing its message with `context`.
    pub fn from_io(context: impl fmt::Display, error: &io::Error) -> CodedError {
        let code = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorCode::DiskFull,
            _ => ErrorCode::DataUnusable,
        };
        CodedError {
            is_access_denied: matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
            ),
            ..CodedError::new(code, format!("{context}: {error}"))
        }
    }

    /// Reports that no node could be reached at `host`.
    pub fn unreachable(host: &str, reason: impl fmt::Display) -> CodedError {
        let message = format!("cannot reach an hstore node at {host}: {reason}");
        CodedError::new(ErrorCode::Unreachable, message)
            .hint("check that the node is running and that this is its client address")
    }
}

/// Creates a [`CodedError`] from the name of an `ErrorCode` variant and a format string.
#[macro_export]
macro_rules! coded_error {
    ($code:ident, $($format:tt)+) => {
        $crate::error::CodedError::new($crate::error::ErrorCode::$code, format!($($format)+))
    };
}

/// Converts file system results with [`CodedError::from_io`].
pub trait IoContext<T> {
    /// Prefixes the message of an error with `context`.
    fn io_context(self, context: impl fmt::Display) -> Result<T, CodedError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn io_context(self, context: impl fmt::Display) -> Result<T, CodedError> {
        self.map_err(|error| CodedError::from_io(context, &error))
    }
}
