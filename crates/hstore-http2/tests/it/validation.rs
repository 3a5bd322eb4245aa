//! Tests the validation of frames, headers and settings.

use bytes::BytesMut;
use hstore_http2::{Connection, Ended, Reason};

use crate::frames::*;

#[test]
fn connection_errors_close_connection() {
    let long = vec![0; 16_385];
    let partial = || frame(HEADERS, 0, 1, HEAD);

    // Oversized frame.
    assert_closes(Reason::FRAME_SIZE_ERROR, &[frame(DATA, 0, 1, &long)]);
    // Truncated priority fields.
    assert_closes(
        Reason::FRAME_SIZE_ERROR,
        &[frame(HEADERS, END_HEADERS | HAS_PRIORITY, 1, b"abcd")],
    );
    // Truncated setting.
    assert_closes(Reason::FRAME_SIZE_ERROR, &[frame(SETTINGS, 0, 0, &[0; 5])]);
    // SETTINGS ACK with a payload.
    assert_closes(
        Reason::FRAME_SIZE_ERROR,
        &[frame(SETTINGS, ACK, 0, &[0; 6])],
    );
    // Truncated PING.
    assert_closes(Reason::FRAME_SIZE_ERROR, &[frame(PING, 0, 0, &[0; 7])]);
    // Truncated RST_STREAM.
    assert_closes(
        Reason::FRAME_SIZE_ERROR,
        &[open(1), frame(RST_STREAM, 0, 1, b"ab")],
    );

    // DATA on stream 0.
    assert_closes(Reason::PROTOCOL_ERROR, &[frame(DATA, 0, 0, b"")]);
    // DATA on an idle stream.
    assert_closes(Reason::PROTOCOL_ERROR, &[frame(DATA, 0, 1, b"")]);
    // HEADERS on stream 0.
    assert_closes(Reason::PROTOCOL_ERROR, &[headers(0, HEAD)]);
    // Even stream ID.
    assert_closes(Reason::PROTOCOL_ERROR, &[request(2)]);
    // More padding than payload.
    assert_closes(
        Reason::PROTOCOL_ERROR,
        &[frame(HEADERS, END_HEADERS | PADDED, 1, b"\x09abc")],
    );
    // HEADERS inside a header block.
    assert_closes(Reason::PROTOCOL_ERROR, &[partial(), request(3)]);
    // PING inside a header block.
    assert_closes(
        Reason::PROTOCOL_ERROR,
        &[partial(), frame(PING, 0, 0, &[0; 8])],
    );
    // Unknown frame inside a header block.
    assert_closes(Reason::PROTOCOL_ERROR, &[partial(), frame(99, 0, 1, b"")]);
    // CONTINUATION on another stream.
    assert_closes(
        Reason::PROTOCOL_ERROR,
        &[partial(), frame(CONTINUATION, END_HEADERS, 3, b"")],
    );
    // CONTINUATION without HEADERS.
    assert_closes(
        Reason::PROTOCOL_ERROR,
        &[frame(CONTINUATION, END_HEADERS, 1, b"")],
    );
    // SETTINGS on a stream.
    assert_closes(Reason::PROTOCOL_ERROR, &[frame(SETTINGS, 0, 1, &[])]);
    // PUSH_PROMISE from the client.
    assert_closes(
        Reason::PROTOCOL_ERROR,
        &[frame(PUSH_PROMISE, END_HEADERS, 1, HEAD)],
    );
    // PING on a stream.
    assert_closes(Reason::PROTOCOL_ERROR, &[frame(PING, 0, 1, &[0; 8])]);
    // Zero window increment.
    assert_closes(Reason::PROTOCOL_ERROR, &[u32_frame(WINDOW_UPDATE, 0, 0)]);
    // WINDOW_UPDATE on an idle stream.
    assert_closes(Reason::PROTOCOL_ERROR, &[u32_frame(WINDOW_UPDATE, 1, 1)]);
    // RST_STREAM on an idle stream.
    assert_closes(Reason::PROTOCOL_ERROR, &[u32_frame(RST_STREAM, 1, 8)]);

    // Invalid HPACK.
    assert_closes(Reason::COMPRESSION_ERROR, &[headers(1, &[0x80])]);

    // Too many CONTINUATION frames.
    assert_closes(
        Reason::ENHANCE_YOUR_CALM,
        &[partial(), frame(CONTINUATION, 0, 1, b"").repeat(16)],
    );
    // Oversized header block.
    assert_closes(
        Reason::ENHANCE_YOUR_CALM,
        &[partial(), frame(CONTINUATION, 0, 1, &[0; 2000])],
    );

    // Oversized initial window.
    assert_closes(Reason::FLOW_CONTROL_ERROR, &[setting(4, 1 << 31)]);
    // Window overflow.
    assert_closes(
        Reason::FLOW_CONTROL_ERROR,
        &[u32_frame(WINDOW_UPDATE, 0, 0x7fff_ffff)],
    );
}

