//! `stop`, `kill` and `restart` in the shell of `hstore-server local`.

use std::ffi::OsString;
use std::process::Stdio;

use hstore_term::arguments::child_command;
use tokio::process::Command;

use crate::failure::Failure;
use crate::shell::Server;

const NAMES: [&str; 3] = ["stop", "kill", "restart"];

/// Follows the list of commands.
pub(super) const HELP: &str =
    "\nTo try a failure, use `stop NODE`, `kill NODE` and `restart NODE`.\n";

/// Returns the arguments of the server if a line is one of its commands, or asks for help on one.
pub(super) fn parse(words: &[OsString]) -> Option<Vec<OsString>> {
    let name = |word: &OsString| NAMES.into_iter().find(|it| word.eq_ignore_ascii_case(it));
    match words {
        [help, topic] if help.eq_ignore_ascii_case("help") => {
            Some(vec![name(topic)?.into(), "--help".into()])
        }
        [first, rest @ ..] => Some([&[name(first)?.into()], rest].concat()),
        [] => None,
    }
}

/// Runs the server, which reports its own errors. It must not read the rest of a script.
pub(super) async fn run(
    server: &Server,
    words: &[OsString],
    is_script: bool,
) -> Result<(), Failure> {
    let mut command = Command::from(child_command(&server.program));
    command
        .arg(&words[0])
        .args(["--cluster", &server.cluster])
        .args(&words[1..]);
    if is_script {
        command.stdin(Stdio::null());
    }
    let status = command.status().await.map_err(|error| Failure::Spawn {
        program: server.program.display().to_string(),
        error,
    })?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        code => Err(Failure::ChildFailed {
            exit: code.unwrap_or(1),
        }),
    }
}
