//! Tests that malicious HTTP/2 clients have a bounded cost and do not block other clients.

use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::client::{self, SendRequest};
use hstore_proto::etcdserverpb::RangeResponse;
use hstore_runtime::telemetry::metrics::Counter;
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::hardening::assert_serving;
use crate::framing::framed;
use crate::pipeline::meter::call_metrics::CALLS;
use crate::testing::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Longer than every idle and stall timeout of the server.
const STALL_LIMIT: Duration = Duration::from_mins(5);

/// Upper bound on unread data in both socket buffers and the server's own buffers.
const BUFFERS_BYTES: usize = 64 * 1024 * 1024;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    let mut frame = vec![length[1], length[2], length[3], kind, flags];
    frame.extend(stream.to_be_bytes());
    frame.extend_from_slice(payload);
    frame
}

/// Returns the HPACK header block for `GET /` on localhost, followed by `extra`.
fn block(extra: &[u8]) -> Vec<u8> {
    [&[0x82, 0x86, 0x84, 0x41, 9][..], b"localhost", extra].concat()
}

/// Encodes an HPACK literal field without indexing.
fn field(name: &str, value: &str) -> Vec<u8> {
    let mut field = vec![0, name.len() as u8];
    field.extend(name.bytes());
    field.push(value.len() as u8);
    field.extend(value.bytes());
    field
}

/// Sends `prefix`, then `repeated` until the server disconnects. Returns the number of repeated
/// bytes sent and, if `read_responses` is set, the bytes received.
async fn flood(
    world: &World,
    prefix: &[u8],
    repeated: &[u8],
    read_responses: bool,
) -> (usize, Vec<u8>) {
    let stream = TcpStream::connect(world.address).await.unwrap();
    let (mut reader, mut writer) = stream.into_split();
    let mut received = Vec::new();
    let mut sent = 0;
    let writing = async {
        if writer.write_all(prefix).await.is_err() {
            return;
        }
        while writer.write_all(repeated).await.is_ok() {
            sent += repeated.len();
            assert!(sent < 1 << 30, "the server kept reading");
        }
    };
    let reading = async {
        if read_responses {
            let _reset = reader.read_to_end(&mut received).await;
        } else {
            std::future::pending::<()>().await;
        }
    };
    let closed = async {
        tokio::select! {
            () = writing => {}
            () = reading => {}
        }
    };
    timeout(STALL_LIMIT, closed)
        .await
        .expect("connection stayed open");
    (sent, received)
}

/// Splits `bytes` into complete frames: their type, the low byte of their stream and their payload.
fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (u8, u8, &[u8])> {
    std::iter::from_fn(move || {
        let (header, rest) = bytes.split_first_chunk::<9>()?;
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
        let (payload, rest) = rest.split_at_checked(length as usize)?;
        bytes = rest;
        Some((header[3], header[8], payload))
    })
}

/// Returns whether `received` contains a GOAWAY frame (RFC 9113, section 6.8) with `reason`.
fn has_goaway(received: &[u8], reason: Reason) -> bool {
    let reason = u32::from(reason).to_be_bytes();
    frames(received).any(|(kind, _, payload)| kind == 7 && payload.get(4..8) == Some(&reason))
}

/// Returns a header fragment so large that a few copies exceed the header size limit.
fn large_fragment() -> Vec<u8> {
    field("x", &"y".repeat(100)).repeat(150)
}

#[tokio::test]
async fn continuation_flood_closes_connection() {
    let world = world().await;
    let prefix = [PREFACE, &frame(HEADERS, END_STREAM, 1, &block(&[]))].concat();
    for (case, payload) in [
        ("full frames", large_fragment()),
        ("empty frames", Vec::new()),
    ] {
        let repeated = frame(CONTINUATION, 0, 1, &payload).repeat(10);
        let attack = flood(&world, &prefix, &repeated, true);
        let ((sent, received), ()) = tokio::join!(attack, assert_serving(&world));
        assert!(sent < BUFFERS_BYTES, "{case}: {sent} bytes were accepted");
        assert!(received.len() < 10_000, "{case}");
    }
    assert_serving(&world).await;
}

