//! An HTTP/2 connection whose dialer has sent the start of the preface, to get the server's answer
//! before hyper sends a request.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::dial::Wire;

/// The bytes that start every HTTP/2 connection (RFC 9113, section 3.4).
pub(crate) const MAGIC: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Yields a connection once the server has accepted it.
pub(crate) type Answer = BoxFuture<'static, io::Result<Box<dyn Wire>>>;

/// A stream that discards hyper's copy of [`MAGIC`].
///
/// Invariant: `stream` leads nowhere until `answer` has succeeded.
pub(crate) struct Prefaced {
    answer: Option<Answer>,
    stream: Box<dyn Wire>,
    skip_bytes: usize,
}

impl Prefaced {
    /// Wraps a connection that the server has accepted.
    pub(crate) fn accepted(stream: Box<dyn Wire>) -> Prefaced {
        Prefaced {
            answer: None,
            stream,
            skip_bytes: MAGIC.len(),
        }
    }

    /// Holds back all reads and writes until `answer` is ready.
    pub(crate) fn awaiting(answer: Answer) -> Prefaced {
        Prefaced {
            answer: Some(answer),
            ..Prefaced::accepted(Box::new(tokio::io::empty()))
        }
    }

    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(answer) = &mut self.answer {
            let result = ready!(answer.poll_unpin(context));
            self.answer = None;
            self.stream = result?;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Prefaced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_answer(context))?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Prefaced {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.skip_bytes == 0 {
            ready!(self.poll_answer(context))?;
            return Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        }
        let offered: usize = slices.iter().map(|slice| slice.len()).sum();
        let skipped = offered.min(self.skip_bytes);
        self.skip_bytes -= skipped;
        Poll::Ready(Ok(skipped))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
