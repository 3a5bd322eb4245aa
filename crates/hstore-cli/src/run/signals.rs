//! Receives the signals that would otherwise end the process before it has cleaned up.

use futures::future::select_all;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::failure::Failure;

/// Receives signals from the moment it is created.
pub(super) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// Whether [`Signals::next`] has returned.
    pub(super) has_received: bool,
}

impl Signals {
    pub(super) fn listen() -> Result<Signals, Failure> {
        let ignored = ignored_mask().unwrap_or(0);
        let others = [
            Signal::HUP,
            Signal::QUIT,
            Signal::USR1,
            Signal::USR2,
            Signal::ALARM,
        ];
        // A handler would undo `nohup`.
        let is_fatal = |signal: &Signal| ignored & (1 << (signal.as_raw() - 1)) == 0;
        Signals::of(
            others
                .into_iter()
                .filter(is_fatal)
                .chain([Signal::INT, Signal::TERM]),
        )
    }

    pub(super) fn ctrl_c() -> Result<Signals, Failure> {
        Signals::of([Signal::INT])
    }

    fn of(signals: impl IntoIterator<Item = Signal>) -> Result<Signals, Failure> {
        let mut streams = Vec::new();
        for signal in signals {
            let stream = unix::signal(SignalKind::from_raw(signal.as_raw()));
            streams.push((
                signal,
                stream.map_err(|it| Failure::io("signal handler", it))?,
            ));
        }
        Ok(Signals {
            streams,
            has_received: false,
        })
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
        let streams = self.streams.iter_mut();
        let index = select_all(streams.map(|(_, stream)| Box::pin(stream.recv())))
            .await
            .1;
        self.has_received = true;
        self.streams[index].0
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

fn ignored_mask() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}
