//! The problems that reading and validating settings can find.

use std::path::PathBuf;

use hstore_core::error::ErrorCode;
use hstore_term::CommandError;

/// All problems found in the settings.
#[derive(Debug, thiserror::Error)]
#[error("{}", join_problems(.problems))]
pub(crate) struct SettingsError {
    problems: Vec<Problem>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("cannot read the settings file {}: {source}", path.display())]
    Unreadable {
        path: PathBuf,
        source: std::io::Error,
    },
    /// The file is not valid TOML.
    #[error("{}, line {line}: {message}", path.display())]
    Malformed {
        path: PathBuf,
        line: usize,
        message: String,
    },
    #[error("{}, line {line}: there is no setting \"{key}\"{}", path.display(), suggestion(nearest.as_deref()))]
    UnknownKey {
        path: PathBuf,
        line: usize,
        key: String,
        nearest: Option<String>,
    },
    #[error("{}, line {line}: {key} is stored in the cluster; remove the line, and run hstore-server config set {key} VALUE", path.display())]
    ClusterKey {
        path: PathBuf,
        line: usize,
        key: &'static str,
    },
    /// A variable is one edit away from a known one.
    #[error("unknown environment variable {variable}; did you mean {nearest}?")]
    UnknownVariable { variable: String, nearest: String },
    #[error("{}, line {line}: {key} must be {expected}, not a value of type {found}", path.display())]
    WrongType {
        path: PathBuf,
        line: usize,
        key: &'static str,
        found: &'static str,
        expected: &'static str,
    },
    #[error("invalid {key} \"{value}\" ({origin}): {expected}")]
    InvalidValue {
        key: &'static str,
        value: String,
        origin: String,
        expected: String,
    },
    /// The value is omitted, because it may be a misplaced secret.
    #[error("invalid {key} ({origin}): {expected}")]
    InvalidClusterValue {
        key: &'static str,
        origin: String,
        expected: String,
    },
    /// Two settings are incompatible.
    #[error("{0}")]
    Conflict(String),
}

fn join_problems(problems: &[Problem]) -> String {
    let problems: Vec<String> = problems.iter().map(Problem::to_string).collect();
    problems.join("; ")
}

fn suggestion(nearest: Option<&str>) -> String {
    nearest.map_or_else(String::new, |name| format!("; did you mean \"{name}\"?"))
}

impl SettingsError {
    pub(crate) fn from_problems(problems: Vec<Problem>) -> Option<SettingsError> {
        (!problems.is_empty()).then_some(SettingsError { problems })
    }

    pub(crate) fn single(problem: Problem) -> SettingsError {
        SettingsError {
            problems: vec![problem],
        }
    }
}

impl From<SettingsError> for CommandError {
    fn from(error: SettingsError) -> CommandError {
        CommandError::new(ErrorCode::InvalidConfig, error.to_string())
            .hint("hstore-server config print --origin   shows every setting and its source")
    }
}
