//! An open-loop load of small writes that records when each write is acknowledged.
//!
//! Writes go to the nodes round-robin at a fixed rate, so an unavailable node does not delay writes
//! to the others.
//!
//! Invariant: acknowledgments are timestamped on receipt, with the same clock as the events.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hstore_harness::fleet::NodeConnection;
use hstore_proto::etcdserverpb::PutRequest;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tonic::transport::Channel;

/// Time between writes, which is also the resolution of the measurement.
pub(crate) const WRITE_INTERVAL: Duration = Duration::from_millis(2);
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// A write load that runs until it is dropped.
pub(crate) struct Load {
    times: Arc<Mutex<Vec<Instant>>>,
    task: JoinHandle<()>,
}

impl Load {
    pub(crate) fn start(nodes: &[NodeConnection]) -> Load {
        let channels = nodes.iter().map(NodeConnection::channel).collect();
        let times = Arc::new(Mutex::new(Vec::new()));
        let task = tokio::spawn(write(channels, Arc::clone(&times)));
        Load { times, task }
    }

    /// Counts the writes acknowledged during the last `window`.
    pub(crate) fn count_within(&self, window: Duration) -> usize {
        let times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = |time: &&Instant| time.elapsed() < window;
        times.iter().rev().take_while(recent).count()
    }

    /// Returns the longest gap between acknowledgments that contains or follows `from`, up to `to`.
    pub(crate) fn gap(&self, from: Instant, to: Instant) -> Duration {
        let times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
        longest_gap(&times, from, to)
    }

    /// Discards timestamps older than `before`.
    pub(super) fn forget_before(&self, before: Instant) {
        let mut times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
        let old = times.partition_point(|time| *time < before);
        times.drain(..old);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn longest_gap(times: &[Instant], from: Instant, to: Instant) -> Duration {
    let first = times.partition_point(|time| *time <= from);
    let mut last = match first.checked_sub(1) {
        Some(before) => times[before],
        None => from,
    };
    let mut longest = Duration::ZERO;
    let after = times[first..].iter().copied().filter(|time| *time < to);
    for time in after.chain([to]) {
        longest = longest.max(time.saturating_duration_since(last));
        last = time;
    }
    longest
}

async fn write(channels: Vec<Channel>, times: Arc<Mutex<Vec<Instant>>>) {
    let mut ticker = interval(WRITE_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut in_flight = JoinSet::new();
    let mut number: usize = 0;
    loop {
        ticker.tick().await;
        while in_flight.try_join_next().is_some() {}
        number += 1;
        let mut client = KvClient::new(channels[number % channels.len()].clone());
        let request = PutRequest {
            key: format!("failover/{:03}", number % 500).into(),
            value: vec![b'v'; 64].into(),
            ..PutRequest::default()
        };
        let times = Arc::clone(&times);
        in_flight.spawn(async move {
            if let Ok(Ok(_)) = timeout(WRITE_TIMEOUT, client.put(request)).await {
                // Reading the clock under the lock keeps the timestamps sorted.
                let mut times = times.lock().unwrap_or_else(PoisonError::into_inner);
                times.push(Instant::now());
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_starts_at_last_write_before_event() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let times = [at(1), at(2), at(90), at(100), at(130), at(500)];
        let gap = |from, to| longest_gap(&times, at(from), at(to)).as_millis();
        assert_eq!(gap(10, 140), 88);
        assert_eq!(gap(95, 140), 30);
        assert_eq!(gap(135, 300), 170, "an ongoing gap is measured up to `to`");
        assert_eq!(longest_gap(&[], at(5), at(25)).as_millis(), 20);
    }
}
