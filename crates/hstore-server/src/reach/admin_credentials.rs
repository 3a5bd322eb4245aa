//! The credentials that management commands use when authentication is enabled.
//!
//! Invariants:
//! - Passwords are never accepted on the command line, where other local users could see them.
//! - The password for `--user` is obtained before any request is sent.

use std::fs;
use std::io::IsTerminal as _;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use hstore_core::error::ErrorCode;
use hstore_core::error::IoContext as _;
use hstore_proto::etcdserverpb::AuthenticateRequest;
use hstore_term::decode::Decoder;
use hstore_term::{CommandError, Exit, command_error};
use zeroize::Zeroizing;

const USER_VAR: &str = "HSTORE_USER";
const PASSWORD_VAR: &str = "HSTORE_PASSWORD";

/// Maximum number of bytes read from a password file.
const FILE_BYTES_MAX: u64 = 64 * 1024;

static CLI_CREDENTIALS: OnceLock<Credentials> = OnceLock::new();

struct Credentials {
    name: String,
    password: Zeroizing<String>,
}

/// Prompts for the password of the given user.
type Prompt = fn(&str) -> Result<String, CommandError>;

/// Stores the credentials for `--user`. The password comes from `file`, the environment or a
/// prompt, in that order.
pub(crate) fn init(user: Option<&str>, file: Option<&Path>) -> Result<(), CommandError> {
    let user = match (user, file) {
        (Some(user), _) => user.to_owned(),
        (None, Some(_)) => env_var(USER_VAR).ok_or_else(|| {
            command_error!(
                InvalidArgument,
                "--password-file needs --user or {USER_VAR}"
            )
            .exit(Exit::Usage)
        })?,
        (None, None) => return Ok(()),
    };
    let is_terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    let terminal = is_terminal.then_some(prompt_password as Prompt);
    let credentials = resolve(&user, file, env_var(PASSWORD_VAR), terminal)?;
    // This function is only called once.
    let _first = CLI_CREDENTIALS.set(credentials);
    Ok(())
}

/// Returns the login request for `--user`, if that flag was passed.
pub(crate) fn cli_auth_request() -> Option<AuthenticateRequest> {
    let Credentials { name, password } = CLI_CREDENTIALS.get()?;
    Some(AuthenticateRequest {
        name: name.clone(),
        password: password.to_string(),
    })
}

/// Returns the login request for `--user`, falling back to `HSTORE_USER`.
pub(crate) fn auth_request() -> Option<AuthenticateRequest> {
    if let Some(request) = cli_auth_request() {
        return Some(request);
    }
    let user = env_var(USER_VAR)?;
    let (name, password) = match user.split_once(':') {
        Some((name, password)) => (name.to_owned(), password.to_owned()),
        None => (user, env_var(PASSWORD_VAR).unwrap_or_default()),
    };
    Some(AuthenticateRequest { name, password })
}

/// Like [`auth_request`], for a login to hstore.
pub(crate) fn user() -> Option<hstore_client::Credentials> {
    auth_request().map(|it| hstore_client::Credentials::new(&it.name, &it.password))
}

/// Passes the `--user` credentials to a child process through its environment.
pub(crate) fn pass_to_child(command: &mut Command) {
    if let Some(Credentials { name, password }) = CLI_CREDENTIALS.get() {
        command
            .env(USER_VAR, name)
            .env(PASSWORD_VAR, password.as_str());
    }
}

pub(crate) fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

fn prompt_password(name: &str) -> Result<String, CommandError> {
    let read = hstore_term::prompt::secret(&format!("Password for {name}: "));
    Ok(read.io_context("the terminal")?)
}

fn resolve(
    user: &str,
    file: Option<&Path>,
    env_password: Option<String>,
    terminal: Option<Prompt>,
) -> Result<Credentials, CommandError> {
    let usage =
        |message: &str| CommandError::new(ErrorCode::InvalidArgument, message).exit(Exit::Usage);
    if user.is_empty() {
        return Err(usage("the user name is empty"));
    }
    if user.contains(':') {
        let message = "a password on the command line is visible to other users of this machine";
        return Err(usage(message).hint("use --password-file FILE or set HSTORE_PASSWORD"));
    }
    let password = match (file, env_password, terminal) {
        (Some(path), _, _) => read_password(path)?,
        (None, Some(password), _) => password,
        (None, None, Some(prompt)) => prompt(user)?,
        (None, None, None) => {
            let message = format!("the password for {user} is missing");
            return Err(usage(&message).hint("use --password-file FILE or set HSTORE_PASSWORD"));
        }
    };
    Ok(Credentials {
        name: user.to_owned(),
        password: Zeroizing::new(password),
    })
}

/// Reads a password file, stripping trailing newlines.
fn read_password(path: &Path) -> Result<String, CommandError> {
    use std::io::Read as _;

    let io_error = |error: &std::io::Error| CommandError::from_io(path.display(), error);
    let mut text = String::new();
    let file = fs::File::open(path).map_err(|error| io_error(&error))?;
    let bytes = Decoder::new(file)
        .take(FILE_BYTES_MAX)
        .read_to_string(&mut text);
    bytes.map_err(|error| io_error(&error))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fake_prompt(name: &str) -> Result<String, CommandError> {
        match name {
            "root" => Ok("typed for root".to_owned()),
            other => Err(CommandError::new(ErrorCode::Internal, other)),
        }
    }

    #[test]
    fn password_precedence_is_file_env_prompt() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        fs::write(&path, "of the file\n").unwrap();
        let file = Some(path.as_path());
        let env_password = Some("of the variable".to_owned());
        let terminal = Some(fake_prompt as Prompt);
        for (file, env_password, terminal, expected) in [
            (file, env_password.clone(), terminal, "of the file"),
            (None, env_password, terminal, "of the variable"),
            (None, None, terminal, "typed for root"),
        ] {
            let credentials = resolve("root", file, env_password, terminal).ok().unwrap();
            assert_eq!(credentials.name, "root");
            assert_eq!(credentials.password.as_str(), expected);
        }
    }

    #[test]
    fn missing_password_empty_name_and_inline_password_are_rejected() {
        let missing = Path::new("/nowhere/secret");
        let password = || Some("secret".to_owned());
        for (user, file, env_password, exit) in [
            ("root", None, None, Exit::Usage),
            ("", None, password(), Exit::Usage),
            ("root:secret", None, password(), Exit::Usage),
        ] {
            let error = resolve(user, file, env_password, None).err().unwrap();
            assert_eq!(error.code, ErrorCode::InvalidArgument, "{user}");
            assert_eq!(error.exit, exit, "{user}");
        }
        let error = resolve("root", Some(missing), password(), None)
            .err()
            .unwrap();
        assert!(error.to_string().contains("/nowhere/secret"), "{error}");
    }
}
