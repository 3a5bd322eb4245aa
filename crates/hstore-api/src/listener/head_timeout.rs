//! Limits the time from the first byte of an HTTP/1 request to the end of its headers. hyper's own
//! timer starts at the previous response, and so serves as the idle timeout.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::connection_limit::ConnectionSlot;

const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The reading half of a connection.
pub(super) struct HeadTimeout<R> {
    reader: R,
    slot: Arc<ConnectionSlot>,
    /// Whether the headers of a request have begun to arrive. The service clears it.
    is_partial: Arc<AtomicBool>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl<R> HeadTimeout<R> {
    pub(super) fn new(reader: R, slot: Arc<ConnectionSlot>, is_partial: Arc<AtomicBool>) -> Self {
        HeadTimeout {
            reader,
            slot,
            is_partial,
            timer: None,
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for HeadTimeout<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let read = Pin::new(&mut this.reader).poll_read(context, buffer);
        if !this.is_partial.load(Relaxed) {
            this.timer = None;
            this.is_partial
                .store(read.is_ready() && !this.slot.is_busy(), Relaxed);
        } else if this
            .timer
            .get_or_insert_with(|| Box::pin(sleep(HEAD_TIMEOUT)))
            .as_mut()
            .poll(context)
            .is_ready()
        {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}
