//! Drives one HTTP/2 client connection.
//!
//! Fast-path calls run in the connection's task. They need no other wakeups, and the responses to
//! requests that arrived together are written together. So do lease keep-alive streams, whose
//! messages take as little work. Watch streams share a second task. Every other request gets its
//! own, so it cannot block the connection.
//!
//! Invariants:
//! - All received requests are started before any response is written, and output is written only
//!   when no more responses are ready.
//! - A request is canceled when the client resets its stream or the connection fails.
//! - Reading pauses while too much output is buffered, or unread input exceeds the memory budget.

mod buffers;
mod fast_path;
mod future_pool;
mod keepalive;
mod response;
mod stream_limit;
mod watch_task;

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use hstore_http2::{Connection, Ended, IncomingRequest, Limits, Output, Reason};
use hstore_node::ClientId;
use hyper::{Method, Request, Version, header};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use tokio_util::io::poll_write_buf;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::buffers::Buffers;
use self::future_pool::FuturePool;
use self::keepalive::Keepalive;
use self::stream_limit::StreamLimit;
use self::watch_task::WatchTask;
use super::send_budget::SendBudget;
use super::service::Service;
use crate::connection_limit::ConnectionSlot;
use crate::methods::{self, Shape};
use crate::options;
use crate::request_body::{Http2Body, RequestBody};

const LIMITS: Limits = Limits {
    stream_window_bytes: 2 * 1024 * 1024,
    connection_window_bytes: 8 * 1024 * 1024,
    streams_max: 4096,
    // After a stall, every request that timed out arrives together with its reset.
    early_resets_max: 4096,
    faults_max: 1024,
    head_bytes_max: super::HEAD_BYTES_MAX,
    out_bytes_max: 512 * 1024,
};

/// The limits on a node that waits for its cluster, and so has no memory budget.
const WAITING_LIMITS: Limits = Limits {
    stream_window_bytes: 64 * 1024,
    connection_window_bytes: 64 * 1024,
    streams_max: 16,
    out_bytes_max: 64 * 1024,
    ..LIMITS
};

/// The size of one read, and the maximum number of reads before requests are dispatched.
const READ_BYTES: usize = 16 * 1024;
const READS_MAX: usize = 4;

/// How long to wait for the client to close its side after the last write.
const LINGER: Duration = Duration::from_millis(300);

/// The request handler and resource accounting of one connection.
pub(super) struct ClientContext {
    pub(super) service: Service,
    pub(super) remote: SocketAddr,
    pub(super) keepalive: options::Keepalive,
    pub(super) slot: Arc<ConnectionSlot>,
    pub(super) budget: Arc<SendBudget>,
}

