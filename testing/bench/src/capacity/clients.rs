//! The clients that hold the leases and watches. Key N has lease N + 1 and watch N + 1.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use hstore_proto::mvccpb::event::EventType;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::generator::REQUEST_TIMEOUT;
use crate::grpc::{self, Connection, Event};
use crate::operation::{GRANT, PUT, key};
use crate::scale::activity::kv_client;
use crate::watch::WATCH;

const LEASE_CONNECTIONS: usize = 8;
const LEASES_IN_FLIGHT: usize = 64;

/// Each connection has one stream.
const WATCH_CONNECTIONS: usize = 100;
const CREATES_IN_FLIGHT: usize = 16;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Grants leases that end in the second before `expiry`, and puts a key with each.
pub(super) async fn grant_leases(
    address: &str,
    count: u64,
    expiry: Instant,
    done: &AtomicU64,
) -> Result<()> {
    let workers = (0..LEASE_CONNECTIONS as u64).map(|first| async move {
        let mut connection = Connection::open(address).await?;
        let numbers: Vec<u64> = (first..count).step_by(LEASE_CONNECTIONS).collect();
        for batch in numbers.chunks(LEASES_IN_FLIGHT) {
            let ttl = expiry
                .duration_since(Instant::now())
                .as_secs()
                .cast_signed();
            let grant = |number| {
                LeaseGrantRequest {
                    ttl,
                    id: id(number),
                }
                .encode_to_vec()
            };
            call_each(&mut connection, GRANT, batch, &grant).await?;
            let put = |number| {
                PutRequest {
                    key: key(number),
                    value: key(number),
                    lease: id(number),
                    ..PutRequest::default()
                }
                .encode_to_vec()
            };
            call_each(&mut connection, PUT, batch, &put).await?;
            done.fetch_add(batch.len() as u64, Relaxed);
        }
        Ok(())
    });
    try_join_all(workers).await.map(drop)
}

fn id(number: u64) -> i64 {
    number.cast_signed() + 1
}

async fn call_each(
    connection: &mut Connection,
    path: &'static str,
    numbers: &[u64],
    request: &dyn Fn(u64) -> Vec<u8>,
) -> Result<()> {
    for number in numbers {
        connection.call(path, &request(*number), true);
    }
    let mut events = Vec::new();
    while events
        .iter()
        .filter(|it| matches!(it, Event::Ended(_)))
        .count()
        < numbers.len()
    {
        connection.flush().await?;
        timeout(REQUEST_TIMEOUT, connection.receive(&mut events)).await??;
    }
    // A failed call ends without a message.
    ensure!(events.len() == 2 * numbers.len(), "{path} failed");
    Ok(())
}

/// Returns the number of leased keys.
pub(super) async fn count_keys(address: &str) -> Result<u64> {
    let request = RangeRequest {
        key: key(0),
        range_end: key(u64::MAX),
        count_only: true,
        ..RangeRequest::default()
    };
    let response = kv_client(address).await?.range(request).await?;
    Ok(response.get_ref().count.cast_unsigned())
}

/// The responses that all watchers have received.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) created: AtomicU64,
    pub(super) puts: AtomicU64,
    pub(super) deletes: AtomicU64,
}

pub(super) struct Watchers(JoinSet<Result<()>>);

impl Watchers {
    pub(super) fn start(address: &str, count: u64, counts: &Arc<Counts>) -> Watchers {
        let streams = (0..count).take(WATCH_CONNECTIONS).map(|first| {
            let numbers = (first..count).step_by(WATCH_CONNECTIONS);
            watch(address.to_owned(), numbers, Arc::clone(counts))
        });
        Watchers(streams.collect())
    }

    /// Waits until one of the [`Counts`] is exactly `expected`.
    pub(super) async fn wait_for(&mut self, count: &AtomicU64, expected: u64) -> Result<()> {
        while count.load(Relaxed) < expected {
            if let Some(ended) = self.0.try_join_next() {
                ended??;
            }
            sleep(POLL_INTERVAL).await;
        }
        ensure!(
            count.load(Relaxed) == expected,
            "received too many responses"
        );
        Ok(())
    }

    /// Closes all connections, and waits until the server has removed their watches.
    pub(super) async fn close(mut self, address: &str, done: &AtomicU64) -> Result<()> {
        let before = count_watches(address).await?;
        self.0.shutdown().await;
        while done.load(Relaxed) < before {
            sleep(POLL_INTERVAL).await;
            done.store(
                before.saturating_sub(count_watches(address).await?),
                Relaxed,
            );
        }
        Ok(())
    }
}

/// Watches the keys with these numbers. Returns only on an error.
async fn watch(
    address: String,
    numbers: impl Iterator<Item = u64>,
    counts: Arc<Counts>,
) -> Result<()> {
    let mut requests = numbers.map(|number| {
        let create = WatchCreateRequest {
            key: key(number),
            watch_id: id(number),
            ..WatchCreateRequest::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        WatchRequest { request_union }.encode_to_vec()
    });
    let mut connection = Connection::open(&address).await?;
    let stream = connection.call(WATCH, &requests.next().context("no keys")?, false);
    let (mut credit, mut events) = (CREATES_IN_FLIGHT - 1, Vec::new());
    loop {
        for request in requests.by_ref().take(std::mem::take(&mut credit)) {
            connection.send(stream, &request, false);
        }
        connection.flush().await?;
        connection.receive(&mut events).await?;
        for event in events.drain(..) {
            let Event::Message(_, message) = event else {
                bail!("the server closed a watch stream");
            };
            let response = WatchResponse::decode(message)?;
            ensure!(
                !response.canceled,
                "a watch was canceled: {}",
                response.cancel_reason
            );
            credit += usize::from(response.created);
            counts.created.fetch_add(response.created.into(), Relaxed);
            for event in response.events {
                let count = match event.r#type() {
                    EventType::Put => &counts.puts,
                    EventType::Delete => &counts.deletes,
                };
                let watched = key((response.watch_id - 1).cast_unsigned());
                ensure!(
                    event.kv.is_some_and(|it| it.key == watched),
                    "a watch received another key"
                );
                count.fetch_add(1, Relaxed);
            }
        }
    }
}

async fn count_watches(address: &str) -> Result<u64> {
    let (mut stream, mut text) = (grpc::connect(address).await?, String::new());
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_string(&mut text).await?;
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    Ok(value
        .context("the metrics lack the number of watches")?
        .parse::<f64>()? as u64)
}