#[tokio::test]
async fn hpack_bomb_is_rejected() {
    let world = world().await;
    // Add a 4000-byte field to the dynamic table, then repeat its one-byte index.
    let mut indexed = vec![0x40, 1, b'x', 0x7f, 0xa1, 0x1e];
    indexed.extend(vec![b'y'; 127 + 0x21 + 0x1e * 128]);
    let bomb = block(&[indexed, vec![0xbe; 10_000]].concat());
    let input = [
        PREFACE,
        &frame(HEADERS, END_STREAM | END_HEADERS, 1, &bomb),
        &frame(HEADERS, END_STREAM | END_HEADERS, 3, &block(&[])),
    ]
    .concat();
    let mut stream = TcpStream::connect(world.address).await.unwrap();
    stream.write_all(&input).await.unwrap();
    // The first request is rejected, and the connection remains usable.
    let has_response =
        |received: &[u8]| frames(received).any(|(kind, id, _)| (kind, id) == (HEADERS, 3));
    let received = read_until(&mut stream, has_response).await;
    let is_rejected =
        frames(&received).any(|(_, id, payload)| id == 1 && contains(payload, b"431"));
    assert!(is_rejected && has_response(&received), "{received:?}");
    assert!(received.len() < 64 * 1024, "{} bytes", received.len());
    assert_serving(&world).await;
}

#[tokio::test(start_paused = true)]
async fn flooding_client_that_never_reads_is_disconnected() {
    let world = world().await;
    let request = |stream: u32| {
        let flags = END_STREAM | END_HEADERS;
        frame(HEADERS, flags, stream, &block(&[]))
    };
    let requests: Vec<u8> = (0..20_000).flat_map(|call| request(2 * call + 1)).collect();
    let settings = frame(SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 100]).repeat(1000);
    let pings = frame(PING, 0, 0, &[7; 8]).repeat(1000);
    for (case, prefix, repeated) in [
        ("settings", Vec::new(), settings),
        ("pings", Vec::new(), pings.clone()),
        ("requests", requests, pings),
    ] {
        let prefix = [PREFACE, &prefix].concat();
        let attack = flood(&world, &prefix, &repeated, false);
        let ((sent, _), ()) = tokio::join!(attack, assert_serving(&world));
        assert!(sent < BUFFERS_BYTES, "{case}: {sent} bytes were accepted");
    }
    assert_serving(&world).await;
}

#[tokio::test]
async fn ping_and_settings_floods_are_not_amplified() {
    let world = world().await;
    let mut stream = TcpStream::connect(world.address).await.unwrap();
    let frames = [
        frame(PING, 0, 0, &[7; 8]).repeat(5_000),
        frame(SETTINGS, 0, 0, &[]).repeat(5_000),
        frame(PING, 0, 0, &[9; 8]),
    ]
    .concat();
    let (mut reader, mut writer) = stream.split();
    let writing = async {
        writer.write_all(PREFACE).await.unwrap();
        // The server may close the connection during the write.
        let _closed = writer.write_all(&frames).await;
    };
    let last = frame(PING, 1, 0, &[9; 8]);
    let reading = read_until(&mut reader, |received| contains(received, &last));
    let both = async { tokio::join!(writing, reading, assert_serving(&world)) };
    let ((), received, ()) = within(both).await;
    assert!(
        received.len() <= frames.len() + 1000,
        "received more bytes than were sent: {}",
        received.len()
    );
}

fn range_all() -> Bytes {
    framed(&all_keys())
}

/// Sends a Range request and returns the unread response body.
async fn read_range(sender: &mut SendRequest<Bytes>, request: Bytes) -> h2::RecvStream {
    let (response, mut body) = h2_call(sender, "/etcdserverpb.KV/Range", &[]);
    body.send_data(request, true).unwrap();
    within(response).await.unwrap().into_body()
}