#[track_caller]
fn assert_closes(reason: Reason, frames: &[Vec<u8>]) {
    let mut client = TestClient::new();
    client.send(&frames.concat());
    assert_eq!(client.close_reason(), Some(reason));
}

#[test]
fn rejects_missing_preface_or_settings() {
    for input in [
        &b"GET / HTTP/1.1\r\n"[..],
        &[PREFACE, &request(1)].concat(),
        &[PREFACE, &frame(SETTINGS, ACK, 0, &[])].concat(),
    ] {
        let mut connection = Connection::new(LIMITS);
        connection.receive(&mut BytesMut::from(input));
        assert_eq!(connection.ended(), Some(Ended(Reason::PROTOCOL_ERROR)));
    }
    let mut connection = Connection::new(LIMITS);
    connection.receive(&mut BytesMut::from(&PREFACE[..10]));
    assert_eq!(
        connection.ended(),
        None,
        "a partial preface is not an error"
    );
}

#[test]
fn stream_errors_reset_only_the_stream() {
    let open_with = |extra: &[u8]| headers(1, &[HEAD, extra].concat());
    let length = field("content-length", "3");
    let trailers = last_headers(1, &field("a", "b"));

    // Uppercase header name.
    assert_resets(
        Reason::PROTOCOL_ERROR,
        &[open_with(&field("Upper", "case"))],
    );
    // Content-Length without a body.
    assert_resets(
        Reason::PROTOCOL_ERROR,
        &[last_headers(1, &[HEAD, &length].concat())],
    );
    // Body longer than content-length.
    assert_resets(
        Reason::PROTOCOL_ERROR,
        &[open_with(&length), frame(DATA, 0, 1, b"abcd")],
    );
    // Body shorter than content-length.
    assert_resets(
        Reason::PROTOCOL_ERROR,
        &[open_with(&length), frame(DATA, END_STREAM, 1, b"ab")],
    );
    // Body shorter than content-length, with trailers.
    assert_resets(Reason::PROTOCOL_ERROR, &[open_with(&length), trailers]);
    // Repeated request headers.
    assert_resets(Reason::PROTOCOL_ERROR, &[open(1), open(1)]);
    // Zero window increment.
    assert_resets(
        Reason::PROTOCOL_ERROR,
        &[open(1), u32_frame(WINDOW_UPDATE, 1, 0)],
    );

    // DATA exceeds the window.
    assert_resets(
        Reason::FLOW_CONTROL_ERROR,
        &[open(1), frame(DATA, 0, 1, &[0; 101])],
    );
    // Window overflow.
    assert_resets(
        Reason::FLOW_CONTROL_ERROR,
        &[open(1), u32_frame(WINDOW_UPDATE, 1, 0x7fff_ffff)],
    );

    // DATA after END_STREAM.
    assert_resets(
        Reason::STREAM_CLOSED,
        &[request(1), frame(DATA, 0, 1, b"a")],
    );
    // HEADERS after END_STREAM.
    assert_resets(Reason::STREAM_CLOSED, &[request(1), request(1)]);
}

#[track_caller]
fn assert_resets(reason: Reason, frames: &[Vec<u8>]) {
    let mut client = TestClient::new();
    client.send(&frames.concat());
    assert_eq!(client.reset_code(1), Some(reason.into()));
    assert!(client.connection.accept().is_none());
    client.send(&request(3));
    assert!(client.connection.accept().is_some());
    assert_eq!(client.connection.ended(), None);
}

#[test]
fn ignores_unknown_and_late_frames() {
    let mut client = TestClient::new();
    let input = [
        frame(99, 0xff, 7, b"whatever"),
        frame(PRIORITY, 0, 9, &[0; 5]),
        setting(0xabc, 1),
        open(1),
        u32_frame(RST_STREAM, 1, 8),
        // These frames arrive after the stream has closed.
        frame(DATA, 0, 1, b"late"),
        u32_frame(WINDOW_UPDATE, 1, 5),
        u32_frame(RST_STREAM, 1, 8),
        last_headers(1, &field("late", "too")),
        request(3),
    ];
    client.send(&input.concat());
    let incoming = client.accept();
    assert_eq!(incoming.head().uri.path(), "/");
    assert!(client.receive().iter().all(|frame| frame.kind == SETTINGS));
    assert_eq!(client.connection.ended(), None);
}

