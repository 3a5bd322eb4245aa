//! The ways in which a change function or its query can fail.

use crate::error::ErrorCode;

/// Longer messages are truncated, because they are logged and cached in sessions.
const MESSAGE_BYTES_MAX: usize = 1024;

/// A failure of a change function or its query. The key is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ChangeFailure {
    kind: FailureKind,
    message: String,
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $variant:ident = $number:literal, $reason:literal, $code:ident;)*) => {
        /// The cause of a [`ChangeFailure`]. The discriminants are part of the log format.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum FailureKind {
            $($(#[$doc])* $variant = $number,)*
        }

        impl FailureKind {
            /// All kinds.
            pub const ALL: &'static [FailureKind] = &[$(FailureKind::$variant,)*];

            /// Returns the stable name of the kind.
            pub fn reason(self) -> &'static str {
                match self { $(FailureKind::$variant => $reason,)* }
            }

            /// Returns the error code reported to clients.
            pub fn code(self) -> ErrorCode {
                match self { $(FailureKind::$variant => ErrorCode::$code,)* }
            }
        }
    };
}

kinds! {
    /// A counter does not fit into 64 bits.
    Overflow = 1, "overflow", Conflict;
    /// A counter would leave the requested bounds.
    OutOfBounds = 2, "out_of_bounds", Conflict;
    /// The value is not the integer or JSON document that the function or query needs.
    WrongType = 3, "wrong_type", Conflict;
    /// An operation of a JSON Patch does not apply to the value.
    PatchFailed = 4, "patch_failed", Conflict;
    /// A user function rejected the change.
    Rejected = 5, "rejected", Conflict;
    /// A patch is malformed or exceeds a limit.
    InvalidPatch = 6, "invalid_patch", InvalidArgument;
    /// A JSON Pointer is malformed, or the function has no `query` export.
    InvalidQuery = 7, "invalid_query", InvalidArgument;
    /// A user function trapped.
    Trap = 8, "trap", InvalidArgument;
    /// A user function exceeded its instruction limit.
    OutOfFuel = 9, "out_of_fuel", InvalidArgument;
    /// The new value or the result of the query exceeds the size limit.
    ResultTooLarge = 10, "result_too_large", RequestTooLarge;
    /// No user function has this name.
    FunctionNotFound = 11, "function_not_found", InvalidArgument;
}

impl ChangeFailure {
    /// Creates a failure. The message is truncated to 1 KiB.
    pub fn new(kind: FailureKind, message: impl Into<String>) -> ChangeFailure {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        ChangeFailure { kind, message }
    }

    /// Creates the failure for a result of more than `limit` bytes.
    pub fn too_large(limit: usize) -> ChangeFailure {
        let message = format!("the result would exceed the size limit of {limit} bytes");
        ChangeFailure::new(FailureKind::ResultTooLarge, message)
    }

    /// Returns the cause.
    pub fn kind(&self) -> FailureKind {
        self.kind
    }

    /// Returns the stable name of the cause.
    pub fn reason(&self) -> &'static str {
        self.kind.reason()
    }

    /// Returns the error code reported to clients.
    pub fn code(&self) -> ErrorCode {
        self.kind.code()
    }

    /// Returns the description. That of a rejection comes from the user function.
    pub fn message(&self) -> &str {
        &self.message
    }
}
