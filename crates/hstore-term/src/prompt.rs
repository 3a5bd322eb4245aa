//! Confirmation and password prompts. Each follows the lines that are queued for the terminal.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

use crate::{CommandError, ErrorCode, Exit, escape, sink};

/// What a destructive command destroys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only what its arguments name.
    Named,
    /// More than that, as an unset variable in a script could.
    Unnamed,
}

/// How a destructive command proceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// It runs.
    Given,
    /// It asks first.
    Ask,
    /// It fails, because it needs `--yes`.
    Missing,
}

impl Consent {
    /// Applies the rule that both programs share.
    pub fn of(scope: Scope, has_yes: bool, can_ask: bool) -> Consent {
        match scope {
            _ if has_yes => Consent::Given,
            _ if can_ask => Consent::Ask,
            Scope::Named => Consent::Given,
            Scope::Unnamed => Consent::Missing,
        }
    }
}

/// Returns whether stdin is a terminal.
pub fn can_ask() -> bool {
    io::stdin().is_terminal()
}

/// Returns the message for [`Consent::Missing`].
pub fn missing_consent(question: &str) -> String {
    format!("{question} This requires confirmation; in a script, pass --yes")
}

/// Shows a question on the terminal, even if stderr is redirected.
pub fn show_question(question: &str) -> io::Result<()> {
    sink::flush();
    let text = format!("{} [y/N] ", escape::line(question));
    let write = |mut terminal: File| terminal.write_all(text.as_bytes());
    // A shell opens the terminal only for reading after `< /dev/tty`.
    write(io::stdin().as_fd().try_clone_to_owned()?.into())
        .or_else(|_| write(File::options().write(true).open("/dev/tty")?))
}

/// Reads the answer to a question. The default is no.
pub fn read_answer() -> io::Result<bool> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(matches!(line.to_ascii_lowercase().trim(), "y" | "yes"))
}

/// Asks for yes or no.
pub fn confirm(question: &str) -> bool {
    show_question(question).is_ok() && read_answer().unwrap_or(false)
}

/// Fails unless a destructive command may run.
pub fn require_consent(scope: Scope, has_yes: bool, question: &str) -> Result<(), CommandError> {
    let refusal = |message: String| CommandError::new(ErrorCode::InvalidArgument, message);
    match Consent::of(scope, has_yes, can_ask()) {
        Consent::Given => Ok(()),
        Consent::Ask if confirm(question) => Ok(()),
        Consent::Ask => {
            Err(refusal("canceled; nothing was changed".to_owned()).exit(Exit::Failure))
        }
        Consent::Missing => Err(refusal(missing_consent(question))),
    }
}

/// Prints `prompt` and reads a line from the terminal with echo disabled. Returns an `Interrupted`
/// error if the user aborts.
pub fn secret(prompt: &str) -> io::Result<String> {
    EchoGuard::new(prompt)?.read_line()
}

/// Disables terminal echo until dropped.
pub struct EchoGuard {
    original: Termios,
}

impl EchoGuard {
    /// Disables echo and prints `prompt`.
    pub fn new(prompt: &str) -> io::Result<EchoGuard> {
        sink::flush();
        let stdin = io::stdin();
        let original = tcgetattr(&stdin)?;
        let mut modes = original.clone();
        modes.local_modes.remove(LocalModes::ECHO);
        // SIGINT could kill the process before the terminal is restored. Swap Ctrl-C with the
        // normally unused VEOL character, so that it ends the line instead.
        let interrupt = SpecialCodeIndex::VINTR;
        let end = SpecialCodeIndex::VEOL;
        modes.special_codes[interrupt] = original.special_codes[end];
        modes.special_codes[end] = original.special_codes[interrupt];
        tcsetattr(&stdin, OptionalActions::Now, &modes)?;
        let guard = EchoGuard { original };
        let mut stderr = io::stderr();
        write!(stderr, "{prompt}")?;
        stderr.flush()?;
        Ok(guard)
    }

    /// Reads a line. Returns an `Interrupted` error if the user aborts.
    pub fn read_line(self) -> io::Result<String> {
        let interrupt = self.original.special_codes[SpecialCodeIndex::VINTR];
        read_line(io::stdin().lock(), interrupt)
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        // The newline was not echoed, so print one. Errors mean that the terminal is gone.
        let _ignored = tcsetattr(io::stdin(), OptionalActions::Now, &self.original).is_err()
            || writeln!(io::stderr()).is_err();
    }
}

/// Reads up to a newline. Returns `Interrupted` on the `interrupt` byte or at EOF.
fn read_line(input: impl BufRead, interrupt: u8) -> io::Result<String> {
    let mut line = Vec::new();
    for byte in io::Read::bytes(input) {
        match byte? {
            b'\n' => {
                let line = String::from_utf8(line);
                return line.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error));
            }
            byte if byte == interrupt => break,
            byte => line.push(byte),
        }
    }
    Err(io::ErrorKind::Interrupted.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_prompt_aborts_on_ctrl_c_or_eof() {
        let ctrl_c = 3;
        assert_eq!(read_line(&b"a b\nc\n"[..], ctrl_c).unwrap(), "a b");
        assert_eq!(read_line(&b"\n"[..], ctrl_c).unwrap(), "");
        for aborted in [&b"a\x03"[..], b"\x03b\n", b"a", b""] {
            let error = read_line(aborted, ctrl_c).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Interrupted, "{aborted:?}");
        }
    }
}
