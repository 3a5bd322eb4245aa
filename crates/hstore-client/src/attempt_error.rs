//! Classifies a failed attempt to decide whether and how to retry.
//!
//! Invariant: `may_be_applied` is false only if the request definitely was not and never will be
//! proposed, because connecting failed or the node's error code guarantees it.

use std::borrow::Borrow;
use std::error::Error as _;

use hstore_core::error::ErrorCode;
use hstore_proto::metadata;
use hstore_proto::status::{self, Origin};
use tonic::{Code, ConnectError, Status};

use crate::Cause;
use crate::error::Error;
use crate::tls::Failure;

/// The failure of one attempt on one node.
#[derive(Clone, Debug)]
pub(crate) struct AttemptError {
    pub(crate) code: ErrorCode,
    pub(crate) message: String,
    /// The reason that a change function failed.
    pub(crate) reason: Option<String>,
    pub(crate) cause: Option<Cause>,
    /// Whether a write that failed this way may have been applied, or may be later.
    pub(crate) may_be_applied: bool,
    /// Whether the error came from a node rather than from the transport.
    pub(crate) from_node: bool,
}

impl AttemptError {
    pub(crate) fn from_status(status: &Status) -> AttemptError {
        if let Some(reason) = connect_error(status) {
            return match Failure::find(status) {
                Some(failure) => AttemptError {
                    cause: Some(failure.kind),
                    ..AttemptError::not_connected(failure.code, failure.to_string())
                },
                None => AttemptError::not_connected(ErrorCode::Unreachable, reason),
            };
        }
        let failure = status::read(status);
        let reason = status::reason(status).map(str::to_owned);
        match failure.origin {
            Origin::Node => AttemptError {
                code: failure.code,
                message: match reason {
                    Some(_) => failure.text,
                    None => failure.detail,
                },
                reason,
                cause: status
                    .metadata()
                    .get(metadata::SPECIFIC)
                    .map(|_| Cause::Specific),
                may_be_applied: !failure.code.definitely_not_applied(),
                from_node: true,
            },
            Origin::Transport => AttemptError {
                code: failure.code,
                message: match failure.text.as_str() {
                    "" => normalize_message(status.code().description()),
                    text => normalize_message(text),
                },
                reason: None,
                cause: None,
                // A node that does not implement the method cannot have executed it.
                may_be_applied: status.code() != Code::Unimplemented,
                from_node: false,
            },
        }
    }

    /// Returns the error for an attempt whose request cannot have reached a node.
    pub(crate) fn not_connected(code: ErrorCode, message: String) -> AttemptError {
        AttemptError {
            code,
            message,
            reason: None,
            cause: None,
            may_be_applied: false,
            from_node: false,
        }
    }

    /// Returns the error for an attempt that got no response within its share of the deadline.
    pub(crate) fn timed_out() -> AttemptError {
        AttemptError {
            code: ErrorCode::Timeout,
            message: "request timed out".to_owned(),
            reason: None,
            cause: None,
            may_be_applied: true,
            from_node: false,
        }
    }

    pub(crate) fn into_error(self) -> Error {
        let AttemptError {
            code,
            cause,
            message,
            ..
        } = self;
        match self.reason {
            None => Error::Refused {
                code,
                cause,
                message,
            },
            Some(reason) => Error::ChangeFailed {
                code,
                reason,
                message,
            },
        }
    }

    /// Returns the error for a write of which this or another attempt may have been applied.
    pub(crate) fn into_unknown_outcome(self) -> Error {
        // A node's rejection says that nothing was executed, which is true only of that attempt.
        let last = if self.from_node && !self.may_be_applied {
            format!(
                "one attempt has no known result, and another failed with {}",
                self.code
            )
        } else {
            self.message
        };
        Error::OutcomeUnknown { last }
    }

