//! Confirmation and password prompts. Each follows the lines that are queued for the terminal.

use std::io::{self, BufRead, IsTerminal as _, Write as _};

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

use crate::sink;

/// Returns whether stdin and stderr are both terminals.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prompts for yes or no, defaulting to no.
pub fn confirm(question: &str) -> bool {
    sink::flush();
    let mut stderr = io::stderr().lock();
    if write!(stderr, "{question} [y/N] ")
        .and_then(|()| stderr.flush())
        .is_err()
    {
        return false;
    }
    let mut input = String::new();
    let read = io::stdin().read_line(&mut input);
    read.is_ok() && matches!(input.trim(), "y" | "Y" | "yes" | "Yes")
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
