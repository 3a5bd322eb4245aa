//! Frame builders and a frame-level test client.

use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use hstore_http2::{Connection, Ended, IncomingRequest, Limits, Reason};
use http::HeaderMap;

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_STREAM: u8 = 1;
pub(crate) const ACK: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;
pub(crate) const PADDED: u8 = 8;
pub(crate) const HAS_PRIORITY: u8 = 0x20;

pub(crate) const LIMITS: Limits = Limits {
    stream_window_bytes: 100,
    connection_window_bytes: 70_000,
    streams_max: 3,
    early_resets_max: 2,
    faults_max: 2,
    head_bytes_max: 1000,
    out_bytes_max: 300,
};

/// The header block for `POST /` with the `http` scheme.
pub(crate) const HEAD: &[u8] = &[0x83, 0x86, 0x84];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    let mut frame = vec![length[1], length[2], length[3], kind, flags];
    frame.extend(stream.to_be_bytes());
    frame.extend_from_slice(payload);
    frame
}

pub(crate) fn u32_frame(kind: u8, stream: u32, value: u32) -> Vec<u8> {
    frame(kind, 0, stream, &value.to_be_bytes())
}

pub(crate) fn setting(name: u16, value: u32) -> Vec<u8> {
    let payload = [&name.to_be_bytes()[..], &value.to_be_bytes()].concat();
    frame(SETTINGS, 0, 0, &payload)
}

pub(crate) fn headers(stream: u32, block: &[u8]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, block)
}

/// Builds a `HEADERS` frame that ends its stream.
pub(crate) fn last_headers(stream: u32, block: &[u8]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | END_STREAM, stream, block)
}

/// Builds a `HEADERS` frame that opens a stream, with a body to follow.
pub(crate) fn open(stream: u32) -> Vec<u8> {
    headers(stream, HEAD)
}

/// Builds a complete request without a body.
pub(crate) fn request(stream: u32) -> Vec<u8> {
    last_headers(stream, HEAD)
}

/// Encodes a literal field without indexing.
pub(crate) fn field(name: &str, value: &str) -> Vec<u8> {
    let mut field = vec![0, name.len() as u8];
    field.extend(name.bytes());
    field.push(value.len() as u8);
    field.extend(value.bytes());
    field
}

/// Drives a connection that has completed the preface and `SETTINGS` exchange.
pub(crate) struct TestClient {
    pub(crate) connection: Connection,
    pub(crate) input: BytesMut,
}

impl TestClient {
    pub(crate) fn new() -> TestClient {
        TestClient::with_limits(LIMITS)
    }

    pub(crate) fn with_limits(limits: Limits) -> TestClient {
        let mut client = TestClient {
            connection: Connection::new(limits),
            input: BytesMut::new(),
        };
        client.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat());
        let frames = client.receive();
        let kinds: Vec<_> = frames
            .iter()
            .map(|frame| (frame.kind, frame.flags))
            .collect();
        assert_eq!(kinds, [(SETTINGS, 0), (WINDOW_UPDATE, 0), (SETTINGS, ACK)]);
        client
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        self.connection.receive(&mut self.input);
    }

    pub(crate) fn receive(&mut self) -> Vec<Frame> {
        let mut output = BytesMut::new();
        self.connection.take_output(&mut output);
        let mut rest = &output[..];
        let mut frames = Vec::new();
        while let Some((head, tail)) = rest.split_first_chunk::<9>() {
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            frames.push(Frame {
                kind: head[3],
                flags: head[4],
                stream: u32::from_be_bytes([head[5], head[6], head[7], head[8]]),
                payload: tail[..length].to_vec(),
            });
            rest = &tail[length..];
        }
        frames
    }

    pub(crate) fn accept(&mut self) -> IncomingRequest {
        self.connection.accept().expect("a request is pending")
    }

    /// Returns the reason if the connection has closed, and asserts that `GOAWAY` carried it.
    pub(crate) fn close_reason(&mut self) -> Option<Reason> {
        let Ended(reason) = self.connection.ended()?;
        let frames = self.receive();
        let goaway = frames.iter().rfind(|frame| frame.kind == GOAWAY).unwrap();
        assert_eq!(goaway.payload[4..], u32::from(reason).to_be_bytes());
        assert!(self.connection.accept().is_none());
        Some(reason)
    }

    /// Takes the output and returns the code of the stream's `RST_STREAM`, if any.
    pub(crate) fn reset_code(&mut self, stream: u32) -> Option<u32> {
        let frames = self.receive();
        let reset = frames
            .iter()
            .find(|frame| frame.kind == RST_STREAM && frame.stream == stream)?;
        Some(u32::from_be_bytes(reset.payload[..].try_into().unwrap()))
    }
}

pub(crate) fn poll_once<T>(poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Option<T> {
    match poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}

/// Sends an empty response.
pub(crate) fn respond(request: IncomingRequest) {
    let mut responder = request.into_responder();
    responder.send_head(200, &HeaderMap::new(), true);
}
