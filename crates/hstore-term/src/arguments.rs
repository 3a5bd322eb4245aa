//! Keeps secrets out of the process list, in which every local user can read a program's arguments.
//!
//! A process cannot change its arguments without unsafe code. So it executes itself again, with a
//! placeholder for each secret argument and the original in a variable that only its owner can read.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::{CommandError, command_error};

const PLACEHOLDER: &str = "(hidden)";

/// The index of the argument completes the name.
const VARIABLE_PREFIX: &str = "HSTORE_HIDDEN_ARGUMENT_";

/// Replaces this process if one of its arguments is a secret. Call this before any other work.
pub fn hide_secrets() -> Result<(), CommandError> {
    let mut arguments: Vec<OsString> = env::args_os().collect();
    let secrets = secret_positions(&arguments);
    if secrets.is_empty() {
        return Ok(());
    }
    let mut command = Command::new(env::current_exe().unwrap_or_else(|_| (&arguments[0]).into()));
    for index in secrets {
        let secret = std::mem::replace(&mut arguments[index], PLACEHOLDER.into());
        command.env(format!("{VARIABLE_PREFIX}{index}"), secret);
    }
    let error = command.arg0(&arguments[0]).args(&arguments[1..]).exec();
    let error = command_error!(
        Internal,
        "cannot hide a secret argument from other users: {error}"
    );
    Err(error.hint("pass it in HSTORE_PASSWORD or HSTORE_TOKEN instead"))
}

/// Returns the arguments as the user gave them, starting with the program name.
pub fn original() -> Vec<OsString> {
    let restore = |(index, argument): (usize, OsString)| {
        let hidden = env::var_os(format!("{VARIABLE_PREFIX}{index}"));
        hidden
            .filter(|_| argument == PLACEHOLDER)
            .unwrap_or(argument)
    };
    env::args_os().enumerate().map(restore).collect()
}

/// Returns a command for another program, which does not inherit the hidden arguments.
pub fn child_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if name.to_string_lossy().starts_with(VARIABLE_PREFIX) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns the indexes of the words that may contain a password or a token. A false match is harmless,
/// so this needs no grammar.
pub fn secret_positions(words: &[OsString]) -> Vec<usize> {
    let is_secret = |index: &usize| {
        let word = words[*index].to_string_lossy();
        let follows_option = is_secret_value(&words[index - 1].to_string_lossy(), &word);
        let joined = word.split_once('=');
        word != PLACEHOLDER
            && (follows_option
                || joined.is_some_and(|(option, value)| is_secret_value(option, value))
                || has_url_with_login(&word))
    };
    (1..words.len()).filter(is_secret).collect()
}

fn is_secret_value(option: &str, value: &str) -> bool {
    // etcd's flags may have a single dash.
    match option
        .strip_prefix('-')
        .map(|it| it.trim_start_matches('-'))
    {
        Some("user") => value.contains(':'),
        Some("token" | "password" | "discovery-password" | "discovery-token") => true,
        _ => false,
    }
}

fn has_url_with_login(word: &str) -> bool {
    word.split_once("://")
        .is_some_and(|(_, rest)| rest.contains('@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_arguments_are_found_in_every_spelling() {
        for (line, expected) in [
            ("x join --token t --name n", &[3][..]),
            ("x --token=t join", &[1]),
            ("x --user a:1 get k --user=b:2", &[2, 5]),
            ("x -discovery-password p", &[2]),
            ("x --otlp-endpoint=http://a:p@host", &[1]),
            ("x --user a get a:b --token-file f token list", &[]),
            ("x --token (hidden) -h http://a:1", &[]),
        ] {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(secret_positions(&words), expected, "{line}");
        }
    }
}