    /// Returns whether the same request may succeed later or on another node.
    pub(crate) fn is_retryable(&self) -> bool {
        self.code.is_retryable()
            || self.is_tls_failure()
            || matches!(
                self.code,
                ErrorCode::ClusterMismatch
                    | ErrorCode::NodeRemoved
                    | ErrorCode::OutcomeUnknown
                    // These stop one node, but the others keep serving.
                    | ErrorCode::DiskFailed
                    | ErrorCode::DataCorrupt
            )
            // The connection was reset mid-response.
            || (!self.from_node && self.code == ErrorCode::Internal)
    }

    /// Returns whether the TLS handshake failed. Other nodes may have valid certificates.
    pub(crate) fn is_tls_failure(&self) -> bool {
        let is_tls_code = matches!(self.code, ErrorCode::AuthFailed | ErrorCode::TlsFailed);
        is_tls_code && !self.from_node && !self.may_be_applied
    }

    /// Returns whether the token was missing or stale, so that a new one may help.
    pub(crate) fn needs_reauth(&self) -> bool {
        let codes = [
            ErrorCode::AuthRevisionOld,
            ErrorCode::InvalidAuthToken,
            ErrorCode::UserEmpty,
        ];
        self.from_node && codes.contains(&self.code)
    }

    /// Returns whether the whole cluster is overloaded, so that failing over would only add load.
    pub(crate) fn needs_backoff(&self) -> bool {
        self.from_node && self.code == ErrorCode::Overloaded
    }

    /// Returns whether every attempt of this request yields this error, including earlier attempts
    /// whose response was lost. `Conflict` does not qualify, since an earlier attempt may have
    /// caused it. A failed change does, because the session caches it like any outcome.
    pub(crate) fn applies_to_all_attempts(&self) -> bool {
        if self.reason.is_some() {
            return true;
        }
        self.from_node
            && matches!(
                self.code,
                ErrorCode::AnswerUntold
                    | ErrorCode::Compacted
                    | ErrorCode::DuplicateKey
                    | ErrorCode::EmptyKey
                    | ErrorCode::FutureRevision
                    | ErrorCode::InvalidArgument
                    | ErrorCode::KeyNotFound
                    | ErrorCode::KeyTooLarge
                    | ErrorCode::LeaseNotFound
                    | ErrorCode::RequestTooLarge
                    | ErrorCode::TooManyOperations
            )
    }
}

/// Converts the error of a stream that is not retried.
pub(crate) fn stream_error(status: impl Borrow<Status>) -> Error {
    AttemptError::from_status(status.borrow()).into_error()
}

/// Returns the root cause if `status` is a failure to connect.
fn connect_error(status: &Status) -> Option<String> {
    let mut source = status.source();
    let mut is_connect_error = false;
    let mut innermost = String::new();
    while let Some(error) = source {
        is_connect_error |= error.is::<ConnectError>();
        innermost = error.to_string();
        source = error.source();
    }
    is_connect_error.then(|| normalize_message(&innermost))
}

/// Lowercases the first letter and strips any `(os error N)` suffix.
pub(crate) fn normalize_message(text: &str) -> String {
    let text = text.split(" (os error").next().unwrap_or(text);
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_ascii_lowercase().to_string() + chars.as_str(),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_error_code_determines_whether_write_may_be_applied() {
        for code in ErrorCode::ALL {
            let error = AttemptError::from_status(&status::failure(*code, "cause"));
            assert_eq!(error.code, *code);
            assert!(error.from_node, "{code}");
            assert!(error.message.starts_with("cause. "), "{code}");
            let not_applied = code.definitely_not_applied();
            assert_eq!(error.may_be_applied, !not_applied, "{code}");
        }
    }

    #[test]
    fn transport_error_leaves_outcome_unknown() {
        for code in [
            Code::Unavailable,
            Code::Unknown,
            Code::Cancelled,
            Code::Internal,
        ] {
            let error = AttemptError::from_status(&Status::new(code, "Broken"));
            assert!(
                error.may_be_applied && error.is_retryable() && !error.from_node,
                "{code}"
            );
            assert_eq!(error.message, "broken");
        }
        assert!(!AttemptError::from_status(&Status::unimplemented("")).may_be_applied);
    }
}
