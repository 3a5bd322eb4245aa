//! Computes rates and latencies over a sliding window, from its newest and oldest samples.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hstore_core::id::NodeId;
use hstore_node::Node;
use hstore_proto::hstore::v1::{CallRate, Timing};
use hstore_runtime::telemetry::metrics::{Counter, LOG_SYNC, Latencies, STORE_COMMIT};
use hstore_runtime::telemetry::process::Stat;
use tokio::time::Instant;

use crate::methods::METHODS;
use crate::pipeline::meter::call_metrics::CALLS;

/// The number of samples in a full window.
const SAMPLES_MAX: usize = 11;

/// Maximum number of reported methods.
const CALLS_MAX: usize = 16;

const KV_SERVICES: [&str; 3] = ["etcdserverpb.KV", "hstore.v1.Functions", "hstore.v1.Kv"];

/// The cumulative counters at one point in time.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    at: Instant,
    cpu: Duration,
    pub(super) log_sync: Latencies,
    pub(super) store_commit: Latencies,
    /// The methods called at least once, by index in the method table.
    calls: BTreeMap<usize, CallStats>,
    /// The number of heartbeat responses and their total round-trip time, per peer.
    peers: BTreeMap<NodeId, (u64, Duration)>,
}

#[derive(Clone, Debug, Default)]
struct CallStats {
    started: u64,
    failed: u64,
    latencies: Latencies,
}

