//! Shutdown signals. The first one starts a graceful shutdown and the second exits immediately.

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals that request a shutdown.
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
    background: bool,
}

impl Signals {
    /// Installs the signal handlers. A background process has no terminal and ignores `SIGHUP`.
    pub fn listen(background: bool) -> Result<Signals, CodedError> {
        let signal = |kind| {
            signal(kind)
                .map_err(|error| coded_error!(Internal, "cannot install signal handlers: {error}"))
        };
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
            background,
        })
    }

    /// Waits for the next signal and returns its name. Cancel safe.
    pub async fn next(&mut self) -> &'static str {
        loop {
            // The streams only close when the runtime shuts down.
            tokio::select! {
                Some(()) = self.terminate.recv() => return "SIGTERM",
                Some(()) = self.interrupt.recv() => return "SIGINT",
                Some(()) = self.hang_up.recv() => {
                    if !self.background {
                        return "SIGHUP";
                    }
                }
                else => std::future::pending().await,
            }
        }
    }
}

/// Makes a write beyond the limit on file sizes fail. By default, it would end the process, even if
/// only the log has reached that limit.
pub fn survive_file_size_limit() {
    let is_exceeded = std::sync::Arc::default();
    let _best_effort = signal_hook::flag::register(signal_hook::consts::SIGXFSZ, is_exceeded);
}

/// Sends `SIGKILL` to this process, so nothing is closed or flushed.
pub fn kill_self() -> ! {
    let pid = rustix::process::getpid();
    if pid.is_init() {
        // The first process of a container ignores that signal from within the container.
        std::process::exit(128 + rustix::process::Signal::KILL.as_raw());
    }
    match rustix::process::kill_process(pid, rustix::process::Signal::KILL) {
        Ok(()) => loop {
            std::thread::park();
        },
        Err(_error) => std::process::abort(),
    }
}
