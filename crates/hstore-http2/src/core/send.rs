//! The send path: encodes responses subject to flow control.
//!
//! Invariant: body data is charged to the stream and connection windows as it is written to the
//! output buffer. There is no intermediate queue.

use std::task::Waker;

use bytes::{Buf as _, Bytes, BytesMut};

use super::Core;
use crate::frame::{self, flag, kind};
use crate::reason::{Reason, StreamError};
use crate::stream_table::StreamState;

/// Maximum streams woken for send capacity at a time. Another is woken when one of them has polled
/// and capacity remains, which avoids a thundering herd on small window updates.
const NOTIFIED_MAX: usize = 16;

/// Maximum capacity granted to one stream at a time, for fairness.
const GRANT_BYTES_MAX: usize = 64 * 1024;

/// Less data than this is copied, so that small frames share a buffer.
const REFERENCED_BYTES_MIN: usize = 16 * 1024;

impl Core {
    /// Removes stale entries from the wait queue once many have accumulated.
    pub(crate) fn prune_waiting(&mut self) {
        if self.waiting.len() > 2 * self.streams.len() + NOTIFIED_MAX {
            let streams = &mut self.streams;
            self.waiting.retain(|stream| {
                let entry = streams.get(*stream);
                entry.is_some_and(|entry| entry.error.is_none() && entry.send.is_queued)
            });
        }
    }

    /// Returns how many bytes the stream may send now, or `None` if it was aborted. If the capacity
    /// is zero, registers `waker`.
    pub(crate) fn send_capacity(&mut self, stream: u32, waker: &Waker) -> Option<usize> {
        let buffered = self.out.remaining();
        self.clear_notified(stream);
        let entry = self.streams.get(stream)?;
        if entry.error.is_some() {
            return None;
        }
        let send = &mut entry.send;
        let shared_capacity = self
            .send_window
            .min(self.limits.out_bytes_max as i64 - buffered as i64);
        let capacity = send
            .window
            .min(shared_capacity)
            .clamp(0, GRANT_BYTES_MAX as i64);
        if capacity == 0 {
            send.writer = Some(waker.clone());
            if send.window > 0 && !send.is_queued {
                send.is_queued = true;
                self.waiting.push_back(stream);
            }
        }
        Some(capacity as usize)
    }

    /// Records that the stream's handler has run, which lets another stream be notified.
    pub(crate) fn clear_notified(&mut self, stream: u32) {
        if let Some(entry) = self.streams.get(stream)
            && std::mem::take(&mut entry.send.is_notified)
        {
            self.notified -= 1;
        }
    }

    /// Wakes a bounded number of waiting streams if the connection has send capacity.
    pub(crate) fn notify_waiting(&mut self) {
        while self.notified < NOTIFIED_MAX
            && self.send_window > 0
            && !self.is_full()
            && let Some(stream) = self.waiting.pop_front()
        {
            if let Some(entry) = self.streams.get(stream) {
                entry.send.is_queued = false;
                // A stream without a waker will not poll, so do not count it.
                if entry.send.writer.is_some() && !entry.send.is_notified {
                    entry.send.is_notified = true;
                    self.notified += 1;
                }
                entry.wake_writer();
            }
        }
    }

    /// Returns whether the output buffer has reached its limit.
    pub(crate) fn is_full(&self) -> bool {
        self.out.remaining() >= self.limits.out_bytes_max
    }

    /// Returns the stream if its response half is still open.
    fn writable_stream(&mut self, stream: u32) -> Option<&mut StreamState> {
        self.clear_notified(stream);
        self.streams
            .get(stream)
            .filter(|entry| entry.error.is_none() && !entry.send.is_ended)
    }

    /// Writes a header block, using `CONTINUATION` frames if necessary.
    pub(crate) fn send_block(&mut self, stream: u32, mut block: &[u8], end_stream: bool) {
        let bytes_max = self.peer.frame_bytes_max;
        let Some(entry) = self.writable_stream(stream) else {
            return;
        };
        entry.send.is_ended = end_stream;
        let mut flags = if end_stream { flag::END_STREAM } else { 0 };
        let mut kind = kind::HEADERS;
        let mut prefix = self.take_block_prefix();
        loop {
            let len = block.len().min(bytes_max - prefix.len());
            if len == block.len() {
                flags |= flag::END_HEADERS;
            }
            frame::put_header(
                &mut self.out.frames,
                prefix.len() + len,
                kind,
                flags,
                stream,
            );
            self.out.frames.extend_from_slice(prefix);
            self.out.frames.extend_from_slice(&block[..len]);
            prefix = &[];
            block = &block[len..];
            if block.is_empty() {
                break;
            }
            kind = kind::CONTINUATION;
            flags = 0;
        }
        if end_stream {
            self.on_half_close(stream);
        }
    }

