//! Receives the signals that would otherwise end the process before it has cleaned up.
//!
//! Invariant: between commands, every signal but SIGINT has its usual effect.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, LazyLock};

use futures::future::select_all;
use hstore_malloc::{Disposition, disposition};
use rustix::process::{Signal, kill_current_process_group};
use tokio::signal::unix::{self, SignalKind};

use crate::failure::Failure;

/// Whether no command handles signals. A handler cannot be removed, so it emulates the default then.
static IS_IDLE: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));

/// The signal that was meant for more than the last command, or 0.
static PENDING: AtomicI32 = AtomicI32::new(0);

/// Returns a signal that the last command has handled, and that should end its caller too.
pub(crate) fn take_pending() -> Option<Signal> {
    Signal::from_named_raw(PENDING.swap(0, Ordering::Relaxed))
}

/// Waits for a Ctrl-C that no command handles by itself.
pub(crate) async fn unhandled_ctrl_c() {
    while tokio::signal::ctrl_c().await.is_ok() && !IS_IDLE.load(Ordering::SeqCst) {}
}

/// Passes on a Ctrl-C that reached only the process group of a command.
pub(super) fn interrupt_callers() {
    PENDING.store(Signal::INT.as_raw(), Ordering::Relaxed);
    let _best_effort = kill_current_process_group(Signal::INT);
}

/// Receives signals from the moment it is created.
pub(super) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// The last result of [`Signals::next`].
    pub(super) last: Option<Signal>,
    /// Whether one of the results was SIGTERM. A future can read this while another one waits.
    pub(super) is_terminating: Rc<Cell<bool>>,
}

impl Signals {
    pub(super) fn listen() -> Result<Signals, Failure> {
        let mut signals = Signals::ctrl_c()?;
        IS_IDLE.store(false, Ordering::SeqCst);
        for signal in [
            Signal::TERM,
            Signal::HUP,
            Signal::QUIT,
            Signal::USR1,
            Signal::USR2,
            Signal::ALARM,
            Signal::TSTP,
        ] {
            let previous = disposition(signal.as_raw());
            // A handler would undo `nohup`.
            if previous == Disposition::Ignored {
                continue;
            }
            signals.add(signal)?;
            // A server that embeds the shell has its own handlers.
            if previous == Disposition::Default {
                signal_hook::flag::register_conditional_default(signal.as_raw(), IS_IDLE.clone())
                    .map_err(handler_error)?;
            }
        }
        Ok(signals)
    }

    pub(super) fn ctrl_c() -> Result<Signals, Failure> {
        let mut signals = Signals {
            streams: Vec::new(),
            last: None,
            is_terminating: Rc::default(),
        };
        signals.add(Signal::INT).map(|()| signals)
    }

    fn add(&mut self, signal: Signal) -> Result<(), Failure> {
        let stream = unix::signal(SignalKind::from_raw(signal.as_raw()));
        self.streams.push((signal, stream.map_err(handler_error)?));
        Ok(())
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
        loop {
            let streams = self.streams.iter_mut();
            let index = select_all(streams.map(|(_, stream)| Box::pin(stream.recv())))
                .await
                .1;
            let signal = self.streams[index].0;
            if signal == Signal::TSTP {
                // The lease of a suspended process would expire. This resumes the rest of a pipeline.
                let _best_effort = kill_current_process_group(Signal::CONT);
                continue;
            }
            if [Signal::TERM, Signal::HUP].contains(&signal) {
                PENDING.store(signal.as_raw(), Ordering::Relaxed);
            }
            self.last = Some(signal);
            self.is_terminating
                .update(|it| it || signal == Signal::TERM);
            return signal;
        }
    }

    /// Runs `work`, unless a signal interrupts it.
    pub(super) async fn interrupt<T, E: Into<Failure>>(
        &mut self,
        message: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            // Work that is always ready must not starve the signals.
            biased;
            _ = self.next() => Err(Failure::interrupted(message)),
            result = work => result.map_err(Into::into),
        }
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        IS_IDLE.store(true, Ordering::SeqCst);
    }
}

fn handler_error(error: std::io::Error) -> Failure {
    Failure::io("signal handler", error)
}
