//! Memory stays bounded when many clients read a large range.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use base64::Engine as _;
use bytes::Bytes;
use futures::future::join_all;
use hstore_harness::world::{Node, PeakMemory, World, endpoint, noise, put_op, runtime, txn};
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::{RangeRequest, RangeStreamResponse};
use tonic::transport::Channel;
use tonic::{Request, Streaming};

const MIB: u64 = 1 << 20;

/// 96 MiB of incompressible values in total.
const KEYS: usize = 1536;
const VALUE_BYTES: usize = 64 * 1024;

/// The keys are loaded 1 MiB at a time, to save syncs.
const KEYS_PER_TXN: usize = 16;

/// Number of clients that read the whole range concurrently.
const READERS: usize = 100;

/// Generous, because serving all readers takes a long time on a slow host.
const READ_TIMEOUT: Duration = Duration::from_mins(10);

/// Memory per streaming reader: one chunk, both raw and encoded, plus the connection's buffers.
const READER_BYTES: u64 = MIB;

/// Memory shared by all readers: the cache and the blocks being loaded into it.
const SHARED_BYTES: u64 = 64 * MIB;

/// The budget for responses on a node with 256 MiB.
const RESPONSE_BUDGET_BYTES: u64 = 32 * MIB;

fn populated_node(world: &World) -> Node {
    let node = world.start("n1", "--cache-bytes 8MiB");
    populate(node, KEYS)
}

fn populate(node: Node, keys: usize) -> Node {
    let mut kv = node.kv();
    let put = |n: usize| put_op(format!("big/{n:04}"), noise(n as u64, VALUE_BYTES));
    for first in (0..keys).step_by(KEYS_PER_TXN) {
        kv.txn(txn((first..first + KEYS_PER_TXN).map(put).collect()))
            .unwrap();
    }
    node
}

fn full_range() -> Request<RangeRequest> {
    let mut request = Request::new(RangeRequest {
        key: Bytes::from_static(b"big/"),
        range_end: Bytes::from_static(b"big0"),
        ..RangeRequest::default()
    });
    request.set_timeout(READ_TIMEOUT);
    request
}

/// Opens a separate connection, so that readers do not share a flow-control window.
fn client(node: &Node) -> KvClient<Channel> {
    let client = KvClient::new(endpoint(&node.address()).connect_lazy());
    client.max_decoding_message_size(usize::MAX)
}

fn key_count(chunk: RangeStreamResponse) -> usize {
    chunk.range_response.map_or(0, |range| range.kvs.len())
}

async fn next_chunk_len(stream: &mut Streaming<RangeStreamResponse>) -> usize {
    let chunk = tokio::time::timeout(READ_TIMEOUT, stream.message()).await;
    chunk.expect("timed out").unwrap().map_or(0, key_count)
}

#[test]
fn streamed_range_buffers_one_chunk_per_slow_reader() {
    let world = World::new();
    let node = populated_node(&world);
    let peak = PeakMemory::track(&node);
    runtime().block_on(async {
        let mut readers = Vec::new();
        for _ in 0..READERS {
            let mut client = client(&node);
            let stream = client.range_stream(full_range()).await.unwrap();
            readers.push((client, stream.into_inner(), 0));
        }
        for _ in 0..3 {
            for (_client, stream, received) in &mut readers {
                *received += next_chunk_len(stream).await;
            }
        }
        let (_client, mut stream, mut received) = readers.pop().unwrap();
        while received < KEYS {
            let added = next_chunk_len(&mut stream).await;
            assert!(added > 0, "the stream ended after {received} keys");
            received += added;
        }
        assert_eq!(next_chunk_len(&mut stream).await, 0);
    });
    peak.assert_growth_below(SHARED_BYTES + READERS as u64 * READER_BYTES);
}

fn send_http(node: &Node, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.address()).unwrap();
    stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

fn read_up_to(stream: &mut TcpStream, bytes: usize) -> Vec<u8> {
    let mut received = Vec::new();
    stream
        .take(bytes as u64)
        .read_to_end(&mut received)
        .unwrap();
    received
}

#[test]
fn http_range_buffers_one_chunk_per_slow_reader() {
    let world = World::new();
    let node = populated_node(&world);
    let peak = PeakMemory::track(&node);
    let request = format!(
        "GET /read?prefix=big/&timeout_ms={} HTTP/1.1\r\nHost: localhost\r\nConnection: \
         close\r\n\r\n",
        READ_TIMEOUT.as_millis()
    );
    let mut readers: Vec<_> = (0..READERS).map(|_| send_http(&node, &request)).collect();
    for _ in 0..3 {
        for stream in &mut readers {
            assert_eq!(read_up_to(stream, 100_000).len(), 100_000);
        }
    }
    let rest = read_up_to(&mut readers.pop().unwrap(), usize::MAX);
    let received = String::from_utf8_lossy(&rest[rest.len() - 100..]);
    let count = format!("\"count\":{KEYS},\"more\":false");
    assert!(received.contains(&count), "{received}");
    assert!(received.ends_with("\r\n0\r\n\r\n"), "{received}");
    peak.assert_growth_below(SHARED_BYTES + READERS as u64 * READER_BYTES);
}

#[test]
fn lists_over_the_budget_wait_for_their_turn() {
    const LIST_KEYS: usize = 80;
    let world = World::new();
    let node = populate(world.start("n1", "--memory-bytes 256MiB"), LIST_KEYS);
    let peak = PeakMemory::track(&node);
    runtime().block_on(join_all((0..150).map(|_| async {
        // A small window makes the reader slow.
        let channel = endpoint(&node.address()).initial_stream_window_size(64 * 1024);
        let mut kv = KvClient::new(channel.connect_lazy()).max_decoding_message_size(usize::MAX);
        let response = kv.range(full_range()).await.unwrap();
        assert_eq!(response.into_inner().kvs.len(), LIST_KEYS);
    })));
    peak.assert_growth_below(SHARED_BYTES + RESPONSE_BUDGET_BYTES);
}

#[test]
fn json_lists_wait_for_slow_readers_and_small_ones_pass() {
    let world = World::new();
    let node = populate(world.start("n1", "--memory-bytes 256MiB"), 144);
    node.put("small/1", "v");
    let encoded = |text: String| base64::engine::general_purpose::STANDARD.encode(text);
    let list = |name: &str, timeout: &str| {
        let key = encoded(format!("{name}/"));
        let end = encoded(format!("{name}0"));
        let body = format!(r#"{{"key":"{key}","range_end":"{end}"}}"#);
        let request = format!(
            "POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nGrpc-Timeout: {timeout}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        send_http(&node, &request)
    };
    let status = |stream: &mut TcpStream| String::from_utf8(read_up_to(stream, 12)).unwrap();
    // As JSON, this list takes the whole budget until it has been read.
    let mut slow = list("big", "10M");
    assert_eq!(status(&mut slow), "HTTP/1.1 200");
    let mut waiting = list("big", "10M");
    let sent_at = Instant::now();
    assert_eq!(status(&mut list("big", "1S")), "HTTP/1.1 429");
    assert!(sent_at.elapsed() > Duration::from_millis(800));
    assert_eq!(status(&mut list("small", "10S")), "HTTP/1.1 200");
    drop(slow);
    assert_eq!(status(&mut waiting), "HTTP/1.1 200");
}
