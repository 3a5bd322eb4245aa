//! A lock-free duration histogram with Prometheus buckets.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::Counter;
use super::percentiles::{FineHistogram, Latencies};

/// A lock-free latency histogram with fixed buckets.
#[derive(Debug)]
pub struct Histogram<const BOUNDS: usize> {
    /// The inclusive upper bound of each bucket, in seconds. Larger values count in `overflow`.
    bounds: [f64; BOUNDS],
    buckets: [AtomicU64; BOUNDS],
    overflow: Counter,
    nanoseconds: Counter,
    fine: FineHistogram,
}

/// The values of a histogram at one point in time.
#[derive(Clone, Debug, PartialEq)]
pub struct Snapshot {
    /// The upper bound and cumulative count of each bucket.
    pub buckets: Vec<(f64, u64)>,
    /// The number of observations.
    pub count: u64,
    /// The sum of all durations in seconds.
    pub sum: f64,
}

impl<const BOUNDS: usize> Histogram<BOUNDS> {
    /// Creates an empty histogram. `bounds` must be ascending.
    pub const fn new(bounds: [f64; BOUNDS]) -> Histogram<BOUNDS> {
        Histogram {
            bounds,
            buckets: [const { AtomicU64::new(0) }; BOUNDS],
            overflow: Counter::new(),
            nanoseconds: Counter::new(),
            fine: FineHistogram::new(),
        }
    }

    /// Records one observation.
    pub fn record(&self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        match self.bounds.iter().position(|bound| seconds <= *bound) {
            Some(index) => {
                self.buckets[index].fetch_add(1, Ordering::Relaxed);
            }
            None => self.overflow.add_one(),
        }
        self.nanoseconds.add(duration.as_nanos() as u64);
        self.fine.record(duration);
    }

    /// Returns the fine-grained bucket counts for computing percentiles.
    pub fn latencies(&self) -> Latencies {
        self.fine.snapshot()
    }

    /// Returns the current values. The count is derived from the buckets, so the two are
    /// consistent.
    pub fn snapshot(&self) -> Snapshot {
        let mut count = 0;
        let buckets = self
            .bounds
            .iter()
            .zip(&self.buckets)
            .map(|(bound, bucket)| {
                count += bucket.load(Ordering::Relaxed);
                (*bound, count)
            });
        let buckets = buckets.collect();
        Snapshot {
            buckets,
            count: count + self.overflow.get(),
            sum: Duration::from_nanos(self.nanoseconds.get()).as_secs_f64(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_counted_in_first_matching_bucket() {
        let histogram = Histogram::new([0.001, 0.01]);
        for millis in [0, 1, 2, 10, 11] {
            histogram.record(Duration::from_millis(millis));
        }
        let expected = Snapshot {
            buckets: vec![(0.001, 2), (0.01, 4)],
            count: 5,
            sum: 0.024,
        };
        assert_eq!(histogram.snapshot(), expected);
    }
}
