//! Interoperability tests with the `h2` client, using random requests and I/O fragmentation.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use h2::client::{self, SendRequest};
use http::{HeaderMap, Request};
use proptest::prelude::*;
use tokio::time::timeout;

use crate::echo_server;

/// The paused clock advances only when all tasks are blocked, so this expires only on deadlock.
const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Debug)]
struct RequestSpec {
    path: &'static str,
    name: String,
    chunks: Vec<Vec<u8>>,
    has_trailers: bool,
    /// Cancels the request, including its upload, after this many response chunks.
    cancel_after: Option<usize>,
}

fn request_spec() -> impl Strategy<Value = RequestSpec> {
    let chunk = prop_oneof![
        3 => prop::collection::vec(any::<u8>(), 0..300),
        1 => (any::<u8>(), 0..40_000_usize).prop_map(|(byte, bytes)| vec![byte; bytes]),
    ];
    (
        prop::sample::select(vec!["/whole", "/slow"]),
        "[!-~]{0,40}",
        prop::collection::vec(chunk, 0..5),
        any::<bool>(),
        prop::option::weighted(0.2, 0..3_usize),
    )
        .prop_map(
            |(path, name, chunks, has_trailers, cancel_after)| RequestSpec {
                path,
                name,
                chunks,
                has_trailers,
                cancel_after,
            },
        )
}

struct Canceled;

async fn check_echo(mut sender: SendRequest<Bytes>, spec: RequestSpec) {
    let mut head = Request::post(format!("http://localhost{}", spec.path));
    if let Ok(name) = spec.name.parse::<http::HeaderValue>() {
        head = head.header("name", name);
    }
    sender = sender.ready().await.unwrap();
    let (response, mut stream) = sender.send_request(head.body(()).unwrap(), false).unwrap();
    let send = async {
        for chunk in &spec.chunks {
            let mut rest = Bytes::copy_from_slice(chunk);
            while !rest.is_empty() {
                stream.reserve_capacity(rest.len());
                let Some(Ok(capacity)) = poll_fn(|context| stream.poll_capacity(context)).await
                else {
                    return Ok(());
                };
                if stream
                    .send_data(rest.split_to(capacity.min(rest.len())), false)
                    .is_err()
                {
                    return Ok(());
                }
            }
        }
        if spec.has_trailers {
            let mut trailers = HeaderMap::new();
            trailers.insert("last", "word".parse().unwrap());
            let _closed = stream.send_trailers(trailers);
        } else {
            let _closed = stream.send_data(Bytes::new(), true);
        }
        Ok(())
    };
    let receive = async {
        let response = response.await.unwrap();
        assert_eq!(response.status(), 200);
        let is_whole = response.headers().contains_key("whole");
        if !is_whole {
            let name = response
                .headers()
                .get("name")
                .map(http::HeaderValue::as_bytes);
            assert_eq!(name.unwrap_or_default(), spec.name.as_bytes());
        }
        let mut body = response.into_body();
        let mut received = Vec::new();
        let mut chunks = 0;
        while let Some(data) = body.data().await {
            if spec.cancel_after == Some(chunks) {
                return Err(Canceled);
            }
            chunks += 1;
            let data = data.unwrap();
            received.extend_from_slice(&data);
            body.flow_control().release_capacity(data.len()).unwrap();
        }
        assert_eq!(received, spec.chunks.concat());
        let trailers = body.trailers().await.unwrap();
        let last = trailers.as_ref().and_then(|trailers| trailers.get("last"));
        assert_eq!(last.is_some(), spec.has_trailers && !is_whole);
        Ok(())
    };
    // Stop sending when receiving stops. Otherwise backpressure through the echo server would block
    // the sender forever.
    let _canceled = tokio::try_join!(send, receive);
}

async fn run(
    specs: Vec<RequestSpec>,
    chunk_bytes: usize,
    window: u32,
    total_window: u32,
    pipe_bytes: usize,
) {
    let (server_io, client_io) = tokio::io::duplex(pipe_bytes);
    let server = tokio::spawn(echo_server::serve(server_io, chunk_bytes));
    let mut settings = client::Builder::new();
    settings
        .initial_window_size(window)
        .initial_connection_window_size(total_window);
    let (sender, connection) = settings.handshake(client_io).await.unwrap();
    let client = tokio::spawn(connection);
    let mut calls: FuturesUnordered<_> = specs
        .into_iter()
        .map(|spec| check_echo(sender.clone(), spec))
        .collect();
    while calls.next().await.is_some() {}
    drop((calls, sender));
    client.await.unwrap().unwrap();
    // The server finishes once the client closes the connection.
    server.await.unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn echo_round_trips_under_any_fragmentation(
        specs in prop::collection::vec(request_spec(), 1..30),
        chunk_bytes in prop_oneof![1..20_usize, 100..20_000_usize],
        window in prop_oneof![1..200_u32, 10_000..200_000_u32],
        total_window in 65_535..200_000_u32,
        pipe_bytes in prop_oneof![1..50_usize, 1000..100_000_usize],
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(async {
            timeout(TIMEOUT, run(specs, chunk_bytes, window, total_window, pipe_bytes)).await
        }).expect("client and server should not deadlock");
    }
}
