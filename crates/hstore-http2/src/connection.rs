//! The connection API for the driver, which is the task that reads and writes the socket.

use std::sync::Arc;
use std::task::Waker;

use bytes::{Buf as _, BytesMut};

use crate::core::{Core, Limits};
use crate::output::Output;
use crate::reason::Reason;
use crate::shared::Shared;
use crate::stream::IncomingRequest;
use crate::{frame, settings};

/// The server side of an HTTP/2 connection.
#[derive(Debug)]
pub struct Connection {
    shared: Arc<Shared>,
}

/// Indicates that the connection has closed, with the error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended(pub Reason);

impl Connection {
    /// Creates a connection that expects the client preface.
    pub fn new(limits: Limits) -> Connection {
        Connection {
            shared: Arc::new(Shared::new(Core::new(limits))),
        }
    }

    /// Consumes all complete frames from `input` and leaves any partial frame in it.
    pub fn receive(&mut self, input: &mut BytesMut) {
        self.shared.lock().receive(input);
    }

    /// Returns the next incoming request, if any.
    pub fn accept(&mut self) -> Option<IncomingRequest> {
        let (stream, head, body) = self.shared.lock().accept()?;
        Some(IncomingRequest::new(&self.shared, stream, head, body))
    }

    /// Marks the driver as running. New output causes no wakeup until it parks again.
    pub fn unpark(&mut self) {
        self.shared.lock().driver = None;
    }

    /// Moves pending output into `output`, which must be empty. Returns whether there was any.
    pub fn take_output(&mut self, output: &mut BytesMut) -> bool {
        debug_assert!(output.is_empty(), "previous output must be written first");
        let mut core = self.shared.lock();
        core.out.move_into(output);
        core.notify_waiting();
        !output.is_empty()
    }

    /// Like [`Self::take_output`], without copying the referenced payloads.
    pub fn swap_output(&mut self, output: &mut Output) -> bool {
        debug_assert!(
            !output.has_remaining(),
            "previous output must be written first"
        );
        let mut core = self.shared.lock();
        std::mem::swap(output, &mut core.out);
        core.notify_waiting();
        output.has_remaining()
    }

    /// Parks the driver and registers `waker` for new output. Returns `false` instead if there is
    /// output to take or the connection has closed.
    ///
    /// Set `write_blocked` if previously taken output is still unwritten. Parking then always
    /// succeeds.
    pub fn try_park(&mut self, waker: &Waker, write_blocked: bool) -> bool {
        let mut core = self.shared.lock();
        let is_closed = core.close_reason.is_some() || core.is_drained();
        if !write_blocked && (is_closed || core.out.has_remaining()) {
            return false;
        }
        core.out.shrink();
        core.driver = Some(waker.clone());
        true
    }

    /// Returns whether the output buffer is full, in which case the driver should stop reading.
    pub fn is_full(&self) -> bool {
        self.shared.lock().is_full()
    }

    /// Returns the size of the request data that has been received but not read.
    pub fn unread_bytes(&self) -> usize {
        self.shared.lock().unread_bytes()
    }

    /// Returns the number of streams that count against [`Limits::streams_max`].
    pub fn open_streams(&self) -> u32 {
        self.shared.lock().open
    }

    /// Changes [`Limits::streams_max`], and informs the client.
    pub fn set_streams_max(&mut self, streams_max: u32) {
        let mut core = self.shared.lock();
        core.limits.streams_max = streams_max;
        frame::put_settings(
            &mut core.out.frames,
            &[(settings::MAX_CONCURRENT_STREAMS, streams_max)],
        );
    }

    /// Sends a keepalive `PING`.
    pub fn send_keepalive(&mut self) {
        self.shared.lock().send_keepalive();
    }

    /// Returns whether any frame has arrived since the last keepalive `PING`.
    pub fn is_alive(&self) -> bool {
        self.shared.lock().is_alive
    }

    /// Sends `GOAWAY`. Streams that the client opens before receiving it are still served.
    pub fn graceful_shutdown(&mut self) {
        self.shared.lock().graceful_shutdown();
    }

    /// Closes the connection: sends `GOAWAY` with `reason` and notifies all handlers.
    pub fn end(&mut self, reason: Reason) {
        self.shared.lock().close(reason);
    }

    /// Returns `Some` once the connection has closed and will produce no further output. Output
    /// that is already buffered should still be written.
    pub fn ended(&self) -> Option<Ended> {
        let core = self.shared.lock();
        match core.close_reason {
            Some(reason) => Some(Ended(reason)),
            // Output that a handler has just produced must be taken first.
            None if core.is_drained() && !core.out.has_remaining() => Some(Ended(Reason::NO_ERROR)),
            None => None,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.lock().abort_all(Reason::CANCEL);
    }
}