#[test]
fn ping_ack_echoes_payload() {
    let mut client = TestClient::new();
    client.send(&frame(PING, 0, 0, b"8 bytes!"));
    let frames = client.receive();
    assert_eq!(
        (frames[0].kind, frames[0].flags, &frames[0].payload[..]),
        (PING, ACK, &b"8 bytes!"[..])
    );
}

#[test]
fn refuses_streams_above_concurrency_limit() {
    let mut client = TestClient::new();
    client.send(&[request(1), request(3), request(5), request(7)].concat());
    assert_eq!(client.reset_code(7), Some(Reason::REFUSED_STREAM.into()));
    respond(client.accept());
    client.send(&request(9));
    assert_eq!(client.reset_code(9), None);
    let rest: Vec<_> = std::iter::from_fn(|| client.connection.accept()).collect();
    assert_eq!(rest.len(), 3);
}

#[test]
fn excessive_stream_errors_or_early_resets_close_connection() {
    let malformed = |stream| headers(stream, &[HEAD, &field("A", "")].concat());
    let mut client = TestClient::new();
    client.send(&[malformed(1), malformed(3)].concat());
    assert_eq!(client.connection.ended(), None);
    client.send(&malformed(5));
    assert_eq!(client.close_reason(), Some(Reason::ENHANCE_YOUR_CALM));

    let canceled = |stream| [request(stream), u32_frame(RST_STREAM, stream, 8)].concat();
    let mut client = TestClient::new();
    for round in 0..10 {
        client.send(&[canceled(4 * round + 1), canceled(4 * round + 3)].concat());
        assert!(
            client.connection.accept().is_none(),
            "reset streams are skipped"
        );
    }
    assert_eq!(client.connection.ended(), None);
    client.send(&[canceled(101), canceled(103), canceled(105)].concat());
    assert_eq!(client.close_reason(), Some(Reason::ENHANCE_YOUR_CALM));
}

#[test]
fn sustained_early_resets_close_the_connection_unless_served_requests_offset_them() {
    let mut client = TestClient::new();
    let mut streams = (1..).step_by(2);
    for (with_requests, expected) in [(true, None), (false, Some(Reason::ENHANCE_YOUR_CALM))] {
        for _ in 0..=16 * 1024 {
            let stream = streams.next().unwrap();
            client.send(&[request(stream), u32_frame(RST_STREAM, stream, 8)].concat());
            assert!(client.connection.accept().is_none());
            if with_requests {
                client.send(&request(streams.next().unwrap()));
                respond(client.accept());
            }
        }
        assert_eq!(client.connection.ended().map(|ended| ended.0), expected);
    }
}

#[test]
fn empty_data_flood_closes_connection() {
    let mut client = TestClient::new();
    client.send(&[open(1), frame(DATA, 0, 1, b"").repeat(1024)].concat());
    client.send(&[frame(DATA, 0, 1, b"a"), frame(DATA, 0, 1, b"").repeat(1024)].concat());
    assert_eq!(client.connection.ended(), None);
    client.send(&frame(DATA, 0, 1, b""));
    assert_eq!(client.close_reason(), Some(Reason::ENHANCE_YOUR_CALM));
}

#[test]
fn oversized_decoded_headers_get_431() {
    let mut client = TestClient::new();
    // Add a 100-byte field to the table, then refer to it repeatedly by its one-byte index.
    let mut block = [HEAD, &[0x40, 1, b'x', 100], &[b'y'; 100]].concat();
    block.extend(vec![0xbe; 500]);
    client.send(&headers(1, &block));
    let frames = client.receive();
    let kinds: Vec<_> = frames
        .iter()
        .map(|frame| (frame.kind, frame.stream))
        .collect();
    assert_eq!(kinds, [(HEADERS, 1), (RST_STREAM, 1)]);
    assert!(frames[0].payload.ends_with(b"431"), "{frames:?}");
    assert!(client.connection.accept().is_none());
    // The dynamic table is still in sync with the client's.
    client.send(&headers(3, &[HEAD, &[0xbe]].concat()));
    assert_eq!(client.accept().head().headers["x"], "y".repeat(100));
}

#[test]
fn table_change_invalidates_header_cache() {
    let mut client = TestClient::new();
    let insertion = |value: u8| [HEAD, &[0x40, 1, b'x', 1, value]].concat();
    let indexed = [HEAD, &[0xbe]].concat();
    for (stream, value) in [(1, b'1'), (11, b'2')] {
        client.send(&last_headers(stream, &insertion(value)));
        for offset in [2, 4, 6] {
            client.send(&last_headers(stream + offset, &indexed));
            while let Some(incoming) = client.connection.accept() {
                assert_eq!(incoming.head().headers["x"].as_bytes(), [value]);
            }
        }
    }
}
