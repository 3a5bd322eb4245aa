//! A list that is not being read gives its memory to other clients.

use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Reason, RecvStream};
use hstore_core::capacity::RANGE_RESPONSES;
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::response_op::Response as OpResponse;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use crate::framing::framed;
use crate::testing::*;

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

/// A list always holds values of this size.
const SMALL_VALUE_BYTES: usize = 250;
const LIST_BYTES: usize = 1_000_000;

/// Half of the write timeout, which would release the memory too.
const WAIT: Duration = Duration::from_secs(30);

/// Starts a node that has memory for one list at a time.
async fn world_with_data(bytes: usize, value_bytes: usize) -> World {
    let world = world_with(|config| config.response_limits.total = 128 * 1024).await;
    for number in 0..bytes / value_bytes {
        world
            .put(&format!("k{number}"), &"v".repeat(value_bytes))
            .await;
    }
    world
}

/// Returns the unread body, or `None` if the node did not find the memory in time.
async fn list(mut sender: SendRequest<Bytes>, path: &str) -> Option<RecvStream> {
    list_with(&mut sender, path, &[]).await
}

async fn list_with(
    sender: &mut SendRequest<Bytes>,
    path: &str,
    headers: &[(&str, &str)],
) -> Option<RecvStream> {
    let (response, mut body) = h2_call(sender, path, headers);
    body.send_data(framed(&all_keys()), true).unwrap();
    let response = timeout(WAIT, response).await.ok()?.unwrap();
    assert!(!response.headers().contains_key("grpc-status"));
    Some(response.into_body())
}

/// Returns the size of the body, and pauses after each frame.
async fn read(mut body: RecvStream, pause: Duration) -> Result<usize, h2::Error> {
    let mut bytes = 0;
    while let Some(data) = body.data().await.transpose()? {
        bytes += data.len();
        sleep(pause).await;
        body.flow_control().release_capacity(data.len())?;
    }
    Ok(bytes)
}