impl Sample {
    pub(super) fn take(node: &Node) -> Sample {
        let stats = CALLS.iter().enumerate().filter_map(|(index, meter)| {
            let started = meter.started.get();
            let stats = || CallStats {
                started,
                failed: meter.handled[1..].iter().map(Counter::get).sum(),
                latencies: meter.seconds.latencies(),
            };
            (started > 0).then(|| (index, stats()))
        });
        let trips = node.round_trips().into_iter();
        Sample {
            at: Instant::now(),
            cpu: Stat::read().map_or(Duration::ZERO, |stat| stat.cpu()),
            log_sync: LOG_SYNC.latencies(),
            store_commit: STORE_COMMIT.latencies(),
            calls: stats.collect(),
            peers: trips
                .map(|(peer, trips)| (peer, (trips.count, trips.sum)))
                .collect(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Window {
    samples: VecDeque<Sample>,
}

impl Window {
    /// Adds a sample, dropping the oldest one when full.
    pub(super) fn add(&mut self, sample: Sample) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    fn ends(&self) -> Option<(&Sample, &Sample)> {
        Some((self.samples.front()?, self.samples.back()?))
    }

    pub(super) fn length(&self) -> Duration {
        self.ends()
            .map_or(Duration::ZERO, |(first, last)| last.at - first.at)
    }

    /// Summarizes the selected latencies over the window.
    pub(super) fn timing(&self, select: impl Fn(&Sample) -> &Latencies) -> Timing {
        let delta = self
            .ends()
            .map(|(first, last)| select(last).since(select(first)));
        timing(&delta.unwrap_or_default())
    }

    /// Returns the latency of unary KV requests.
    pub(super) fn requests(&self) -> Timing {
        let all = self
            .call_deltas()
            .filter(|(index, _)| is_unary_kv(*index))
            .fold(Latencies::default(), |sum, (_, stats)| {
                sum.merge(&stats.latencies)
            });
        timing(&all)
    }

    /// Returns the rate of unary KV requests.
    pub(super) fn requests_per_second(&self) -> f64 {
        let started = self
            .call_deltas()
            .filter(|(index, _)| is_unary_kv(*index))
            .map(|(_, stats)| stats.started)
            .sum();
        self.per_second(started)
    }

    /// Returns per-method statistics, most frequent first.
    pub(super) fn calls(&self) -> Vec<CallRate> {
        let mut stats: Vec<(usize, CallStats)> = self
            .call_deltas()
            .filter(|(_, stats)| stats.started > 0 || stats.failed > 0)
            .collect();
        stats.sort_by_key(|(index, stats)| (std::cmp::Reverse(stats.started), *index));
        stats.truncate(CALLS_MAX);
        let last = self.samples.back();
        let rate = |(index, stats): (usize, CallStats)| {
            let total = last.and_then(|last| last.calls.get(&index));
            let total = total.map_or((0, 0), |total| (total.started, total.failed));
            let method = &METHODS[index];
            CallRate {
                call: method.path[1..].to_owned(),
                per_second: self.per_second(stats.started),
                failed_per_second: self.per_second(stats.failed),
                timing: (!method.streams_responses()).then(|| timing(&stats.latencies)),
                total: total.0,
                failed_total: total.1,
            }
        };
        stats.into_iter().map(rate).collect()
    }

    /// Returns the number of heartbeat responses and the mean round-trip time of each peer.
    pub(super) fn peers(&self) -> impl Iterator<Item = (NodeId, u64, Duration)> {
        let ends = self.ends().into_iter();
        ends.flat_map(|(first, last)| {
            last.peers.iter().filter_map(|(peer, (count, sum))| {
                let before = first.peers.get(peer).copied().unwrap_or_default();
                let count = count.saturating_sub(before.0);
                let mean = sum.saturating_sub(before.1).checked_div(count as u32)?;
                Some((*peer, count, mean))
            })
        })
    }

    /// Returns the CPU usage in thousandths of a core.
    pub(super) fn cpu_thousandths(&self) -> u64 {
        let spent = self.ends().map_or(Duration::ZERO, |(first, last)| {
            last.cpu.saturating_sub(first.cpu)
        });
        self.per_second(spent.as_millis() as u64) as u64
    }

    /// Returns each method's index and the change of its counters over the window.
    fn call_deltas(&self) -> impl Iterator<Item = (usize, CallStats)> {
        let ends = self.ends().into_iter();
        ends.flat_map(|(first, last)| {
            last.calls.iter().map(|(index, now)| {
                let before = first.calls.get(index).cloned().unwrap_or_default();
                let stats = CallStats {
                    started: now.started.saturating_sub(before.started),
                    failed: now.failed.saturating_sub(before.failed),
                    latencies: now.latencies.since(&before.latencies),
                };
                (*index, stats)
            })
        })
    }

    fn per_second(&self, count: u64) -> f64 {
        let seconds = self.length().as_secs_f64();
        if seconds > 0.0 {
            count as f64 / seconds
        } else {
            0.0
        }
    }
}

fn is_unary_kv(index: usize) -> bool {
    let method = &METHODS[index];
    !method.streams_responses() && KV_SERVICES.contains(&method.names().0)
}

fn timing(latencies: &Latencies) -> Timing {
    Timing {
        count: latencies.count(),
        p50_us: latencies.percentile(50),
        p99_us: latencies.percentile(99),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(seconds: u64, started: u64, failed: u64) -> Sample {
        let index = |name: &str| METHODS.iter().position(|method| method.names().1 == name);
        let stats = CallStats {
            started,
            failed,
            latencies: Latencies::default(),
        };
        let epoch = Instant::now();
        Sample {
            at: epoch + Duration::from_secs(seconds),
            cpu: Duration::from_millis(100 * seconds),
            log_sync: Latencies::default(),
            store_commit: Latencies::default(),
            calls: ["Put", "Watch"]
                .map(|name| (index(name).unwrap(), stats.clone()))
                .into(),
            peers: BTreeMap::from([(NodeId(2), (seconds, Duration::from_millis(3 * seconds)))]),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rates_cover_only_the_window() {
        let mut window = Window::default();
        assert_eq!((window.length(), window.calls()), (Duration::ZERO, vec![]));

        for second in 0..100 {
            window.add(sample(second, 1000 + 50 * second, 5 * second));
        }
        assert_eq!(window.samples.len(), SAMPLES_MAX);
        assert_eq!(window.length(), Duration::from_secs(10));
        let calls = window.calls();
        let [put, watch] = &calls[..] else {
            panic!("{calls:?}")
        };
        assert_eq!(put.call, "etcdserverpb.KV/Put");
        assert_eq!((put.total, put.failed_total), (5950, 495));
        assert!((put.per_second - 50.0).abs() < 1e-6, "{put:?}");
        assert!((put.failed_per_second - 5.0).abs() < 1e-6, "{put:?}");
        assert!(watch.timing.is_none() && put.timing.is_some());
        // Watch streams do not count as KV requests.
        assert!((window.requests_per_second() - 50.0).abs() < 1e-6);
        assert_eq!(window.cpu_thousandths(), 100);
        let peers: Vec<_> = window.peers().collect();
        assert_eq!(peers, [(NodeId(2), 10, Duration::from_millis(3))]);
    }
}