/// Serves a connection until it closes. After `shutdown`, it finishes the in-flight requests.
pub(super) async fn serve<S>(
    stream: S,
    client: ClientContext,
    tasks: TaskTracker,
    shutdown: CancellationToken,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut socket = BufferedSocket::new(stream);
    let client = Arc::new(client);
    let (mut connection, mut stream_limit) = StreamLimit::connect(&client);
    let mut buffers = Buffers::new(client.service.account().cloned());
    let mut keepalive = Keepalive::new(client.keepalive);
    let mut calls = FuturePool::new();
    let mut keep_alives = FuturePool::new();
    let mut watches = None;
    let mut in_flight = None;
    let mut shutdown = pin!(shutdown.cancelled_owned());
    let evicted = client.slot.eviction();
    let mut evicted = pin!(evicted.cancelled());
    let mut closing = false;
    let ended = poll_fn(|context| {
        connection.unpark();
        if !closing && shutdown.as_mut().poll(context).is_ready() {
            closing = true;
            connection.graceful_shutdown();
        }
        if !closing && evicted.as_mut().poll(context).is_ready() {
            closing = true;
            if client.slot.is_busy() {
                // A request raced with the eviction, so close gracefully.
                connection.graceful_shutdown();
            } else {
                // GOAWAY informs the client that any request arriving now was not processed.
                connection.end(Reason::NO_ERROR);
            }
        }
        loop {
            let has_room = buffers.poll_input(connection.unread_bytes(), context)?;
            let is_eof = has_room && socket.read(&mut connection, context)?;
            if let Some(timer) = &mut keepalive {
                // The write timeout covers a client that is not reading.
                if socket.is_write_blocked() || !has_room {
                    timer.postpone(client.slot.is_watching());
                }
                if timer.poll_expired(&mut connection, context).is_ready() {
                    tracing::debug!("keepalive ping timed out");
                    keepalive = None;
                    connection.end(Reason::NO_ERROR);
                }
            }
            while let Some(incoming) = connection.accept() {
                let body = incoming.complete_body();
                let call = client.service.fast_call(incoming.head(), body);
                #[cfg(test)]
                crate::testing::TOOK_FAST_PATH.set(Some(call.is_some()));
                let shape = || Some(methods::Method::find(incoming.head().uri.path())?.shape);
                match call {
                    Some(call) => calls.push(fast_path::serve(call, &client, incoming)),
                    None if shape() == Some(Shape::Renewals) => {
                        keep_alives.push(Box::pin(serve_call(&client, incoming)));
                    }
                    None if shape() == Some(Shape::Watches) => {
                        let task = watches.get_or_insert_with(|| WatchTask::spawn(&tasks));
                        task.push(Box::pin(serve_call(&client, incoming)));
                    }
                    None => {
                        let call = serve_call(&client, incoming);
                        drop(tasks.spawn(ClientId::current().scope(call)));
                    }
                }
            }
            if !calls.is_empty() {
                in_flight.get_or_insert_with(|| client.slot.begin_request());
            }
            calls.poll(context);
            if !keep_alives.is_empty() {
                keep_alives.poll(context);
            }
            if calls.is_empty() {
                in_flight = None;
            }
            calls.poll_trim(context);
            keep_alives.poll_trim(context);
            stream_limit.update(&mut connection, &client);
            socket.write(&mut connection, context)?;
            buffers.set_blocked(socket.is_write_blocked())?;
            if is_eof {
                return Poll::Ready(Ok(Ended(Reason::CANCEL)));
            }
            if let Some(ended) = connection.ended()
                && !socket.is_write_blocked()
            {
                ready!(socket.close(context))?;
                return Poll::Ready(Ok(ended));
            }
            if has_room && socket.may_read_more(&connection) {
                continue;
            }
            if connection.try_park(context.waker(), socket.is_write_blocked()) {
                socket.release_idle_buffers();
                // A pause must not outlast the input that caused it, nor a charge lag behind it.
                if buffers.poll_input(connection.unread_bytes(), context)? && !has_room {
                    context.waker().wake_by_ref();
                }
                return Poll::Pending;
            }
        }
    });
    let ended: io::Result<Ended> = ended.await;
    let Ended(reason) = ended?;
    // Drain the input: data that arrives on a closed socket makes the kernel discard unsent output.
    let drain = poll_fn(|context| socket.poll_drain(context));
    let _timed_out = timeout(LINGER, drain).await;
    tracing::debug!(%reason, "connection closed");
    Ok(())
}

/// Returns the future that handles a request outside the fast path.
fn serve_call(
    client: &Arc<ClientContext>,
    incoming: IncomingRequest,
) -> impl Future<Output = ()> + Send + use<> {
    let (head, body, responder) = incoming.into_parts();
    let is_head = head.method == Method::HEAD;
    // The client can finish such a body without anything from the server.
    let fits_window = |bytes: u64| bytes <= u64::from(LIMITS.stream_window_bytes);
    let awaits_body =
        head.content_length.is_some_and(fits_window) && !head.headers.contains_key(header::EXPECT);
    let mut request = Request::new(RequestBody::Http2(Http2Body::new(
        body,
        head.content_length,
    )));
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = head.uri.clone();
    *request.version_mut() = Version::HTTP_2;
    *request.headers_mut() = head.headers.clone();
    let response = client.service.handle(request);
    let in_flight = client.slot.begin_request();
    let client = Arc::clone(client);
    async move {
        let _guard = in_flight;
        response::await_and_send(response, responder, is_head, awaits_body, client).await;
    }
}

