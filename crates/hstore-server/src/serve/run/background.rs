//! Runs a node in the background by spawning this program in a new session. The child reports its
//! progress through a pipe until it is ready.
//!
//! If startup fails, the parent exits with the child's exit code.

use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use hstore_core::error::ErrorCode;
use hstore_term::{CommandError, command_error, sink};
use hstore_tls::JoinToken;

use crate::reach::admin_credentials;
use crate::render::Banner;
use crate::serve::directory::Directory;
use crate::serve::progress::{Progress, wait_until_ready};

/// Spawns a background node and waits until it is ready, or returns `None` if it has to wait for
/// other nodes. `arguments` excludes the program name.
pub(crate) fn spawn(
    arguments: &[std::ffi::OsString],
    token: Option<&JoinToken>,
    progress: Progress,
) -> Result<Option<Banner>, CommandError> {
    let mut command = Command::new(executable_path()?);
    command.envs(token.map(|token| ("HSTORE_TOKEN", token.encode())));
    admin_credentials::pass_to_child(&mut command);
    let mut child = command
        .args(arguments)
        .arg("--background")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| command_error!(Internal, "cannot spawn the node process: {error}"))?;
    let pipe = child.stdout.take().expect("stdout is piped");
    let result = wait_until_ready(BufReader::new(pipe), progress);
    if let Err(err) = &result
        && err.code == ErrorCode::Internal
        && let Ok(Some(status)) = child.try_wait()
    {
        tracing::debug!(%status, "background process exited");
    }
    result
}

/// Returns the path of this executable. If the file was replaced, the path refers to the new
/// binary, so a restart upgrades the node.
pub(crate) fn executable_path() -> Result<PathBuf, CommandError> {
    let program = std::env::current_exe().map_err(|error| {
        command_error!(Internal, "cannot determine the executable path: {error}")
    })?;
    // Linux appends this suffix if the executable was unlinked.
    let name = program.to_string_lossy();
    Ok(match name.strip_suffix(" (deleted)") {
        Some(original) if !program.exists() => PathBuf::from(original),
        _ => program,
    })
}

/// Returns the arguments that start a node with its recorded settings.
pub(crate) fn restart_args(data: &Path) -> Vec<std::ffi::OsString> {
    let mut arguments: Vec<std::ffi::OsString> =
        ["start", "--recorded", "--data"].map(Into::into).to_vec();
    arguments.push(data.into());
    arguments
}

/// Starts a new session, so that signals from the original terminal no longer reach this process.
pub(crate) fn detach_terminal() -> Result<(), CommandError> {
    match rustix::process::setsid() {
        // After an in-place restart, the process is already a session leader.
        Ok(_) | Err(rustix::io::Errno::PERM) => Ok(()),
        Err(error) => Err(command_error!(
            Internal,
            "cannot detach from the terminal: {error}"
        )),
    }
}

/// Replaces this process with a new one that uses the recorded settings. Returns only on failure.
pub(crate) fn reexec(data: &Path, background: bool, shell: bool, json: bool) -> CommandError {
    use std::os::unix::process::CommandExt as _;

    let program = match executable_path() {
        Ok(program) => program,
        Err(err) => return err,
    };
    let mut command = Command::new(program);
    if matches!(Directory::read(data), Ok(Directory::Leaving)) {
        // Only etcd's command line lists the members to join.
        let mut arguments = std::env::args_os();
        command
            .arg0(arguments.next().unwrap_or_default())
            .args(arguments);
    } else {
        command.args(restart_args(data));
    }
    admin_credentials::pass_to_child(&mut command);
    if background {
        command.arg("--background");
    }
    if shell {
        command.arg("--shell");
    }
    if json {
        command.args(["--output", "json"]);
    }
    sink::flush();
    let error = command.exec();
    command_error!(Internal, "the node stopped but failed to restart: {error}")
}
