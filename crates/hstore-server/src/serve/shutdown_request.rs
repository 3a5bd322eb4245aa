//! Shutdown requests, sent to the main task over a bounded channel.
//!
//! The first request determines the outcome. A later, more forceful request can speed up the
//! shutdown but never cancels it.

use tokio::sync::mpsc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownMode {
    /// Exit immediately, like `SIGKILL`.
    Kill,
    /// Stop gracefully, then start again with the recorded settings.
    Restart,
    /// Like `Stop`, but the process then waits for another request.
    Standby,
    /// Reject new requests, transfer leadership, drain, sync and exit.
    Stop,
    /// Like `Stop`, but without time to drain.
    StopNow,
}

const CHANNEL_CAPACITY: usize = 8;

#[derive(Clone, Debug)]
pub(crate) struct ShutdownHandle {
    sender: mpsc::Sender<ShutdownMode>,
}

impl ShutdownHandle {
    pub(crate) fn new() -> (ShutdownHandle, mpsc::Receiver<ShutdownMode>) {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        (ShutdownHandle { sender }, receiver)
    }

    /// Requests a shutdown without waiting for it.
    pub(crate) fn request(&self, mode: ShutdownMode) {
        // If the channel is full or closed, a shutdown is already under way.
        let _dropped = self.sender.try_send(mode);
    }
}
