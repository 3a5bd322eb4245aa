//! Assertions on the output of commands.

use serde_json::Value;

pub struct CommandOutput {
    /// The exit code, or -1 if the process was killed by a signal.
    pub code: i32,
    pub stdout: String,
    pub stdout_bytes: Vec<u8>,
    pub stderr: String,
}

/// Maximum length of each output stream in assertion messages.
const SHOWN_CHARS: usize = 2_000;

impl std::fmt::Debug for CommandOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let truncate = |text: &str| text.chars().take(SHOWN_CHARS).collect::<String>();
        f.debug_struct("CommandOutput")
            .field("code", &self.code)
            .field("stdout", &truncate(&self.stdout))
            .field("stderr", &truncate(&self.stderr))
            .finish_non_exhaustive()
    }
}

impl CommandOutput {
    /// Asserts that the command succeeded, and parses its stdout.
    #[track_caller]
    pub fn json(self) -> Value {
        parse_json(&self.ok())
    }

    /// Asserts that the command succeeded, and returns its stdout.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, 0, "command failed: {self:?}");
        self.stdout
    }

    /// Asserts that the command exited with `exit`, printed `code` to stderr and did not panic.
    #[track_caller]
    pub fn failed(&self, exit: i32, code: &str) -> &CommandOutput {
        assert_eq!(self.code, exit, "unexpected exit code: {self:?}");
        assert!(self.stderr.contains(code), "stderr lacks {code}: {self:?}");
        assert!(!self.stderr.contains("panicked"), "panicked: {self:?}");
        self
    }

    /// Asserts that stderr contains `text`.
    #[track_caller]
    pub fn stderr_has(&self, text: &str) -> &CommandOutput {
        assert!(
            self.stderr.contains(text),
            "stderr lacks {text:?}: {self:?}"
        );
        self
    }
}

#[track_caller]
pub fn parse_json(text: &str) -> Value {
    serde_json::from_str(text).expect(text)
}

#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing from: {text}");
}