struct BufferedSocket<S> {
    stream: S,
    /// Received bytes that do not yet form a complete frame.
    input: BytesMut,
    /// Whether more input may be available.
    readable: bool,
    output: Output,
    /// Whether the stream may hold output in a buffer of its own, as TLS does.
    needs_flush: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> BufferedSocket<S> {
    fn new(stream: S) -> BufferedSocket<S> {
        BufferedSocket {
            stream,
            input: BytesMut::new(),
            readable: true,
            output: Output::default(),
            needs_flush: false,
        }
    }

    /// Feeds available input to `connection`, subject to backpressure. Returns `true` on EOF.
    fn read(&mut self, connection: &mut Connection, context: &mut Context<'_>) -> io::Result<bool> {
        let mut chunk = [MaybeUninit::uninit(); READ_BYTES];
        for _ in 0..READS_MAX {
            self.readable = connection.ended().is_none();
            if !self.readable || connection.is_full() {
                return Ok(false);
            }
            let mut chunk = ReadBuf::uninit(&mut chunk);
            match Pin::new(&mut self.stream).poll_read(context, &mut chunk) {
                Poll::Pending => {
                    self.readable = false;
                    return Ok(false);
                }
                Poll::Ready(read) => read?,
            }
            if chunk.filled().is_empty() {
                return Ok(true);
            }
            self.input.extend_from_slice(chunk.filled());
            connection.receive(&mut self.input);
        }
        Ok(false)
    }

    /// Writes pending output until none is left or the socket would block.
    fn write(&mut self, connection: &mut Connection, context: &mut Context<'_>) -> io::Result<()> {
        loop {
            if !self.output.has_remaining() && !connection.swap_output(&mut self.output) {
                if self.needs_flush
                    && let Poll::Ready(flushed) = Pin::new(&mut self.stream).poll_flush(context)
                {
                    self.needs_flush = false;
                    return flushed;
                }
                return Ok(());
            }
            self.needs_flush = true;
            match poll_write_buf(Pin::new(&mut self.stream), context, &mut self.output)? {
                Poll::Pending => return Ok(()),
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(_written) => {}
            }
        }
    }

    fn is_write_blocked(&self) -> bool {
        self.output.has_remaining() || self.needs_flush
    }

    /// Returns whether to read again immediately, for example after backpressure was lifted.
    fn may_read_more(&self, connection: &Connection) -> bool {
        self.readable && !connection.is_full()
    }

    fn release_idle_buffers(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.output.shrink();
    }

    /// Discards input until EOF or an error.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut chunk = [MaybeUninit::uninit(); READ_BYTES];
        loop {
            let mut chunk = ReadBuf::uninit(&mut chunk);
            let read = ready!(Pin::new(&mut self.stream).poll_read(context, &mut chunk));
            if read.is_err() || chunk.filled().is_empty() {
                return Poll::Ready(());
            }
        }
    }

    /// Flushes and shuts down the write side.
    fn close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, duplex};
    use tokio::time::sleep;

    use super::*;
    use crate::connection_limit::ConnectionSlots;
    use crate::options::ApiConfig;
    use crate::testing::*;
    use crate::web::ClientPort;

    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0whatever";

    async fn spawn_server(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        let (api, _lifecycle) = api_context_with(|_config| {}).await;
        let client = ClientContext {
            service: Service::Node(ClientPort::new(api, ApiConfig::default(), Arc::default())),
            remote: ([127, 0, 0, 1], 1).into(),
            keepalive: options::Keepalive::default(),
            slot: Arc::new(ConnectionSlots::new().register()),
            budget: SendBudget::new(0),
        };
        let tasks = TaskTracker::new();
        let shutdown = CancellationToken::new();
        drop(tasks.spawn(serve(stream, client, tasks.clone(), shutdown)));
    }

    /// Like TLS, the stream accepts more output than its socket does.
    #[tokio::test(start_paused = true)]
    async fn output_is_flushed_when_the_socket_drains() {
        let (local, mut remote) = duplex(1000);
        spawn_server(BufWriter::new(local)).await;
        let input = [PREFACE, &PING.repeat(100)].concat();
        remote.write_all(&input).await.unwrap();
        let mut acknowledgments = vec![0; 100 * PING.len()];
        within(remote.read_exact(&mut acknowledgments))
            .await
            .unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn rejection_waits_briefly_for_the_rest_of_the_request() {
        let (local, remote) = duplex(4096);
        spawn_server(local).await;
        let (mut sender, connection) = h2::client::handshake(remote).await.unwrap();
        drop(TaskTracker::new().spawn(connection));
        let second = Duration::from_secs(1);
        for (sends_body, limit) in [(true, second), (false, 10 * second)] {
            let request = Request::put("http://localhost/nowhere").header("content-length", 1);
            let request = request.body(()).unwrap();
            let (mut response, mut body) = sender.send_request(request, false).unwrap();
            assert!(timeout(second, &mut response).await.is_err());
            if sends_body {
                body.send_data("x".into(), true).unwrap();
            }
            let response = timeout(limit, response).await.unwrap();
            assert_eq!(response.unwrap().status(), 404);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keepalive_resumes_after_blocked_write() {
        let (local, mut remote) = duplex(1000);
        spawn_server(local).await;
        remote.write_all(PREFACE).await.unwrap();
        remote.write_all(&PING.repeat(100)).await.unwrap();
        // The first keepalive ping becomes due while writes are blocked.
        sleep(Duration::from_secs(35)).await;
        let mut received = Vec::new();
        let result = timeout(Duration::from_mins(5), remote.read_to_end(&mut received)).await;
        result
            .expect("unresponsive client is disconnected")
            .unwrap();
    }
}
