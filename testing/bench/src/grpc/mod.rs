//! A minimal HTTP/2 and gRPC client, so that the load generator takes little CPU from the servers.
//! It is independent of the message types and of the system under test.
//!
//! Invariants:
//! - Flow control is observed in both directions (RFC 9113, section 5.2).
//! - An RPC succeeds if its stream ends after a message. Trailers are not decoded, because a gRPC
//!   server sends no message with an error.
//! - Invalid HTTP/2 from the server is a connection error.

mod hpack;
mod receive;
mod send;

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use hstore_client::{Dial as _, Tls, Wire};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use self::hpack::HeaderEncoder;
use self::receive::Incoming;
use self::send::Outgoing;
use crate::etcd::in_time;

/// Size of a frame header: length, type, flags and stream ID.
const FRAME_HEADER_BYTES: usize = 9;

/// Size of a gRPC message prefix: compression flag and length.
const MESSAGE_PREFIX_BYTES: usize = 5;

const READ_BYTES: usize = 64 << 10;

pub(super) type StreamId = u32;

/// An event received from the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A complete gRPC message.
    Message(StreamId, Bytes),
    /// The stream was closed or reset.
    Ended(StreamId),
}

pub(super) struct Connection {
    stream: Box<dyn Wire>,
    buffer: BytesMut,
    headers: HeaderEncoder,
    outgoing: Outgoing,
    incoming: Incoming,
}

impl Connection {
    /// Connects and queues the connection preface.
    pub(super) async fn open(address: &str) -> Result<Connection> {
        Connection::with_tls(address, None).await
    }

    /// Like `open`, through TLS if `tls` is given.
    pub(super) async fn with_tls(address: &str, tls: Option<&Tls>) -> Result<Connection> {
        let stream = match tls {
            Some(tls) => tls
                .dial(address)
                .await
                .with_context(|| format!("cannot connect to {address} with TLS"))?,
            None => Box::new(connect(address).await?),
        };
        Ok(Connection {
            stream,
            buffer: BytesMut::with_capacity(READ_BYTES),
            headers: HeaderEncoder::new(address, tls.is_some()),
            outgoing: Outgoing::with_preface(),
            incoming: Incoming::default(),
        })
    }

    pub(super) fn with_token(mut self, token: Option<String>) -> Connection {
        self.headers.token = token;
        self
    }

    /// Starts an RPC with one message. If `last` is set, the message ends the request stream.
    pub(super) fn call(&mut self, path: &'static str, message: &[u8], last: bool) -> StreamId {
        let id = self.outgoing.open_stream(&self.headers.encode(path));
        self.send(id, message, last);
        id
    }

    /// Queues a message on an open stream.
    pub(super) fn send(&mut self, id: StreamId, message: &[u8], last: bool) {
        self.outgoing.message(id, message, last);
    }

    /// Writes the queued frames to the socket.
    pub(super) async fn flush(&mut self) -> Result<()> {
        let bytes = self.outgoing.ready();
        if !bytes.is_empty() {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await?;
            bytes.clear();
        }
        Ok(())
    }

    /// Reads from the socket once and appends the decoded events to `events`.
    ///
    /// Cancel safe: received bytes stay in the buffer.
    pub(super) async fn receive(&mut self, events: &mut Vec<Event>) -> Result<()> {
        self.buffer.reserve(READ_BYTES);
        if self.stream.read_buf(&mut self.buffer).await? == 0 {
            bail!("the server closed the connection");
        }
        while let Some(frame) = Frame::split(&mut self.buffer) {
            self.incoming.handle(frame, &mut self.outgoing, events)?;
        }
        Ok(())
    }

    /// Writes the queued frames, and returns the events of one read.
    pub(super) async fn exchange(&mut self) -> Result<Vec<Event>> {
        self.flush().await?;
        let mut events = Vec::new();
        self.receive(&mut events).await?;
        Ok(events)
    }

    /// Sends unary requests, up to `in_flight` at a time. Passes each response to `on_response`,
    /// with the number and the send time of its request. A rejected request is an error.
    pub(super) async fn call_each(
        &mut self,
        path: &'static str,
        in_flight: usize,
        mut requests: impl Iterator<Item = (u64, Vec<u8>)>,
        mut on_response: impl FnMut(u64, Instant, Bytes) -> Result<()>,
    ) -> Result<()> {
        let mut calls = BTreeMap::new();
        loop {
            for (number, request) in requests.by_ref().take(in_flight - calls.len()) {
                calls.insert(self.call(path, &request, true), (number, Instant::now()));
            }
            if calls.is_empty() {
                return Ok(());
            }
            for event in in_time(self.exchange()).await.context(path)? {
                match event {
                    Event::Message(id, message) => {
                        let (number, sent_at) = calls.remove(&id).context("unexpected response")?;
                        on_response(number, sent_at, message)?;
                    }
                    Event::Ended(id) => ensure!(!calls.contains_key(&id), "{path} was rejected"),
                }
            }
        }
    }
}

/// Connects with Nagle's algorithm disabled.
async fn connect(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address)
        .await
        .with_context(|| format!("cannot connect to {address}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[derive(Debug)]
struct Frame {
    kind: u8,
    flags: u8,
    stream: StreamId,
    payload: Bytes,
}

impl Frame {
    /// Removes the first frame from `buffer`, if it is complete.
    fn split(buffer: &mut BytesMut) -> Option<Frame> {
        let header = buffer.get(..FRAME_HEADER_BYTES)?;
        let length =
            usize::from(header[0]) << 16 | usize::from(header[1]) << 8 | usize::from(header[2]);
        let kind = header[3];
        let flags = header[4];
        let stream = u32::from_be_bytes([header[5] & 0x7f, header[6], header[7], header[8]]);
        if buffer.len() < FRAME_HEADER_BYTES + length {
            return None;
        }
        buffer.advance(FRAME_HEADER_BYTES);
        Some(Frame {
            kind,
            flags,
            stream,
            payload: buffer.split_to(length).freeze(),
        })
    }
}

/// Frame types (RFC 9113, section 6).
mod kind {
    pub(super) const DATA: u8 = 0;
    pub(super) const HEADERS: u8 = 1;
    pub(super) const RST_STREAM: u8 = 3;
    pub(super) const SETTINGS: u8 = 4;
    pub(super) const PUSH_PROMISE: u8 = 5;
    pub(super) const PING: u8 = 6;
    pub(super) const GOAWAY: u8 = 7;
    pub(super) const WINDOW_UPDATE: u8 = 8;
    pub(super) const CONTINUATION: u8 = 9;
}

/// Frame flags.
mod flag {
    pub(super) const END_STREAM: u8 = 0x1;
    pub(super) const ACK: u8 = 0x1;
    pub(super) const END_HEADERS: u8 = 0x4;
    pub(super) const PADDED: u8 = 0x8;
}
