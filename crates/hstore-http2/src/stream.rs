//! The stream API for request handlers: reading the request and sending the response.
//!
//! Invariant: dropping a stream's last handle closes it. The client receives `RST_STREAM` if the
//! response is incomplete or the rest of the request is no longer needed.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::HeaderMap;

use crate::core::Core;
use crate::head::RequestHead;
use crate::hpack;
use crate::reason::{Reason, StreamError};
use crate::shared::Shared;

/// An accepted request.
#[derive(Debug)]
pub struct IncomingRequest {
    head: Arc<RequestHead>,
    body: Option<Bytes>,
    responder: Responder,
}

/// A request's body and trailers.
#[derive(Debug)]
pub struct Body {
    /// Data that was taken from the stream when the request was accepted.
    first: Option<Bytes>,
    handle: Handle,
}

/// Sends the response to a request.
#[derive(Debug)]
pub struct Responder(Handle);

/// A counted reference to a stream.
#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
    stream: u32,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.update(|core| core.release_handle(self.stream));
    }
}

impl IncomingRequest {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        stream: u32,
        head: Arc<RequestHead>,
        body: Option<Bytes>,
    ) -> IncomingRequest {
        IncomingRequest {
            head,
            body,
            responder: Responder(Handle {
                shared: Arc::clone(shared),
                stream,
            }),
        }
    }

    /// Returns the request head.
    pub fn head(&self) -> &Arc<RequestHead> {
        &self.head
    }

    /// Returns the body if it had fully arrived, in one chunk and without trailers, when the
    /// request was accepted.
    pub fn complete_body(&self) -> Option<&Bytes> {
        self.body.as_ref()
    }

    /// Drops the request and returns only its responder.
    pub fn into_responder(self) -> Responder {
        self.responder
    }

    /// Splits the request into its head, body and responder.
    pub fn into_parts(self) -> (Arc<RequestHead>, Body, Responder) {
        let Handle { shared, stream } = &self.responder.0;
        if let Some(entry) = shared.lock().streams.get(*stream) {
            entry.handles += 1;
        }
        let handle = Handle {
            shared: Arc::clone(shared),
            stream: *stream,
        };
        let first = self.body.filter(|body| !body.is_empty());
        (self.head, Body { first, handle }, self.responder)
    }
}

impl Body {
    /// Polls for the next chunk and releases its flow-control capacity. Returns `None` when only
    /// trailers can follow.
    pub fn poll_data(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, StreamError>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        let Handle { shared, stream } = &self.handle;
        let stream = *stream;
        shared.update(|core| {
            let Some(entry) = core.streams.get(stream) else {
                return Poll::Ready(Some(Err(StreamError::Lost)));
            };
            if let Some(data) = entry.recv.data.pop_front() {
                core.release_stream_capacity(stream, data.len() as u32);
                return Poll::Ready(Some(Ok(data)));
            }
            if entry.recv.is_ended {
                return Poll::Ready(None);
            }
            if let Some(error) = entry.error {
                return Poll::Ready(Some(Err(error)));
            }
            entry.recv.reader = Some(context.waker().clone());
            Poll::Pending
        })
    }

    /// Takes the trailers, if any. Call this after [`Body::poll_data`] returns `None`.
    pub fn trailers(&mut self) -> Option<HeaderMap> {
        let mut core = self.handle.shared.lock();
        core.streams.get(self.handle.stream)?.recv.trailers.take()
    }

    /// Returns whether the body and trailers have been fully read.
    pub fn is_end_stream(&self) -> bool {
        if self.first.is_some() {
            return false;
        }
        let mut core = self.handle.shared.lock();
        core.streams.get(self.handle.stream).is_some_and(|entry| {
            let recv = &entry.recv;
            recv.is_ended && recv.data.is_empty() && recv.trailers.is_none()
        })
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        let stream = self.handle.stream;
        self.handle.shared.update(|core| core.discard_body(stream));
    }
}

impl Responder {
    /// Sends the response headers. If `end_stream` is set, the response has no body.
    pub fn send_head(&mut self, status: u16, fields: &HeaderMap, end_stream: bool) {
        self.send_block(&encode_headers(Some(status), fields), end_stream);
    }

