//! The reasons why an etcd command line cannot be run.

/// A problem with an etcd command line. `origin` is the flag, variable or file key as it was written.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum Error {
    #[error("etcd has no flag --{name}{}", suggestion(nearest.as_deref()))]
    UnknownFlag {
        name: String,
        nearest: Option<String>,
    },
    #[error(
        "unexpected argument \"{argument}\": etcd's command line has only flags, and a boolean \
         flag takes its value after an equals sign, as in --client-cert-auth=false"
    )]
    UnexpectedArgument { argument: String },
    #[error(
        "hstore does not provide etcd {command}; connect clients to the members, or run that \
         command with etcd's own binary, which works in front of hstore"
    )]
    NoProxy { command: String },
    #[error("{origin} needs a value")]
    MissingValue { origin: String },
    #[error("invalid {origin} \"{value}\": {expected}")]
    InvalidValue {
        origin: String,
        value: String,
        expected: String,
    },
    /// The value is omitted because it may be a secret.
    #[error("{origin} is not supported: {reason}")]
    Refused {
        origin: String,
        reason: &'static str,
    },
    #[error("both {flag} and {variable} are set; remove one of them")]
    FlagAndVariable { flag: String, variable: String },
    #[error(
        "{origin} would have no effect, because {file} replaces all flags and variables; set it \
         in that file, or remove it"
    )]
    ShadowedByFile { origin: String, file: String },
    #[error("cannot use the configuration file {path}: {problem}")]
    File { path: String, problem: String },
    #[error("cannot use the pod manifest {path}: {problem}")]
    Pod { path: String, problem: String },
}

fn suggestion(nearest: Option<&str>) -> String {
    nearest.map_or_else(String::new, |name| format!("; did you mean --{name}?"))
}
