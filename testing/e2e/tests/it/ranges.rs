//! Memory stays bounded when many clients read a large range.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use base64::Engine as _;
use bytes::Bytes;
use futures::future::join_all;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::{RangeRequest, RangeStreamResponse};
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::harness::{
    Node, PeakMemory, World, assert_code, endpoint, noise, put_op, runtime, txn, wait_for,
};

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

/// The budget for responses being built.
const RESPONSE_BUDGET_BYTES: u64 = 256 * MIB;

/// Size of the largest response before encoding.
const RESPONSE_BYTES: u64 = (KEYS * VALUE_BYTES) as u64;

fn populated_node(world: &World) -> Node {
    let node = world.start("n1", "--cache-bytes 8MiB --memory-bytes 2GiB");
    let mut kv = node.kv();
    let put = |n: usize| put_op(format!("big/{n:04}"), noise(n as u64, VALUE_BYTES));
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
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
fn responses_over_the_budget_are_rejected() {
    let world = World::new();
    let node = populated_node(&world);
    let peak = PeakMemory::track(&node);
    let mut outcomes = BTreeMap::new();
    runtime().block_on(async {
        let calls = (0..READERS).map(|_| async {
            let response = client(&node).range(full_range()).await;
            response.map(|response| response.into_inner().kvs.len())
        });
        for response in join_all(calls).await {
            *outcomes.entry(outcome(response)).or_insert(0) += 1;
        }
    });
    assert!(
        outcomes["whole"] > 0 && outcomes["refused"] > 0,
        "{outcomes:?}"
    );
    // The budget, one response beyond it, and two that are being encoded.
    peak.assert_growth_below(SHARED_BYTES + RESPONSE_BUDGET_BYTES + 3 * RESPONSE_BYTES);
    let again = runtime().block_on(async { client(&node).range(full_range()).await });
    assert_eq!(
        outcome(again.map(|response| response.into_inner().kvs.len())),
        "whole"
    );
}

fn outcome(response: Result<usize, Status>) -> &'static str {
    match response {
        Ok(KEYS) => "whole",
        Ok(keys) => panic!("{keys} of {KEYS} keys"),
        Err(status) => {
            assert_code(&status, Code::ResourceExhausted, "overloaded");
            "refused"
        }
    }
}

#[test]
fn json_responses_to_slow_readers_count_against_the_budget() {
    let world = World::new();
    let node = populated_node(&world);
    let peak = PeakMemory::track(&node);
    let encoded = |bytes: &[u8]| base64::engine::general_purpose::STANDARD.encode(bytes);
    let body = format!(
        "{{\"key\":\"{}\",\"range_end\":\"{}\"}}",
        encoded(b"big/"),
        encoded(b"big0")
    );
    let request = format!(
        "POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nGrpc-Timeout: {}S\r\nContent-Length: \
         {}\r\n\r\n{body}",
        READ_TIMEOUT.as_secs(),
        body.len()
    );
    let mut readers: Vec<_> = (0..READERS).map(|_| send_http(&node, &request)).collect();
    let mut outcomes = BTreeMap::new();
    for stream in &mut readers {
        let received = read_up_to(stream, 16);
        let received = String::from_utf8_lossy(&received).into_owned();
        *outcomes.entry(received).or_insert(0) += 1;
    }
    let (ok, rejected) = ("HTTP/1.1 200 OK\r", "HTTP/1.1 429 Too");
    assert!(outcomes[ok] > 0 && outcomes[rejected] > 0, "{outcomes:?}");
    assert_eq!(outcomes.len(), 2, "{outcomes:?}");
    // Allow for the raw response, its parts, and two copies of the JSON text as its buffer grows.
    peak.assert_growth_below(SHARED_BYTES + RESPONSE_BUDGET_BYTES + 6 * RESPONSE_BYTES);
    drop(readers);
    wait_for("the budget is released", || {
        let mut stream = send_http(&node, &request);
        read_up_to(&mut stream, ok.len()) == ok.as_bytes()
    });
}
