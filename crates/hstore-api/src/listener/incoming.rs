//! Accepts connections and enforces the connection limit and the write timeout.
//!
//! Invariants:
//! - An accepted connection holds a slot until it closes.
//! - Without a free slot, new connections wait in the listen backlog.
//! - No connection is accepted after shutdown begins.
//! - Unused connections cannot hold on to slots. A connection is closed if the remote end stops
//!   reading, or if it has been idle the longest when slots run out.

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use hstore_runtime::{ConnectionThread, ConnectionThreads};
use hstore_tls::SocketPair;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::warnings::Warnings;
use super::{socket, unix};
use crate::connection_limit::{ConnectionSlot, ConnectionSlots};
use crate::descriptors::SHORTAGE;
use crate::stall::{self, StallTimer, WRITE_TIMEOUT};

/// Delay after a failed `accept`, typically for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Consecutive failures of `accept` are logged once in this many attempts.
const ATTEMPTS_PER_WARNING: u64 = 100;

/// Replaces [`WRITE_TIMEOUT`] for a watcher. Its reads become visible only when they reopen a
/// receive window, which can take megabytes.
pub(super) const WATCH_WRITE_TIMEOUT: Duration = Duration::from_mins(10);

/// A source of incoming connections.
pub trait Listen: Send + Sync + 'static {
    /// The byte stream of a connection.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// Returns the next connection, ready for use, and its remote address.
    ///
    /// Cancel safe: a connection is dequeued only when the future completes.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;

    /// Assigns a connection to the thread that will serve it. Defaults to the current runtime.
    fn hand_over(&self, stream: Self::Stream) -> io::Result<(Self::Stream, ConnectionThread)> {
        Ok((stream, ConnectionThread::current()))
    }
}

impl Listen for TcpListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        if unix::is_unix(self) {
            return unix::accept(self).await;
        }
        loop {
            let (stream, remote) = TcpListener::accept(self).await?;
            // A dual-stack socket reports an IPv4 client in IPv6 form.
            let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
            match socket::set_options(&stream) {
                Ok(()) => return Ok((stream, remote)),
                Err(error) => tracing::debug!(%error, "cannot set socket options"),
            }
        }
    }
}

/// A TCP listener that distributes its connections across threads.
#[derive(Debug)]
pub struct ThreadedListener {
    /// The listening socket.
    pub listener: TcpListener,
    /// The threads that serve the accepted connections. Listeners share them through clones.
    pub threads: ConnectionThreads,
}

impl Listen for ThreadedListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        Listen::accept(&self.listener).await
    }

    fn hand_over(&self, stream: TcpStream) -> io::Result<(TcpStream, ConnectionThread)> {
        let Some(thread) = self.threads.least_loaded() else {
            return self.listener.hand_over(stream);
        };
        Ok((thread.adopt(stream)?, thread.clone()))
    }
}

/// A connection and its slot.
#[derive(Debug)]
pub(super) struct Connection<S> {
    stream: S,
    remote: SocketAddr,
    stall: StallTimer,
    /// Whether the socket took the last write although it was not reported as writable.
    is_unready: bool,
    slot: Arc<ConnectionSlot>,
    thread: ConnectionThread,
}

/// Returns a stream of accepted connections that ends on `shutdown`.
pub(super) fn incoming<L: Listen>(
    listener: L,
    slots: Arc<ConnectionSlots>,
    shutdown: CancellationToken,
) -> impl Stream<Item = io::Result<Connection<L::Stream>>> + Send + 'static {
    futures::stream::unfold(
        (listener, slots, shutdown),
        |(listener, slots, shutdown)| async {
            // Shutdown takes priority, because a connection accepted now would not be served.
            let connection = tokio::select! {
                biased;
                () = shutdown.cancelled() => None,
                () = shed_on_shortage(&slots) => None,
                connection = accept_next(&listener, &slots) => Some(connection),
            }?;
            Some((Ok(connection), (listener, slots, shutdown)))
        },
    )
}

/// Never returns.
async fn shed_on_shortage(slots: &ConnectionSlots) {
    loop {
        SHORTAGE.notified().await;
        slots.shed();
    }
}