    /// Polls for send capacity in bytes, or returns `None` if the stream was aborted. The capacity
    /// is not reserved, so another stream may use it first.
    pub fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Option<usize>> {
        let capacity = |core: &mut Core| core.send_capacity(self.0.stream, context.waker());
        match self.0.shared.update(capacity) {
            Some(0) => Poll::Pending,
            capacity => Poll::Ready(capacity),
        }
    }

    /// Sends as much of `data`, which must not be empty, as capacity allows, waiting if there is
    /// none. Returns the bytes sent, or `None` if the stream was aborted.
    pub fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        data: &[u8],
        end_stream: bool,
    ) -> Poll<Option<usize>> {
        self.poll_send_from(context, data, None, end_stream)
    }

    /// Like [`Self::poll_send`], but may reference `owner`, which contains `data`, instead of copying.
    pub fn poll_send_from(
        &mut self,
        context: &mut Context<'_>,
        data: &[u8],
        owner: Option<&Bytes>,
        end_stream: bool,
    ) -> Poll<Option<usize>> {
        let stream = self.0.stream;
        let waker = context.waker();
        let send = |core: &mut Core| core.send_some(stream, data, owner, end_stream, waker);
        match self.0.shared.update(send) {
            Some(0) => Poll::Pending,
            sent => Poll::Ready(sent),
        }
    }

    /// Returns a counter that grows while this stream only waits for its turn on the connection, or
    /// `None` if its own window is closed.
    pub fn connection_progress(&self) -> Option<u64> {
        let mut core = self.0.shared.lock();
        (core.streams.get(self.0.stream)?.send.window > 0).then_some(core.streamed_bytes)
    }

    /// Ends the response without trailers.
    pub fn send_end(&mut self) {
        let stream = self.0.stream;
        self.0.shared.update(|core| core.send_end(stream));
    }

    /// Sends trailers, which end the response.
    pub fn send_trailers(&mut self, fields: &HeaderMap) {
        self.send_block(&encode_headers(None, fields), true);
    }

    fn send_block(&mut self, block: &[u8], end_stream: bool) {
        let Handle { shared, stream } = &self.0;
        shared.update(|core| core.send_block(*stream, block, end_stream));
    }

    /// Sends a complete response, or returns `false` and sends nothing if the body does not fit.
    /// `head` and `trailers` come from [`encode_headers`], and `body` must append exactly `bytes`
    /// bytes.
    pub fn try_send_complete(
        &mut self,
        head: &[u8],
        bytes: usize,
        body: impl FnOnce(&mut BytesMut),
        trailers: &[u8],
    ) -> bool {
        let stream = self.0.stream;
        let shared = &self.0.shared;
        shared.update(|core| core.try_send_complete(stream, head, bytes, body, trailers))
    }

    /// Resets the stream.
    pub fn reset(&mut self, reason: Reason) {
        let stream = self.0.stream;
        self.0.shared.update(|core| core.reset(stream, reason));
    }

    /// Polls while the client is still sending a body that the handler has dropped.
    pub fn poll_discarded(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self.0.shared.lock().streams.get(self.0.stream) {
            Some(entry)
                if entry.recv.is_discarding && !entry.recv.is_ended && entry.error.is_none() =>
            {
                entry.recv.reader = Some(context.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(()),
        }
    }

    /// Polls until the stream is reset or the connection closes.
    pub fn poll_reset(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let stream = self.0.stream;
        self.0.shared.update(|core| {
            core.clear_notified(stream);
            match core.streams.get(stream) {
                Some(entry) if entry.error.is_none() => {
                    entry.send.writer = Some(context.waker().clone());
                    Poll::Pending
                }
                _aborted => Poll::Ready(()),
            }
        })
    }
}

/// Encodes a header block that can be reused across responses.
pub fn encode_headers(status: Option<u16>, fields: &HeaderMap) -> Bytes {
    let mut block = BytesMut::new();
    if let Some(status) = status {
        hpack::status(&mut block, status);
    }
    for (name, value) in fields {
        hpack::field(&mut block, name.as_str().as_bytes(), value.as_bytes());
    }
    block.freeze()
}