    /// Writes as much of `data` as capacity allows. Returns the bytes written, or `None` if the
    /// stream was aborted. If there is no capacity, registers `waker`.
    ///
    /// `owner` is a buffer that contains `data`, and that the output may reference.
    pub(crate) fn send_some(
        &mut self,
        stream: u32,
        data: &[u8],
        owner: Option<&Bytes>,
        end_stream: bool,
        waker: &Waker,
    ) -> Option<usize> {
        let bytes = self.send_capacity(stream, waker)?.min(data.len());
        if bytes > 0 {
            // A reference keeps the whole buffer in memory, but only `bytes` count toward the limit.
            let owner = owner.filter(|it| bytes >= REFERENCED_BYTES_MIN.max(it.len() / 2));
            let end_stream = end_stream && bytes == data.len();
            self.send_data(stream, &data[..bytes], owner, end_stream);
        }
        Some(bytes)
    }

    /// Ends the body with an empty `DATA` frame.
    pub(crate) fn send_end(&mut self, stream: u32) {
        self.send_data(stream, &[], None, true);
    }

    /// Writes `DATA` frames. The caller must have checked the capacity.
    fn send_data(&mut self, stream: u32, mut data: &[u8], owner: Option<&Bytes>, end_stream: bool) {
        let bytes_max = self.peer.frame_bytes_max;
        let Some(entry) = self.writable_stream(stream) else {
            return;
        };
        entry.send.is_ended = end_stream;
        entry.send.window -= data.len() as i64;
        self.send_window -= data.len() as i64;
        self.streamed_bytes += data.len() as u64;
        loop {
            let len = data.len().min(bytes_max);
            let is_end = end_stream && len == data.len();
            let flags = if is_end { flag::END_STREAM } else { 0 };
            frame::put_header(&mut self.out.frames, len, kind::DATA, flags, stream);
            match owner {
                Some(owner) => self.out.push_payload(owner.slice_ref(&data[..len])),
                None => self.out.frames.extend_from_slice(&data[..len]),
            }
            data = &data[len..];
            if data.is_empty() {
                break;
            }
        }
        if end_stream {
            self.on_half_close(stream);
        }
    }

    /// Writes headers, body and trailers at once. Returns `false` if the body does not fit.
    pub(crate) fn try_send_complete(
        &mut self,
        stream: u32,
        head: &[u8],
        bytes: usize,
        body: impl FnOnce(&mut BytesMut),
        trailers: &[u8],
    ) -> bool {
        let buffer_space = self
            .limits
            .out_bytes_max
            .saturating_sub(self.out.remaining()) as i64;
        let capacity = self.send_window.min(buffer_space);
        let bytes_max = self.peer.frame_bytes_max;
        let Some(entry) = self.writable_stream(stream) else {
            // The stream is closed, so discard the response.
            return true;
        };
        if bytes as i64 > entry.send.window.min(capacity) || bytes > bytes_max {
            return false;
        }
        entry.send.is_ended = true;
        self.send_window -= bytes as i64;
        let prefix = self.take_block_prefix();
        let out = &mut self.out.frames;
        let length = prefix.len() + head.len();
        frame::put_header(out, length, kind::HEADERS, flag::END_HEADERS, stream);
        out.extend_from_slice(prefix);
        out.extend_from_slice(head);
        frame::put_header(out, bytes, kind::DATA, 0, stream);
        let before = out.len();
        body(out);
        debug_assert_eq!(out.len() - before, bytes, "body length mismatch");
        let flags = flag::END_HEADERS | flag::END_STREAM;
        frame::put_header(out, trailers.len(), kind::HEADERS, flags, stream);
        out.extend_from_slice(trailers);
        self.on_half_close(stream);
        true
    }

    /// Sends `RST_STREAM` unless the stream is already closed.
    pub(crate) fn reset(&mut self, stream: u32, reason: Reason) {
        let is_open = self
            .streams
            .get(stream)
            .is_some_and(|entry| !entry.is_closed());
        if is_open {
            frame::put_reset(&mut self.out.frames, stream, reason);
            self.abort_stream(stream, StreamError::Reset(reason));
        }
    }

    /// Releases a handle. Releasing the last one resets the stream if it is still open.
    pub(crate) fn release_handle(&mut self, stream: u32) {
        self.clear_notified(stream);
        let Some(entry) = self.streams.get(stream) else {
            return;
        };
        entry.handles -= 1;
        if entry.handles > 0 {
            return;
        }
        let reason = if entry.send.is_ended {
            Reason::NO_ERROR
        } else {
            Reason::CANCEL
        };
        self.reset(stream, reason);
        self.discard_body(stream);
        self.remove_if_done(stream);
    }

    /// Discards the buffered and all future request data.
    pub(crate) fn discard_body(&mut self, stream: u32) {
        if let Some(entry) = self.streams.get(stream) {
            entry.recv.is_discarding = true;
            let bytes = entry.recv.discard();
            self.release_capacity(bytes);
        }
    }
}
