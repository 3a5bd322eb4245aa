//! A connection that may or may not be encrypted, and whose first bytes can be inspected.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader, ReadBuf};
use tokio_rustls::TlsStream;

/// rustls reads 4 KiB at a time, which would take many system calls for one batch of entries.
const TLS_READ_BYTES: usize = 32 * 1024;

/// A plaintext or TLS connection. Written data may stay buffered until it is flushed.
#[derive(Debug)]
pub struct Stream<S> {
    /// Bytes consumed by `starts_with`, which the next reads replay.
    peeked: Bytes,
    inner: Inner<S>,
}

#[derive(Debug)]
enum Inner<S> {
    Plain(S),
    Tls(Box<TlsStream<BufReader<Stream<S>>>>),
}

/// Evaluates `$call` with `$stream` bound to the pinned inner stream.
macro_rules! with_inner {
    ($this:ident, $stream:ident => $call:expr) => {
        match &mut $this.inner {
            Inner::Plain(inner) => {
                let $stream = Pin::new(inner);
                $call
            }
            Inner::Tls(inner) => {
                let $stream = Pin::new(&mut **inner);
                $call
            }
        }
    };
}

impl<S> Stream<S> {
    /// Wraps a plaintext connection.
    pub fn plain(stream: S) -> Stream<S> {
        Stream {
            peeked: Bytes::new(),
            inner: Inner::Plain(stream),
        }
    }

    pub(crate) fn tls(stream: impl Into<TlsStream<BufReader<Stream<S>>>>) -> Stream<S> {
        Stream {
            peeked: Bytes::new(),
            inner: Inner::Tls(Box::new(stream.into())),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream<S> {
    /// Prepares the connection for carrying TLS.
    pub(crate) fn buffered(self) -> BufReader<Stream<S>> {
        BufReader::with_capacity(TLS_READ_BYTES, self)
    }

    /// Returns whether the unread input starts with `prefix`, without consuming it. Reads only until
    /// that is decided.
    ///
    /// Not cancel safe.
    pub async fn starts_with(&mut self, prefix: &[u8]) -> io::Result<bool> {
        let mut seen = Vec::from(std::mem::take(&mut self.peeked));
        while seen.len() < prefix.len() && prefix.starts_with(&seen) {
            let mut buffer = vec![0; prefix.len() - seen.len()];
            match self.read(&mut buffer).await? {
                0 => break,
                length => seen.extend(&buffer[..length]),
            }
        }
        self.peeked = seen.into();
        Ok(self.peeked.starts_with(prefix))
    }

    /// Returns the next `length` bytes without consuming them. Cancel safe.
    pub async fn peek(&mut self, length: usize) -> io::Result<&[u8]> {
        while self.peeked.len() < length {
            let mut buffer = vec![0; length - self.peeked.len()];
            match with_inner!(self, stream => stream.get_mut().read(&mut buffer).await)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.peeked = [&self.peeked[..], &buffer[..read]].concat().into(),
            }
        }
        Ok(&self.peeked[..length])
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.peeked.is_empty() {
            return with_inner!(self, stream => stream.poll_read(context, buffer));
        }
        let length = self.peeked.len().min(buffer.remaining());
        buffer.put_slice(&self.peeked.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        with_inner!(self, stream => stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with_inner!(self, stream => stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        match &self.inner {
            Inner::Plain(inner) => inner.is_write_vectored(),
            Inner::Tls(inner) => inner.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_inner!(self, stream => stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_inner!(self, stream => stream.poll_shutdown(context))
    }
}
