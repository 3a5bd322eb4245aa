//! Drives an HTTP/2 connection with arbitrary frames, interleaved with handler activity.
//!
//! Properties:
//! - No input causes a panic.
//! - The output consists of complete frames, and there is none after the connection has failed.
//! - Unparsed input never exceeds one frame.

use std::task::{Context, Waker};

use arbitrary::Arbitrary;
use bytes::{Buf as _, BufMut as _, BytesMut};
use hstore_http2::{Body, Connection, Limits, Reason, Responder};
use http::HeaderMap;

use crate::mutation::{Mutation, mutate};

/// Small enough for short inputs to reach.
const LIMITS: Limits = Limits {
    stream_window_bytes: 65_535,
    connection_window_bytes: 65_535,
    streams_max: 4,
    early_resets_max: 3,
    faults_max: 3,
    head_bytes_max: 512,
    out_bytes_max: 4096,
};
/// The client preface and an empty `SETTINGS` frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// `POST http://a/` with the header `x: y`, which enters the dynamic table.
const REQUEST: &[u8] = b"\x83\x86\x84\x41\x01a\x40\x01x\x01y";
const FRAME_BYTES_MAX: usize = 9 + 16_384;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const END_HEADERS: u8 = 4;

/// The events on one connection.
#[derive(Arbitrary, Debug)]
pub struct Input(Vec<Step>);

#[derive(Arbitrary, Debug)]
enum Step {
    Request {
        end: bool,
        mutations: Vec<Mutation>,
    },
    /// Body data for the latest request.
    Data {
        end: bool,
        len: u16,
    },
    Frame {
        kind: u8,
        flags: u8,
        stream: u8,
        payload: Vec<u8>,
    },
    Raw(Vec<u8>),
    /// Each handler reads from its request and sends this many bytes.
    Serve(u16),
    Finish {
        complete: bool,
    },
    Shutdown,
}

/// Checks the properties. Returns whether a request was accepted.
pub fn run(Input(steps): &Input) -> bool {
    let mut connection = Connection::new(LIMITS);
    let mut input = BytesMut::from(PREFACE);
    let mut handlers: Vec<(Body, Responder)> = Vec::new();
    let context = &mut Context::from_waker(Waker::noop());
    let mut next_stream = 1_u32;
    let mut accepted = false;
    let mut failed = false;
    for step in steps {
        let mut send = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
            input.put_uint(payload.len() as u64, 3);
            input.put_slice(&[kind, flags]);
            input.put_u32(stream);
            input.put_slice(payload);
        };
        match step {
            Step::Request { end, mutations } => {
                let mut block = REQUEST.to_vec();
                mutate(&mut block, mutations);
                send(HEADERS, END_HEADERS | u8::from(*end), next_stream, &block);
                next_stream += 2;
            }
            Step::Data { end, len } => {
                let data = vec![0; usize::from(len / 3)];
                send(DATA, u8::from(*end), next_stream.saturating_sub(2), &data);
            }
            Step::Frame {
                kind,
                flags,
                stream,
                payload,
            } => {
                send(kind % 11, *flags, u32::from(stream % 8), payload);
            }
            Step::Raw(bytes) => input.put_slice(bytes),
            Step::Serve(len) => {
                for (body, responder) in &mut handlers {
                    let _data = body.poll_data(context);
                    let _sent = responder.poll_send(context, &vec![0; usize::from(*len)], false);
                }
            }
            Step::Finish { complete } => {
                if let Some((_, mut responder)) = handlers.pop().filter(|_| *complete) {
                    responder.send_trailers(&HeaderMap::new());
                }
            }
            Step::Shutdown => connection.graceful_shutdown(),
        }
        connection.receive(&mut input);
        while let Some(request) = connection.accept() {
            let (_, body, mut responder) = request.into_parts();
            responder.send_head(200, &HeaderMap::new(), false);
            handlers.push((body, responder));
            accepted = true;
        }
        let mut output = BytesMut::new();
        assert!(!(connection.take_output(&mut output) && failed));
        while !output.is_empty() {
            let remaining = output.get_uint(3) as usize + 6;
            assert!(remaining <= output.len(), "incomplete frame");
            output.advance(remaining);
        }
        failed = connection
            .ended()
            .is_some_and(|end| end.0 != Reason::NO_ERROR);
        assert!(connection.ended().is_some() || input.len() < FRAME_BYTES_MAX);
    }
    accepted
}