/// Accepts a connection and waits for its slot. In this order, none is closed without need.
async fn accept_next<L: Listen>(
    listener: &L,
    slots: &Arc<ConnectionSlots>,
) -> Connection<L::Stream> {
    let mut failures = 0_u64;
    loop {
        let accepted = listener.accept().await;
        let accepted =
            accepted.and_then(|(stream, remote)| Ok((listener.hand_over(stream)?, remote)));
        match accepted {
            Ok(((stream, thread), remote)) => {
                slots.make_room().await;
                return Connection {
                    stream,
                    remote,
                    stall: StallTimer::default(),
                    is_unready: false,
                    slot: Arc::new(slots.register()),
                    thread,
                };
            }
            Err(error) => {
                if failures.is_multiple_of(ATTEMPTS_PER_WARNING) {
                    tracing::warn!(%error, "cannot accept a connection");
                }
                failures += 1;
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

impl<S> Connection<S> {
    pub(super) fn remote_address(&self) -> SocketAddr {
        self.remote
    }

    pub(super) fn thread(&self) -> &ConnectionThread {
        &self.thread
    }

    pub(super) fn slot(&self) -> Arc<ConnectionSlot> {
        Arc::clone(&self.slot)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: 'static> Connection<S> {
    /// Returns the two ends of a TCP connection. The mode of its file protects a Unix socket.
    pub(super) fn socket_pair(&self) -> Option<SocketPair> {
        let socket: &TcpStream = (&self.stream as &dyn Any).downcast_ref()?;
        let local = socket.local_addr().ok()?;
        let remote = self.remote;
        Some(SocketPair { local, remote })
    }

    /// Turns a pending write of `bytes` into an error if the remote end has stopped reading.
    fn check_write_timeout(
        &mut self,
        written: Poll<io::Result<usize>>,
        bytes: &[u8],
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        static WARNINGS: Warnings = Warnings::new();
        let delivery = &self.slot.delivery;
        let is_due = written.is_pending() && self.stall.poll_check(context, delivery).is_ready();
        let unready = (written.is_pending() && (is_due || self.is_unready))
            .then(|| self.write_unready(bytes))
            .flatten();
        self.is_unready = unready.is_some();
        if let Poll::Ready(written) = unready.map_or(written, |it| Poll::Ready(Ok(it))) {
            delivery.record_write(written.as_ref().copied().unwrap_or(0));
            self.stall.record_progress();
            return Poll::Ready(written);
        }
        let timeout = if self.slot.is_watching() {
            WATCH_WRITE_TIMEOUT
        } else {
            WRITE_TIMEOUT
        };
        let cause = if delivery.record_blocked() >= timeout {
            "the write timeout has passed"
        } else if is_due
            && delivery
                .permit()
                .is_some_and(|it| self.stall.must_abort(&it))
        {
            stall::CAUSE
        } else {
            return Poll::Pending;
        };
        if let Some(suppressed) = WARNINGS.admit() {
            let remote = self.remote;
            tracing::warn!(%remote, cause, ?timeout, suppressed, "closing a connection that is not read");
        }
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Writes into the space that acknowledged bytes have freed. The kernel reports a socket as
    /// writable only once a third of its buffer is free.
    fn write_unready(&self, bytes: &[u8]) -> Option<usize> {
        let socket: &TcpStream = (&self.stream as &dyn Any).downcast_ref()?;
        rustix::io::write(socket, bytes).ok().filter(|it| *it > 0)
    }
}

impl<S: AsyncWrite + Unpin + 'static> AsyncWrite for Connection<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_write_timeout(written, bytes, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        let first = slices.iter().find(|slice| !slice.is_empty());
        self.check_write_timeout(written, first.map_or(&[], |slice| slice), context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::StreamExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::connection_limit::Capacity;
    use crate::memory::Pools;
    use crate::testing::{bind, within};

    #[tokio::test]
    async fn connection_over_shared_limit_waits_for_slot() {
        let limit = ConnectionSlots::with_capacity(Capacity::Peers(1));
        let connect = async || {
            let (listener, address) = bind().await;
            let connections = incoming(listener, limit.clone(), CancellationToken::new());
            (
                Box::pin(connections),
                TcpStream::connect(address).await.unwrap(),
            )
        };
        let (mut one, _client) = connect().await;
        let (mut two, _other) = connect().await;
        let first = within(one.next()).await.unwrap().unwrap();
        let waiting = timeout(Duration::from_millis(50), two.next()).await;
        assert!(waiting.is_err());
        drop(first);
        assert!(within(two.next()).await.unwrap().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn write_times_out_if_client_stops_reading() {
        let (server, client) = tokio::io::duplex(8);
        let mut connection = Connection {
            stream: server,
            remote: SocketAddr::from(([127, 0, 0, 1], 1)),
            stall: StallTimer::default(),
            is_unready: false,
            slot: Arc::new(ConnectionSlots::new().register()),
            thread: ConnectionThread::current(),
        };
        let mut client = client;
        for _round in 0..3 {
            connection.write_all(&[0; 8]).await.unwrap();
            sleep(WRITE_TIMEOUT / 2).await;
            client.read_exact(&mut [0; 8]).await.unwrap();
        }
        let started_at = Instant::now();
        let error = connection.write_all(&[0; 9]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(started_at.elapsed().as_secs(), WRITE_TIMEOUT.as_secs());
    }

    #[tokio::test]
    async fn watcher_is_served_while_it_frees_any_of_the_socket_buffer() {
        // Unlike TCP, a Unix socket frees its buffer at the moment of the read.
        let (server, mut client) = std::os::unix::net::UnixStream::pair().unwrap();
        server.set_nonblocking(true).unwrap();
        let (listener, address) = bind().await;
        let _replaced = TcpStream::connect(address).await.unwrap();
        let mut connection = accept_next(&listener, &ConnectionSlots::new()).await;
        connection.stream = TcpStream::from_std(std::os::fd::OwnedFd::from(server).into()).unwrap();
        let account = Arc::new(Pools::new(None, 0).account());
        connection.slot.set_account(&account);
        let _watch = Arc::clone(&account.watch_streams);
        tokio::time::pause();
        let mut writing = pin!(async { while connection.write_all(&[0; 1024]).await.is_ok() {} });
        for _ in 0..8 {
            timeout(WATCH_WRITE_TIMEOUT / 2, &mut writing)
                .await
                .unwrap_err();
            io::Read::read_exact(&mut client, &mut [0; 2048]).unwrap();
        }
        timeout(3 * WATCH_WRITE_TIMEOUT, writing).await.unwrap();
    }

    #[tokio::test]
    async fn listener_accepts_nothing_after_shutdown() {
        let (listener, address) = bind().await;
        let shutdown = CancellationToken::new();
        let mut connections = pin!(incoming(listener, ConnectionSlots::new(), shutdown.clone()));
        let _one = TcpStream::connect(address).await.unwrap();
        shutdown.cancel();
        assert!(within(connections.next()).await.is_none());
    }
}
