//! A light client that alternates puts and linearizable reads on a fixed schedule. It has a thread of
//! its own, so that the work of the other clients does not count as latency.

use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, interval, timeout};
use tonic::transport::Endpoint;

use crate::etcd::{self, REQUEST_TIMEOUT};
use crate::generator::on_own_thread;
use crate::statistics::histogram;

const INTERVAL: Duration = Duration::from_millis(5);

/// The latencies in microseconds, and the number of failed requests.
type Latencies = (Histogram<u64>, u64);

pub(super) struct LightClient {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<Latencies>>,
}

impl LightClient {
    pub(super) fn start(address: &str) -> LightClient {
        let url = format!("http://{address}");
        let (stop, stopped) = oneshot::channel();
        let thread = on_own_thread(run(url, stopped));
        LightClient { stop, thread }
    }

    /// Stops sending, and waits for the outstanding responses.
    pub(super) async fn finish(self) -> Result<Latencies> {
        drop(self.stop);
        self.thread.await?
    }
}

async fn run(url: String, mut stopped: oneshot::Receiver<()>) -> Result<Latencies> {
    let kv = KvClient::new(Endpoint::new(url)?.connect_lazy());
    let mut ticks = interval(INTERVAL);
    let mut requests = JoinSet::new();
    while requests.is_empty() || stopped.try_recv() == Err(TryRecvError::Empty) {
        ticks.tick().await;
        let mut kv = kv.clone();
        let start = Instant::now();
        let is_put = requests.len().is_multiple_of(2);
        let request = timeout(REQUEST_TIMEOUT, async move {
            if is_put {
                kv.put(etcd::put("light", "")).await.is_ok()
            } else {
                kv.range(etcd::get("light")).await.is_ok()
            }
        });
        requests.spawn(async move { (request.await == Ok(true), start.elapsed()) });
    }
    let mut latency = histogram();
    let mut failures = 0;
    for (is_ok, time) in requests.join_all().await {
        latency.saturating_record(time.as_micros() as u64);
        failures += u64::from(!is_ok);
    }
    Ok((latency, failures))
}
