//! The private control socket between the demo and each child process.
//!
//! The demo creates a socket pair and passes one end as the child's stdin. The socket carries fault
//! injection commands, and the child exits when it closes for any reason. A child accepts the
//! socket only if the peer is its parent and runs the same executable, so no flag, RPC or pipe can
//! enable these faults in a regular node (docs/adr/0017).
//!
//! Invariants:
//! - Only the demo process holds the sending end.
//! - Each message is one line.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use hstore_core::error::ErrorCode;
use hstore_core::error::IoContext as _;
use hstore_net::platform::executable;
use hstore_term::CommandError;

use crate::platform::is_from_parent;

/// Longer lines are split into invalid messages.
const MESSAGE_BYTES_MAX: u64 = 128;

/// The demo's end of the socket.
#[derive(Debug)]
pub(super) struct ControlSender(UnixStream);

impl ControlSender {
    /// Returns the demo's end and the stdin for the child.
    pub(super) fn pair() -> io::Result<(ControlSender, Stdio)> {
        let (ours, theirs) = UnixStream::pair()?;
        // A paused child must not block the demo.
        ours.set_nonblocking(true)?;
        Ok((ControlSender(ours), Stdio::from(OwnedFd::from(theirs))))
    }

    pub(super) fn send(&mut self, message: &str) -> io::Result<()> {
        self.0.write_all(format!("{message}\n").as_bytes())
    }
}

/// The child's end of the socket.
#[derive(Debug)]
pub(super) struct ControlReceiver(BufReader<UnixStream>);

impl ControlReceiver {
    /// Takes the socket from stdin after verifying that the demo created it.
    pub(super) fn from_stdin() -> Result<ControlReceiver, CommandError> {
        let stdin = io::stdin();
        if !is_from_demo(&stdin) {
            let message = "this subcommand is internal: only hstore-server demo can run it";
            return Err(CommandError::new(ErrorCode::InvalidArgument, message).hint(
                "run `hstore-server demo` for a demo cluster, or `hstore-server start` for a node",
            ));
        }
        let socket = stdin.as_fd().try_clone_to_owned();
        let socket = socket.io_context("cannot open the control socket")?;
        Ok(ControlReceiver(BufReader::new(UnixStream::from(socket))))
    }

    /// Returns the next message, or `None` once the demo has exited.
    pub(super) fn recv(&mut self) -> Option<String> {
        let mut line = Vec::new();
        let mut bounded = self.0.by_ref().take(MESSAGE_BYTES_MAX);
        let read = bounded.read_until(b'\n', &mut line);
        if !matches!(read, Ok(count) if count > 0) {
            return None;
        }
        Some(String::from_utf8_lossy(&line).trim_end().to_owned())
    }
}

/// Returns whether `socket` is from this process's parent, and that runs the same executable.
fn is_from_demo(socket: &io::Stdin) -> bool {
    let [own, parent] = [std::process::id(), std::os::unix::process::parent_id()].map(executable);
    is_from_parent(socket) && own.is_some() && own == parent
}