/// Writes `keys` values of 3000 bytes each.
async fn fill(world: &World, keys: usize) {
    for number in 0..keys {
        world.put(&format!("k{number}"), &"v".repeat(3000)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn unread_response_is_canceled_but_slow_reader_is_served() {
    let world = world().await;
    fill(&world, 40).await;
    let mut sender = h2_connect(&world, 0).await;
    let mut responses = Vec::new();
    for _ in 0..50 {
        let (response, mut body) = h2_call(&mut sender, "/etcdserverpb.KV/Range", &[]);
        body.send_data(range_all(), true).unwrap();
        responses.push(response);
    }
    assert_serving(&world).await;
    let started_at = Instant::now();
    for response in responses {
        let mut body = within(response).await.unwrap().into_body();
        let result = timeout(STALL_LIMIT, body.data()).await.expect("no reset");
        let error = result
            .expect("the stream ended without an error")
            .unwrap_err();
        assert_eq!(error.reason(), Some(Reason::CANCEL));
    }
    assert!(started_at.elapsed() < STALL_LIMIT);

    let mut sender = h2_connect(&world, 70_000).await;
    let mut body = read_range(&mut sender, range_all()).await;
    let mut received = Vec::new();
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        received.extend_from_slice(&data);
        tokio::time::sleep(Duration::from_secs(10)).await;
        body.flow_control().release_capacity(data.len()).unwrap();
    }
    let result = RangeResponse::decode(&received[5..]).unwrap();
    assert!(result.count >= 40, "{}", result.count);
}

#[tokio::test]
async fn unread_response_does_not_block_other_streams() {
    let world = world().await;
    fill(&world, 40).await;
    let mut sender = h2_connect(&world, 65_535).await;
    let unread = read_range(&mut sender, range_all()).await;
    for _ in 0..20 {
        let mut body = read_range(&mut sender, framed(&get_request("k1"))).await;
        let result = within(body.data()).await.unwrap().unwrap();
        assert!(result.len() > 3000);
    }
    drop(unread);
}

#[tokio::test]
async fn single_key_response_respects_flow_control() {
    let world = world().await;
    fill(&world, 2).await;
    let mut sender = h2_connect(&world, 100).await;
    let mut body = read_range(&mut sender, framed(&get_request("k1"))).await;
    let mut received = Vec::new();
    while let Some(data) = within(body.data()).await {
        let data = data.unwrap();
        assert!(data.len() <= 100);
        received.extend_from_slice(&data);
        body.flow_control().release_capacity(data.len()).unwrap();
    }
    let result = RangeResponse::decode(&received[5..]).unwrap();
    assert_eq!(result.kvs[0].value.len(), 3000);
    let last = within(body.trailers()).await;
    assert_eq!(last.unwrap().unwrap()["grpc-status"], "0");
}

fn calls_in_flight() -> u64 {
    let open = |started: u64, handled: u64| started.saturating_sub(handled);
    CALLS
        .iter()
        .map(|meter| {
            let handled = meter.handled.iter().map(Counter::get).sum();
            open(meter.started.get(), handled)
        })
        .sum()
}

#[tokio::test]
async fn stream_reset_and_disconnect_cancel_calls() {
    if rerun_alone() {
        return;
    }
    let world = world().await;
    fill(&world, 40).await;
    let start_calls = |sender: &mut SendRequest<Bytes>| {
        let watch = framed(&watch_request("k"));
        let mut calls = Vec::new();
        for number in 0..60 {
            // Mix long-lived streams, large unread responses and incomplete requests.
            let (path, input, end_stream) = match number % 3 {
                0 => ("/etcdserverpb.Watch/Watch", watch.clone(), false),
                1 => ("/etcdserverpb.KV/Range", range_all(), true),
                _half => ("/etcdserverpb.KV/Put", Bytes::from_static(b"\0\0"), false),
            };
            let (response, mut body) = h2_call(sender, path, &[]);
            body.send_data(input, end_stream).unwrap();
            calls.push((response, body));
        }
        calls
    };
    let await_in_flight = |count: u64| eventually(move || calls_in_flight() == count);
    let mut sender = h2_connect(&world, 100).await;
    for disconnect in [false, true] {
        let calls = start_calls(&mut sender);
        await_in_flight(60).await;
        if disconnect {
            // The connection closes when its last handle is dropped.
            drop(calls);
            sender = h2_connect(&world, 100).await;
        } else {
            for (response, mut body) in calls {
                body.send_reset(Reason::CANCEL);
                drop(response);
            }
        }
        await_in_flight(0).await;
        assert_serving(&world).await;
    }
    drop(sender);
}

/// The rapid reset variant (CVE-2023-44487) that cancels each call only after it has started, so
/// that no call counts against the concurrent stream limit.
#[tokio::test]
async fn calls_reset_after_starting_do_not_accumulate() {
    if rerun_alone() {
        return;
    }
    let world = world().await;
    fill(&world, 40).await;
    let started = || -> u64 { CALLS.iter().map(|meter| meter.started.get()).sum() };
    let mut peak = 0;
    let attack = async {
        let mut sender = h2_connect(&world, 100).await;
        for _ in 0..500 {
            let before = started();
            let (response, mut body) = h2_call(&mut sender, "/etcdserverpb.KV/Range", &[]);
            body.send_data(range_all(), true).unwrap();
            eventually(|| started() != before).await;
            body.send_reset(Reason::CANCEL);
            drop(response);
            peak = peak.max(calls_in_flight());
        }
        sender
    };
    let ordinary = async {
        for _ in 0..5 {
            assert_serving(&world).await;
        }
    };
    let (sender, ()) = tokio::join!(attack, ordinary);
    assert!(peak < 100, "{peak} calls were in flight at once");
    eventually(|| calls_in_flight() == 0).await;
    drop(sender);
}

#[tokio::test]
async fn empty_data_frame_flood_closes_connection() {
    let world = world().await;
    let prefix = [PREFACE, &frame(HEADERS, END_HEADERS, 1, &block(&[]))].concat();
    let repeated = frame(DATA, 0, 1, &[]).repeat(100);
    let attack = flood(&world, &prefix, &repeated, true);
    let ((sent, received), ()) = tokio::join!(attack, assert_serving(&world));
    assert!(sent < BUFFERS_BYTES, "{sent} bytes were accepted");
    assert!(received.len() < 100_000, "{} bytes", received.len());
    assert_serving(&world).await;
}

#[tokio::test(start_paused = true)]
async fn incomplete_call_times_out_without_closing_connection() {
    let world = world().await;
    let mut sender = h2_connect(&world, 65_535).await;
    let (response, mut half) = h2_call(&mut sender, "/etcdserverpb.KV/Put", &[]);
    half.send_data(Bytes::from_static(b"\0\0\0\0\x09"), false)
        .unwrap();
    let result = timeout(STALL_LIMIT, response).await.expect("no response");
    let result = result.unwrap();
    assert_eq!(result.headers()["hstore-code"], "timeout", "{result:?}");
    let (response, mut body) = h2_call(&mut sender, "/etcdserverpb.KV/Range", &[]);
    body.send_data(range_all(), true).unwrap();
    assert_eq!(within(response).await.unwrap().status(), 200);
    drop(half);
}

#[tokio::test]
async fn message_sent_byte_by_byte_is_reassembled() {
    let world = world().await;
    let mut sender = h2_connect(&world, 65_535).await;
    let (response, mut body) = h2_call(&mut sender, "/etcdserverpb.KV/Put", &[]);
    let put = framed(&put_request("slow", &"v".repeat(3000)));
    for byte in &put {
        body.send_data(Bytes::copy_from_slice(&[*byte]), false)
            .unwrap();
    }
    body.send_data(Bytes::new(), true).unwrap();
    let result = within(response).await.unwrap();
    assert_eq!(result.headers().get("grpc-status"), None, "{result:?}");
}

#[tokio::test]
async fn wrong_content_length_and_connection_headers_are_rejected() {
    let world = world().await;
    for extra in [
        ("content-length", "3"),
        ("content-length", "9000"),
        ("content-length", "8, 9"),
    ] {
        let mut sender = h2_connect(&world, 65_535).await;
        let put = framed(&put_request("smuggled", "v"));
        let (response, mut body) = h2_call(&mut sender, "/etcdserverpb.KV/Put", &[extra]);
        let _reset = body.send_data(put, true);
        let result = within(response).await;
        let is_rejected = result
            .as_ref()
            .is_ok_and(|result| result.headers().contains_key("grpc-status"));
        assert!(result.is_err() || is_rejected, "{extra:?}: {result:?}");
        assert_serving(&world).await;
    }
    for (name, value) in [("transfer-encoding", "chunked"), ("connection", "close")] {
        let mut stream = TcpStream::connect(world.address).await.unwrap();
        let block = block(&field(name, value));
        let input = [
            PREFACE,
            &frame(HEADERS, END_STREAM | END_HEADERS, 1, &block),
        ];
        stream.write_all(&input.concat()).await.unwrap();
        // Connection-specific headers must cause a stream reset (RFC 9113, section 8.2.2).
        let mut reset = vec![0, 0, 4, 3, 0, 0, 0, 0, 1];
        reset.extend(u32::from(Reason::PROTOCOL_ERROR).to_be_bytes());
        let received = read_until(&mut stream, |received| contains(received, &reset)).await;
        assert!(contains(&received, &reset), "{name}: {received:?}");
    }
    let result = get(world.address, "/read/smuggled").await;
    assert_eq!(result.status, 404, "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn idle_connections_are_evicted_for_new_clients() {
    let world = world().await;
    // Exceed the connection limit with idle clients that acknowledge pings.
    let mut idle = Vec::new();
    for _ in 0..100 {
        let world = world.address;
        idle.push(tokio::spawn(async move {
            let stream = TcpStream::connect(world).await.unwrap();
            let handshake = client::handshake(stream).await;
            let (_sender, connection) = handshake.unwrap();
            let _ended = connection.await;
        }));
    }
    let started_at = Instant::now();
    // Until a connection has been idle for 10 s, new clients are refused.
    for _ in 0..1500 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for _ in 0..3 {
        assert_serving(&world).await;
    }
    // The active client was not evicted.
    fill(&world, 1).await;
    assert!(
        started_at.elapsed() < STALL_LIMIT,
        "{:?}",
        started_at.elapsed()
    );
    for task in idle {
        task.abort();
    }
}

#[tokio::test]
async fn continuation_flood_receives_goaway() {
    let world = world().await;
    let prefix = [PREFACE, &frame(HEADERS, END_STREAM, 1, &block(&[]))].concat();
    let frames = frame(CONTINUATION, 0, 1, &[]).repeat(100);
    let received = exchange(world.address, &[prefix, frames].concat()).await;
    assert!(
        has_goaway(&received, Reason::ENHANCE_YOUR_CALM),
        "{received:?}"
    );
}

/// Returns the preface and `count` requests, each followed by its `RST_STREAM`.
fn canceled_requests(count: u32) -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    for stream in (0..count).map(|index| 2 * index + 1) {
        bytes.extend(frame(
            HEADERS,
            END_STREAM | END_HEADERS,
            stream,
            &block(&[]),
        ));
        bytes.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
    }
    bytes
}

#[tokio::test]
async fn requests_that_timed_out_during_a_stall_do_not_close_the_connection() {
    let world = world().await;
    let backlog = [canceled_requests(2 * 4096), frame(PING, 0, 0, b"pingpong")];
    let mut stream = TcpStream::connect(world.address).await.unwrap();
    stream.write_all(&backlog.concat()).await.unwrap();
    let is_acknowledged = |received: &[u8]| contains(received, b"pingpong");
    let received = read_until(&mut stream, is_acknowledged).await;
    assert!(is_acknowledged(&received), "the connection was closed");
}

#[tokio::test]
async fn rapid_reset_flood_closes_connection() {
    let world = world().await;
    let input = canceled_requests(20_000);
    let ordinary = async {
        for _ in 0..10 {
            assert_serving(&world).await;
        }
    };
    let (received, ()) = tokio::join!(exchange(world.address, &input), ordinary);
    assert!(received.len() < 100_000, "{} bytes", received.len());
    assert!(
        has_goaway(&received, Reason::ENHANCE_YOUR_CALM),
        "{received:?}"
    );
}
