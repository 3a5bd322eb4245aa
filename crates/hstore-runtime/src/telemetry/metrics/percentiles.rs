//! A log-linear histogram for latency percentiles, with four buckets per power of two.
//!
//! The etcd-compatible buckets start at 1 ms, which is too coarse for fast disks.

use std::time::Duration;

use super::Counter;

/// Covers 1 microsecond to over nine minutes. The last bucket also counts all longer durations.
const BUCKETS: usize = 116;

#[derive(Debug)]
pub(super) struct FineHistogram {
    buckets: [Counter; BUCKETS],
}

/// Bucket counts: a snapshot, or the difference between two snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Latencies {
    buckets: [u64; BUCKETS],
}

impl FineHistogram {
    pub(super) const fn new() -> FineHistogram {
        FineHistogram {
            buckets: [const { Counter::new() }; BUCKETS],
        }
    }

    pub(super) fn record(&self, duration: Duration) {
        self.buckets[bucket_index(duration.as_micros())].add_one();
    }

    pub(super) fn snapshot(&self) -> Latencies {
        Latencies {
            buckets: std::array::from_fn(|index| self.buckets[index].get()),
        }
    }
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies {
            buckets: [0; BUCKETS],
        }
    }
}

impl Latencies {
    /// Returns the samples recorded after the snapshot `before`.
    #[must_use]
    pub fn since(&self, before: &Latencies) -> Latencies {
        Latencies {
            buckets: std::array::from_fn(|index| {
                self.buckets[index].saturating_sub(before.buckets[index])
            }),
        }
    }

    /// Returns the observations of both distributions.
    #[must_use]
    pub fn merge(&self, other: &Latencies) -> Latencies {
        Latencies {
            buckets: std::array::from_fn(|index| self.buckets[index] + other.buckets[index]),
        }
    }

    /// Returns the number of observations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns a percentile in microseconds, or 0 without samples. The result is a bucket midpoint,
    /// so its error is at most 12.5%.
    pub fn percentile(&self, percent: u64) -> u64 {
        let count = self.count();
        let rank = (count * percent).div_ceil(100);
        let mut cumulative = 0;
        for (index, samples) in self.buckets.iter().enumerate() {
            cumulative += samples;
            if count > 0 && cumulative >= rank {
                return midpoint(index);
            }
        }
        0
    }
}

fn bucket_index(micros: u128) -> usize {
    let micros = u64::try_from(micros).unwrap_or(u64::MAX);
    if micros < 4 {
        return micros as usize;
    }
    let exponent = micros.ilog2();
    let quarter = (micros >> (exponent - 2)) & 3;
    let index = 4 * (exponent as usize - 1) + quarter as usize;
    index.min(BUCKETS - 1)
}

/// Returns the midpoint of a bucket in microseconds.
fn midpoint(index: usize) -> u64 {
    if index < 4 {
        return index as u64;
    }
    let exponent = index / 4 + 1;
    let quarter = index as u64 % 4;
    let width = 1 << (exponent - 2);
    (4 + quarter) * width + width / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_midpoint_is_within_an_eighth_of_duration() {
        let mut before = 0;
        for micros in (0..5000).chain([1_000_000, 60_000_000, 500_000_000]) {
            let index = bucket_index(micros);
            assert!(index >= before, "{micros}");
            before = index;
            let error = midpoint(index).abs_diff(micros as u64);
            assert!(error * 8 <= micros as u64, "{micros}: {}", midpoint(index));
        }
        assert_eq!(super::bucket_index(u128::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentiles_cover_only_samples_between_snapshots() {
        let histogram = FineHistogram::new();
        assert_eq!(histogram.snapshot().percentile(99), 0);
        histogram.record(Duration::from_secs(9));
        let before = histogram.snapshot();
        for micros in 1..=100 {
            histogram.record(Duration::from_micros(micros));
        }
        let delta = histogram.snapshot().since(&before);
        assert_eq!(delta.count(), 100);
        assert!(
            (45..=56).contains(&delta.percentile(50)),
            "{}",
            delta.percentile(50)
        );
        assert!(
            (90..=112).contains(&delta.percentile(99)),
            "{}",
            delta.percentile(99)
        );
        assert_eq!(delta.merge(&before).count(), 101);
    }
}
