//! Keeps the simulator deterministic when the user sets `RUSTFLAGS`.
//!
//! Cargo ignores the flags in `.cargo/config.toml` if the environment has any.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context, Result};

const REQUIRED: &str = "tokio_unstable";

/// The variables that cargo reads, in order of precedence, and their separators.
const VARIABLES: [(&str, char); 2] = [("CARGO_ENCODED_RUSTFLAGS", '\x1f'), ("RUSTFLAGS", ' ')];

/// Restarts this process with the required flag if it is missing, so that every build inherits it.
pub(crate) fn restore() -> Result<()> {
    let Some((name, flags)) = amended(|name| env::var(name).ok()) else {
        return Ok(());
    };
    let mut command = Command::new(env::current_exe()?);
    let error = command.args(env::args_os().skip(1)).env(name, flags).exec();
    Err(error).context("cannot restart the task runner")
}

/// Returns the variable to set and its value, if the effective one lacks the flag.
fn amended(get: impl Fn(&str) -> Option<String>) -> Option<(&'static str, String)> {
    let mut variables = VARIABLES.into_iter();
    let (name, separator, mut flags) =
        variables.find_map(|(name, separator)| Some((name, separator, get(name)?)))?;
    if flags.contains(REQUIRED) {
        return None;
    }
    if !flags.is_empty() {
        flags.push(separator);
    }
    Some((name, format!("{flags}--cfg={REQUIRED}")))
}

#[test]
fn flag_is_added_once_to_the_variable_that_cargo_reads() {
    let [(encoded, _), (plain, _)] = VARIABLES;
    let amend = |set: &[(&str, &str)]| {
        amended(|name| Some(set.iter().find(|it| it.0 == name)?.1.to_owned()))
    };
    assert_eq!(amend(&[]), None);
    assert_eq!(amend(&[(plain, "--cfg tokio_unstable")]), None);
    let expected = Some((plain, "-g --cfg=tokio_unstable".to_owned()));
    assert_eq!(amend(&[(plain, "-g")]), expected);
    let expected = Some((encoded, "--cfg=tokio_unstable".to_owned()));
    assert_eq!(amend(&[(plain, "-g"), (encoded, "")]), expected);
}
