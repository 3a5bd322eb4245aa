//! The error with which a command ends. Libraries return a [`CodedError`], which has no exit code.

use std::fmt;
use std::io::IsTerminal as _;

use hstore_core::error::{CodedError, ErrorCode};

use crate::exit::Exit;
use crate::{escape, output};

/// An error with a stable code, an exit code, a message and an optional hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandError {
    /// The machine-readable error code.
    pub code: ErrorCode,
    /// The exit code of the process.
    pub exit: Exit,
    message: String,
    hint: Option<String>,
}

impl CommandError {
    /// Creates an error with the default exit code for `code`.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> CommandError {
        CommandError {
            code,
            exit: Exit::from_code(code),
            message: message.into(),
            hint: None,
        }
    }

    /// Adds a suggested remedy.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> CommandError {
        self.hint = Some(hint.into());
        self
    }

    /// Overrides the exit code.
    #[must_use]
    pub fn exit(mut self, exit: Exit) -> CommandError {
        self.exit = exit;
        self
    }

    /// Converts a file system error, prefixing its message with `context`.
    pub fn from_io(context: impl fmt::Display, error: &std::io::Error) -> CommandError {
        CodedError::from_io(context, error).into()
    }

    /// Returns the message, without the code and the hint.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the suggested remedy.
    pub fn hint_text(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// Prints the error to stderr.
    pub fn print(&self, json: bool) {
        if output::is_logged() && tracing::enabled!(tracing::Level::ERROR) {
            tracing::error!(code = self.code.as_str(), hint = self.hint_text(), "{self}");
            return;
        }
        if json || output::is_logged() {
            let object = serde_json::json!({
                "error": {
                    "code": self.code.as_str(),
                    "message": self.message,
                    "hint": self.hint,
                    "exit": self.exit as u8,
                }
            });
            output::eprint_text(format_args!("{object}\n"));
            return;
        }
        let use_color = output::color_enabled(std::io::stderr().is_terminal());
        let (on, off) = if use_color {
            ("\x1b[31m", "\x1b[0m")
        } else {
            ("", "")
        };
        let code = self.code;
        let message = escape::lines(&self.message);
        output::eprint_styled(&format!("{on}error[{code}]{off}: {message}"));
        if let Some(hint) = &self.hint {
            for (index, line) in hint.lines().enumerate() {
                let prefix = if index == 0 { "hint:" } else { "     " };
                output::eprint_line(format_args!("  {prefix} {line}"));
            }
        }
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<CodedError> for CommandError {
    fn from(error: CodedError) -> CommandError {
        let exit = if error.is_access_denied {
            Exit::Permission
        } else {
            Exit::from_code(error.code)
        };
        CommandError {
            code: error.code,
            exit,
            message: error.message,
            hint: error.hint,
        }
    }
}

/// Creates a [`CommandError`] from the name of an `ErrorCode` variant and a format string.
#[macro_export]
macro_rules! command_error {
    ($code:ident, $($format:tt)+) => {
        $crate::CommandError::new($crate::ErrorCode::$code, format!($($format)+))
    };
}