#[tokio::test(start_paused = true)]
async fn list_with_a_closed_window_is_aborted_for_another_client() {
    let world = world_with_data(LIST_BYTES, SMALL_VALUE_BYTES).await;
    for path in [RANGE, RANGE_STREAM] {
        let stalled = list(h2_connect(&world, 65_535).await, path).await.unwrap();
        // The paused clock advances only once the response is blocked.
        sleep(Duration::from_secs(1)).await;
        let served = list(h2_connect(&world, 65_535).await, RANGE).await;
        let bytes = read(served.expect(path), Duration::ZERO).await.unwrap();
        assert!(bytes > LIST_BYTES);
        let error = read(stalled, Duration::ZERO).await.unwrap_err();
        assert_eq!(error.reason(), Some(Reason::ENHANCE_YOUR_CALM));
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_list_is_kept_while_only_its_own_connection_waits() {
    let (world, token) = with_auth(world_with_data(LIST_BYTES, SMALL_VALUE_BYTES).await).await;
    let mut sender = h2_connect(&world, 65_535).await;
    let headers = [("token", &*token)];
    let stalled = list_with(&mut sender, RANGE, &headers).await.unwrap();
    assert!(list_with(&mut sender, RANGE, &headers).await.is_none());
    assert!(read(stalled, Duration::ZERO).await.unwrap() > LIST_BYTES);
}

#[tokio::test(start_paused = true)]
async fn slow_list_is_kept_while_another_client_waits() {
    let world = world_with_data(LIST_BYTES, SMALL_VALUE_BYTES).await;
    let slow = list(h2_connect(&world, 65_535).await, RANGE).await.unwrap();
    let other = list(h2_connect(&world, 65_535).await, RANGE);
    let (bytes, other) = tokio::join!(read(slow, Duration::from_secs(1)), other);
    assert!(other.is_none());
    assert!(bytes.unwrap() > LIST_BYTES);
}

/// Starts a node with a budget of `mib`, and returns the encoding of its list of 3 MB.
async fn world_with_mixed_values(mib: usize) -> (World, Bytes) {
    let world = world_with(|config| config.response_limits.total = mib << 20).await;
    for number in 0..1600 {
        let len = [0, 100, 4000, 3600][number % 4];
        world
            .put(
                &format!("k{number}"),
                &format!("{number:04}").repeat(len / 4),
            )
            .await;
    }
    // A transaction is encoded whole.
    let txn = txn_request([Op::RequestRange(all_keys())]);
    let mut response = world.kv().txn(txn).await.unwrap().into_inner();
    let Some(OpResponse::ResponseRange(mut range)) = response.responses.remove(0).response else {
        panic!("expected a range");
    };
    range.header = response.header;
    (world, framed(&range))
}

async fn collect(mut body: RecvStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(data) = body.data().await.transpose().unwrap() {
        body.flow_control().release_capacity(data.len()).unwrap();
        bytes.extend(data);
    }
    bytes
}

#[tokio::test(start_paused = true)]
async fn lists_beyond_the_budget_do_not_wait_and_keep_their_revision() {
    let (world, expected) = world_with_mixed_values(8).await;
    let start = Instant::now();
    let mut unread = Vec::new();
    for _ in 0..8 {
        unread.push(list(h2_connect(&world, 65_535).await, RANGE).await.unwrap());
    }
    assert!(
        start.elapsed() < Duration::from_secs(5),
        "a list has waited"
    );
    let deletion = world.delete("k", "l").await;
    world.compact(deletion.header.unwrap().revision).await;
    let deadline = Instant::now() + WAIT;
    world.node.defragment_and_wait(deadline).await.unwrap();
    for body in unread {
        assert!(collect(body).await == expected);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_reader_returns_the_memory_of_its_values() {
    let (world, expected) = world_with_mixed_values(64).await;
    let used = || {
        let usage = world.node.usage();
        usage
            .iter()
            .find(|it| it.limit.name == RANGE_RESPONSES.name)
            .unwrap()
            .used as usize
    };
    let mut body = list(h2_connect(&world, 65_535).await, RANGE).await.unwrap();
    assert!(used() > expected.len());
    let mut received = Vec::new();
    while received.len() < 200_000 {
        let data = body.data().await.unwrap().unwrap();
        sleep(Duration::from_millis(200)).await;
        body.flow_control().release_capacity(data.len()).unwrap();
        received.extend(data);
    }
    assert!(used() < expected.len() / 5, "{}", used());
    received.extend(collect(body).await);
    assert!(received == expected);
}

#[tokio::test(start_paused = true)]
async fn list_that_outlasts_its_compacted_values_can_be_repeated() {
    let (world, _expected) = world_with_mixed_values(2).await;
    let mut body = list(h2_connect(&world, 65_535).await, RANGE).await.unwrap();
    let deletion = world.delete("k", "l").await;
    world.compact(deletion.header.unwrap().revision).await;
    let deadline = Instant::now() + WAIT;
    world.node.defragment_and_wait(deadline).await.unwrap();
    let mut received = 0;
    let error = loop {
        let data = match body.data().await.expect("the list fails") {
            Ok(data) => data,
            Err(error) => break error,
        };
        received += data.len();
        // At this rate, the list would take a quarter of an hour.
        sleep(Duration::from_micros(300) * data.len() as u32).await;
        body.flow_control().release_capacity(data.len()).unwrap();
    };
    assert!(received > 1_500_000, "{received}");
    assert_eq!(error.reason(), Some(Reason::REFUSED_STREAM));
}

/// Returns a connection whose response has begun, and exceeds the socket's buffers.
async fn http1_list() -> (World, TcpStream) {
    let world = world_with_data(8 * LIST_BYTES, 4000).await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut stream = socket.connect(world.address).await.unwrap();
    let body = r#"{"key":"aw==","range_end":"bA=="}"#;
    let length = body.len();
    let request = format!(
        "POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    within(stream.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    (world, stream)
}

#[tokio::test]
async fn unread_http1_list_is_aborted_for_another_client() {
    let (world, _stalled) = http1_list().await;
    let served = list(h2_connect(&world, 1 << 24).await, RANGE).await;
    assert!(read(served.unwrap(), Duration::ZERO).await.unwrap() > 8 * LIST_BYTES);
}

#[tokio::test]
async fn http1_list_that_slowly_drains_a_full_socket_is_kept() {
    let (world, mut slow) = http1_list().await;
    let reading = async {
        // For 8 s, this frees too little for the kernel to report the socket as writable.
        for _ in 0..80 {
            slow.read_exact(&mut [0; 4096]).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        tokio::io::copy(&mut slow, &mut tokio::io::sink()).await
    };
    let (bytes, _other) = tokio::join!(reading, list(h2_connect(&world, 1).await, RANGE));
    assert!(bytes.unwrap() > 8 * LIST_BYTES as u64);
}
