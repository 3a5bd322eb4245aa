//! Decodes keys and values from arguments, files and stdin.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Read};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use hstore_client::KeyRange;
use hstore_term::prompt;
use tokio::net::unix::pipe::Receiver;

use crate::failure::Failure;
use crate::text;

/// Maximum size of a value or line read from a file or stdin. The server's limit is far lower; this
/// one only bounds memory use if the wrong file is given.
pub(crate) const INPUT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The number of prompts so far. A command that prompts is waiting for the user, not the cluster.
pub(crate) static PROMPTS: AtomicU64 = AtomicU64::new(0);

/// Options for decoding keys and values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Input {
    /// Whether arguments are base64-encoded.
    pub(crate) base64: bool,
    /// Whether `-` may read stdin. False in the shell, which reads its commands from there.
    pub(crate) stdin: bool,
}

impl Input {
    /// Decodes a key, which must not be empty.
    pub(crate) fn key(self, arg: &OsStr) -> Result<Bytes, Failure> {
        let key = self.bytes(arg)?;
        if key.is_empty() {
            return Err(Failure::EmptyKey);
        }
        Ok(key)
    }

    /// Decodes an argument, which may be empty.
    pub(crate) fn bytes(self, arg: &OsStr) -> Result<Bytes, Failure> {
        if !self.base64 {
            return Ok(Bytes::copy_from_slice(arg.as_bytes()));
        }
        let invalid = || format!("{} is not valid base64", text::escape(arg.as_bytes()));
        let bytes = text::from_base64(arg.as_bytes()).map(Bytes::from);
        bytes.ok_or_else(|| Failure::Usage(invalid()))
    }

    /// Decodes one key, or a prefix, which may be empty.
    pub(crate) fn range(self, arg: &OsStr, is_prefix: bool) -> Result<KeyRange, Failure> {
        if is_prefix {
            return Ok(KeyRange::prefix(&self.bytes(arg)?));
        }
        self.key(arg).map(KeyRange::One)
    }

    /// Fails with `remedy` if the command may not read stdin.
    pub(crate) fn require_stdin(self, remedy: &str) -> Result<(), Failure> {
        let message = format!("standard input is in use by the shell; {remedy}");
        self.stdin.then_some(()).ok_or(Failure::Usage(message))
    }

    /// Reads a value from an argument, stdin (`-`) or a file. `--base64` applies only to arguments.
    pub(crate) async fn value(
        self,
        arg: Option<&OsString>,
        file: Option<&PathBuf>,
    ) -> Result<Bytes, Failure> {
        match (arg, file) {
            (_, Some(path)) => {
                let source = fs::File::open(path).map_err(|error| Failure::file(path, error))?;
                read_bounded(source, &path.display().to_string())
            }
            (Some(arg), None) if arg == "-" => {
                self.require_stdin("use --file")?;
                blocking(|| read_bounded(io::stdin().lock(), "standard input")).await
            }
            (Some(arg), None) => self.bytes(arg),
            (None, None) => Err(Failure::usage("a value is required")),
        }
    }
}

/// Waits until a line is available on the terminal. Cancel safe: it never consumes input.
pub(crate) async fn wait_for_line() -> io::Result<()> {
    PROMPTS.fetch_add(1, Ordering::Relaxed);
    // `Receiver` is used only for readiness, which a terminal signals like a pipe.
    let terminal = io::stdin().as_fd().try_clone_to_owned()?;
    Receiver::from_owned_fd_unchecked(terminal)?
        .readable()
        .await
}

/// Prompts for confirmation on the terminal. The default is no.
pub(crate) async fn confirm(question: &str) -> Result<bool, Failure> {
    let failure = |error| Failure::io("terminal", error);
    prompt::show_question(question).map_err(failure)?;
    wait_for_line().await.map_err(failure)?;
    prompt::read_answer().map_err(failure)
}

/// Runs I/O on a blocking thread so that Ctrl-C is still handled. The thread keeps running after
/// cancellation, so it may read stdin only if the process then exits.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| Failure::io("I/O thread", error.into()))?
}

pub(crate) fn read_bounded(source: impl Read, name: &str) -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    let result = source.take(INPUT_BYTES_MAX + 1).read_to_end(&mut value);
    result.map_err(|error| Failure::io(name, error))?;
    if value.len() as u64 > INPUT_BYTES_MAX {
        return Err(Failure::Usage(format!("{name} exceeds the 64 MiB limit")));
    }
    Ok(value.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::PLAIN;

    const BASE64: Input = Input {
        base64: true,
        ..PLAIN
    };

    #[test]
    fn arguments_decode_as_raw_bytes_or_base64() {
        assert_eq!(PLAIN.key(OsStr::from_bytes(b"\xff")).unwrap(), &b"\xff"[..]);
        assert_eq!(BASE64.key(OsStr::new("/w==")).unwrap(), &b"\xff"[..]);
        assert_eq!(BASE64.key(OsStr::new("/w=")).unwrap_err().exit() as u8, 2);
        assert_eq!(PLAIN.key(OsStr::new("")).unwrap_err().exit() as u8, 2);
        assert_eq!(PLAIN.bytes(OsStr::new("")).unwrap(), "");
    }

    #[tokio::test]
    async fn value_comes_from_argument_or_file_when_stdin_is_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("value");
        fs::write(&path, b"\xfe!").unwrap();
        let file = || BASE64.value(None, Some(&path));
        let argument = async |text: &str| BASE64.value(Some(&text.into()), None).await;
        assert_eq!(file().await.unwrap(), &b"\xfe!"[..]);
        assert_eq!(argument("Zm9v").await.unwrap(), "foo");
        assert_eq!(argument("-").await.unwrap_err().exit() as u8, 2);
        fs::remove_file(&path).unwrap();
        let missing = file().await.unwrap_err();
        assert_eq!(missing.exit() as u8, 1);
        assert_eq!(missing.code().as_str(), "file_unusable");
    }
}
