//! A list that is not being read gives its memory to other clients.

use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Reason, RecvStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use crate::framing::framed;
use crate::testing::*;

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

const VALUE_BYTES: usize = 4000;
const LIST_BYTES: usize = 1_000_000;

/// Half of the write timeout, which would release the memory too.
const WAIT: Duration = Duration::from_secs(30);

/// Starts a node that has memory for one list at a time.
async fn world_with_data(bytes: usize) -> World {
    let world = world_with(|config| config.answer_bytes_max.all = 128 * 1024).await;
    for number in 0..bytes / VALUE_BYTES {
        world
            .put(&format!("k{number}"), &"v".repeat(VALUE_BYTES))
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
    let world = world_with_data(LIST_BYTES).await;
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
    let (world, token) = with_auth(world_with_data(LIST_BYTES).await).await;
    let (mut sender, headers) = (h2_connect(&world, 65_535).await, [("token", &*token)]);
    let stalled = list_with(&mut sender, RANGE, &headers).await.unwrap();
    assert!(list_with(&mut sender, RANGE, &headers).await.is_none());
    assert!(read(stalled, Duration::ZERO).await.unwrap() > LIST_BYTES);
}

#[tokio::test(start_paused = true)]
async fn slow_list_is_kept_while_another_client_waits() {
    let world = world_with_data(LIST_BYTES).await;
    let slow = list(h2_connect(&world, 65_535).await, RANGE).await.unwrap();
    let other = list(h2_connect(&world, 65_535).await, RANGE);
    let (bytes, other) = tokio::join!(read(slow, Duration::from_secs(1)), other);
    assert!(other.is_none());
    assert!(bytes.unwrap() > LIST_BYTES);
}

/// Returns a connection whose response has begun, and exceeds the socket's buffers.
async fn http1_list() -> (World, TcpStream) {
    let world = world_with_data(8 * LIST_BYTES).await;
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
