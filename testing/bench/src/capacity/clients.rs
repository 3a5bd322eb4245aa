//! The clients that hold the leases and watches. Key N has lease N + 1 and watch N + 1.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use hstore_harness::http;
use prost::Message as _;
use tokio::time::{Instant, sleep};

use crate::etcd::{self, GRANT, PUT};
use crate::grpc::Connection;
use crate::operation::key;
use crate::watch::{self, Streams, Watchers};

const LEASE_CONNECTIONS: usize = 8;
const LEASES_IN_FLIGHT: usize = 64;

/// Each connection has one stream.
const WATCH_CONNECTIONS: usize = 100;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
            let ttl = expiry.duration_since(Instant::now());
            let grant = |&number: &u64| (number, etcd::grant(ttl, id(number)).encode_to_vec());
            let put = |&number: &u64| {
                let mut put = etcd::put(key(number), key(number));
                put.lease = id(number);
                (number, put.encode_to_vec())
            };
            let grants = batch.iter().map(grant);
            let puts = batch.iter().map(put);
            let ignore = |_, _, _| Ok(());
            connection
                .call_each(GRANT, batch.len(), grants, ignore)
                .await?;
            connection.call_each(PUT, batch.len(), puts, ignore).await?;
            done.fetch_add(batch.len() as u64, Relaxed);
        }
        Ok(())
    });
    try_join_all(workers).await.map(drop)
}

fn id(number: u64) -> i64 {
    number.cast_signed() + 1
}

/// Starts to watch `count` keys.
pub(super) async fn start_watches(
    watchers: &mut Watchers,
    address: &str,
    count: u64,
) -> Result<()> {
    for first in (0..count).take(WATCH_CONNECTIONS) {
        let watches = (first..count).step_by(WATCH_CONNECTIONS).map(|number| {
            let mut watch = watch::request(number, true);
            watch.watch_id = id(number);
            watch
        });
        watchers.spawn(Connection::open(address).await?, watches, Streams::Numbered);
    }
    Ok(())
}

/// Closes all connections, and waits until the server has removed their watches.
pub(super) async fn close_watches(
    mut watchers: Watchers,
    address: &str,
    done: &AtomicU64,
) -> Result<()> {
    let before = count_watches(address).await?;
    watchers.tasks.shutdown().await;
    while done.load(Relaxed) < before {
        sleep(POLL_INTERVAL).await;
        let remaining = count_watches(address).await?;
        done.store(before.saturating_sub(remaining), Relaxed);
    }
    Ok(())
}

async fn count_watches(address: &str) -> Result<u64> {
    let metrics = http::fetch(address, "GET /metrics", &[], "").await?;
    let mut lines = metrics.body().lines();
    let value = lines.find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    let value = value.context("the metrics lack the number of watches")?;
    Ok(value.parse::<f64>()? as u64)
}
