//! The schedule of one run, which all its clients share, and the latencies that they record.
//!
//! A run has a warm-up, a steady window, and a window that begins with a compaction. Latencies are
//! weighted as if the steady window filled the rest of Kubernetes' compaction interval.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use hdrhistogram::Histogram;

use super::model::{EVENT_TTL, Resource};
use super::watcher::Clock;
use crate::statistics::histogram;

/// Each API server uses its own node of the store.
pub(super) const API_SERVERS: u64 = 3;

/// The limit on the 99th percentile.
pub(super) const LATENCY_LIMIT: Duration = Duration::from_millis(100);

/// The unmeasured start of a run. Afterward, events expire at the rate at which they are created.
pub(super) const WARM_UP: Duration = EVENT_TTL;

/// The time between two compactions of kube-apiserver.
pub(super) const COMPACTION_INTERVAL: Duration = Duration::from_mins(5);

/// The measured time after the start of a compaction.
pub(super) const COMPACTION_WINDOW: Duration = Duration::from_secs(10);

pub(super) struct Run {
    pub(super) nodes: u64,
    /// The store's revision before the first write.
    pub(super) revision: i64,
    pub(super) clock: Clock,
    pub(super) start: Instant,
    /// The end of the steady window.
    pub(super) compaction: Instant,
    pub(super) end: Instant,
    /// The length of the steady window, in whole seconds.
    steady: Duration,
    /// The total weight of the requests that were late or rejected.
    misses: AtomicU64,
    /// Twice the misses that the 99th percentile allows. With more, the run cannot pass.
    misses_max: u64,
    is_stopped: AtomicBool,
}

impl Run {
    /// Schedules a run that starts now, with a steady window of `steady`.
    pub(super) fn new(nodes: u64, steady: Duration, revision: i64, clock: Clock) -> Run {
        let seconds = (COMPACTION_INTERVAL.as_secs() * steady.as_secs()) as f64;
        let total_weight = Resource::total_write_rate(nodes) * seconds;
        let start = Instant::now();
        Run {
            nodes,
            revision,
            clock,
            start,
            compaction: start + WARM_UP + steady,
            end: start + WARM_UP + steady + COMPACTION_WINDOW,
            steady,
            misses: AtomicU64::new(0),
            misses_max: (total_weight * 0.02) as u64,
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Fails the run and ends it early.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Records the time since `due`, unless that is in the warm-up.
    pub(super) fn record(&self, histogram: &mut Histogram<u64>, due: Instant) {
        if let Some(weight) = self.weight(due) {
            histogram.saturating_record_n(due.elapsed().as_micros() as u64, weight);
        }
    }

    pub(super) fn record_response(&self, latencies: &mut Latencies, due: Instant) {
        self.record(&mut latencies.requests, due);
        if let Some(weight) = self.weight(due)
            && due.elapsed() >= LATENCY_LIMIT
        {
            self.count_miss(weight);
        }
    }

    /// Records a rejected or unanswered request with the highest latency.
    pub(super) fn record_failure(&self, latencies: &mut Latencies, due: Instant) {
        latencies.failures += 1;
        if let Some(weight) = self.weight(due) {
            let requests = &mut latencies.requests;
            requests.saturating_record_n(requests.high(), weight);
            self.count_miss(weight);
        }
    }

    /// Returns the weight of a request, or `None` in the warm-up. It is the time that the request's
    /// window represents divided by its length, times `steady` to make it an integer.
    fn weight(&self, due: Instant) -> Option<u64> {
        let weight = if due < self.compaction {
            COMPACTION_INTERVAL.as_secs() - COMPACTION_WINDOW.as_secs()
        } else {
            self.steady.as_secs()
        };
        (due >= self.start + WARM_UP).then_some(weight)
    }

    fn count_miss(&self, weight: u64) {
        if self.misses.fetch_add(weight, Ordering::Relaxed) >= self.misses_max {
            self.stop();
        }
    }
}

/// Weighted times since the schedule, in microseconds.
pub(super) struct Latencies {
    /// Until the response to a write, lease grant or list page.
    pub(super) requests: Histogram<u64>,
    /// The list pages among `requests`.
    pub(super) pages: Histogram<u64>,
    /// Until a watch delivers the write.
    pub(super) deliveries: Histogram<u64>,
    /// Until the generator sends the request.
    pub(super) send_delays: Histogram<u64>,
    /// Rejected or unanswered requests, including those of the warm-up.
    pub(super) failures: u64,
}

impl Latencies {
    pub(super) fn new() -> Latencies {
        Latencies {
            requests: histogram(),
            pages: histogram(),
            deliveries: histogram(),
            send_delays: histogram(),
            failures: 0,
        }
    }

    pub(super) fn merge(&mut self, other: &Latencies) -> Result<()> {
        self.requests.add(&other.requests)?;
        self.pages.add(&other.pages)?;
        self.deliveries.add(&other.deliveries)?;
        self.send_delays.add(&other.send_delays)?;
        self.failures += other.failures;
        Ok(())
    }

    /// Returns whether requests and watch deliveries were measured, and both meet the limit.
    pub(super) fn meet_limit(&self) -> bool {
        let meets = |histogram| p99(histogram).is_some_and(|p99| p99 < LATENCY_LIMIT);
        meets(&self.requests) && meets(&self.deliveries)
    }
}

pub(super) fn p99(histogram: &Histogram<u64>) -> Option<Duration> {
    (!histogram.is_empty()).then(|| Duration::from_micros(histogram.value_at_quantile(0.99)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_of_compaction_weighs_one_second_of_its_interval() {
        let steady = Duration::from_secs(7);
        let clock = Clock(Instant::now());
        let run = Run::new(100, steady, 1, clock);
        let weight = |second| run.weight(run.start + Duration::from_secs(second));
        let total: u64 = (0..(run.end - run.start).as_secs())
            .filter_map(weight)
            .sum();
        assert_eq!(run.weight(run.compaction), Some(total / 300));
    }

    #[test]
    fn failures_and_late_deliveries_miss_the_limit() {
        let duration = Duration::from_secs(10);
        let run = Run::new(100, duration, 1, Clock(Instant::now()));
        let on_time = || {
            let mut latencies = Latencies::new();
            assert!(!latencies.meet_limit(), "nothing was measured");
            latencies.requests.record_n(1000, 29_000).unwrap();
            latencies.deliveries.record_n(1000, 100).unwrap();
            latencies
        };
        let mut latencies = on_time();
        (0..9).for_each(|_| run.record_failure(&mut latencies, run.start));
        assert!(latencies.meet_limit(), "the warm-up is not measured");
        (0..2).for_each(|_| run.record_failure(&mut latencies, run.start + WARM_UP));
        assert!(!latencies.meet_limit() && !run.is_stopped());
        (0..5).for_each(|_| run.record_failure(&mut latencies, run.start + WARM_UP));
        assert!(run.is_stopped());
        let mut latencies = on_time();
        latencies.deliveries.record_n(101_000, 2).unwrap();
        assert!(!latencies.meet_limit());
    }
}
