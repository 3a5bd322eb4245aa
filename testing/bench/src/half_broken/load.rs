//! Clients that send requests on a schedule, and count the failures without stopping at them.

use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hstore_harness::fleet::NodeConnection;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{etcd, operation};

/// A slower request has failed. This is the default of `etcdctl`.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// The keys of one transaction while loading, which is etcd's limit.
const KEYS_PER_TXN: u64 = 128;

#[derive(Clone, Copy)]
pub(super) enum Request {
    Put { value_bytes: usize },
    Get,
}

impl Request {
    /// Returns whether the `number`th such request succeeds before `deadline`.
    pub(super) async fn send(self, to: &NodeConnection, number: u64, deadline: Instant) -> bool {
        let mut kv = KvClient::new(to.channel());
        let call = async {
            match self {
                Request::Put { value_bytes } => {
                    let key = format!("load/{value_bytes}/{}", number % 100);
                    let value = operation::value(value_bytes, number * value_bytes as u64);
                    kv.put(etcd::put(key, value)).await.is_ok()
                }
                Request::Get => kv.range(etcd::get("load/0")).await.is_ok(),
            }
        };
        timeout_at(deadline, call).await.unwrap_or(false)
    }
}

/// The results of one client.
pub(super) struct Served {
    pub(super) failed_percent: f64,
    /// The mean time from the scheduled start of a request. A failure counts as `TIMEOUT`.
    pub(super) mean_ms: f64,
}

/// Sends `rate` requests per second for `duration`, and waits for their responses.
pub(super) async fn run(
    to: NodeConnection,
    request: Request,
    rate: u32,
    duration: Duration,
) -> Served {
    let start = Instant::now();
    let count = duration.as_secs() as u32 * rate;
    let tasks = (0..count).map(|number| {
        let to = to.clone();
        let due = start + Duration::from_secs(1) * number / rate;
        tokio::spawn(async move {
            sleep_until(due).await;
            let is_served = request.send(&to, number.into(), due + TIMEOUT).await;
            is_served.then(|| due.elapsed())
        })
    });
    let results = join_all(tasks).await.into_iter();
    let latencies: Vec<_> = results.map(|result| result.ok().flatten()).collect();
    let failed = latencies.iter().filter(|it| it.is_none()).count();
    let total: Duration = latencies.iter().map(|it| it.unwrap_or(TIMEOUT)).sum();
    Served {
        failed_percent: 100.0 * failed as f64 / f64::from(count),
        mean_ms: 1000.0 * total.as_secs_f64() / f64::from(count),
    }
}

/// Writes about `keys` different keys that do not compress.
pub(super) async fn fill(
    to: &NodeConnection,
    keys: u64,
    key_bytes: usize,
    value_bytes: usize,
) -> Result<()> {
    let put = |number: u64| {
        let random = operation::value(key_bytes + value_bytes, number * 997);
        let key = [&random[..key_bytes], &number.to_be_bytes()].concat();
        etcd::put(key, random.slice(key_bytes..))
    };
    let transactions = stream::iter(0..keys / KEYS_PER_TXN).map(async |batch| {
        let puts = (0..KEYS_PER_TXN).map(|index| put(batch * KEYS_PER_TXN + index));
        let mut kv = KvClient::new(to.channel());
        etcd::in_time(async { Ok(kv.txn(etcd::txn(None, puts)).await.map(drop)?) }).await
    });
    transactions.buffer_unordered(4).try_collect().await
}
