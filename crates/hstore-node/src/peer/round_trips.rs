//! The round-trip times to a peer: a histogram for metrics, and the recent minimum for pacing.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::overlap::HOST_TIME;

/// The upper bounds of the buckets, doubling from 0.1 ms as in etcd.
const BOUNDS_MICROS: [u64; 16] = [
    100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 102_400, 204_800, 409_600,
    819_200, 1_638_400, 3_276_800,
];

/// A window of [`RttMinimum`] ends once it has both this many samples and this age.
const WINDOW_SAMPLES: u32 = 4;
const WINDOW_AGE: Duration = Duration::from_millis(100);

/// A busy host can raise all samples of a window up to this latency. It is attributed to load if the
/// peer has responded within [`HOST_TIME`] during the last `NEAR_TIME`.
const LOADED_MAX: Duration = Duration::from_millis(5);
const NEAR_TIME: Duration = Duration::from_secs(10);

/// The lowest latency in the current and the previous window.
#[derive(Debug, Default)]
pub(crate) struct RttMinimum {
    lowest: [Option<Duration>; 2],
    samples: u32,
    window_end: Option<Instant>,
    near_until: Option<Instant>,
}

impl RttMinimum {
    pub(crate) fn record(&mut self, sent_at: Instant) {
        let now = Instant::now();
        if self
            .window_end
            .is_none_or(|end| now >= end && self.samples >= WINDOW_SAMPLES)
        {
            *self = RttMinimum {
                lowest: [None, self.lowest[0]],
                samples: 0,
                window_end: Some(now + WINDOW_AGE),
                near_until: self.near_until.filter(|until| now < *until),
            };
        }
        if now - sent_at <= HOST_TIME {
            self.near_until = Some(now + NEAR_TIME);
        }
        self.samples += 1;
        self.lowest[0] = Some(self.lowest[0].unwrap_or(Duration::MAX).min(now - sent_at));
    }

    pub(crate) fn get(&self) -> Option<Duration> {
        let lowest = self.lowest.into_iter().flatten().min()?;
        let is_near = self.near_until.is_some() && lowest <= LOADED_MAX;
        Some(if is_near {
            lowest.min(HOST_TIME)
        } else {
            lowest
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct RttHistogram {
    buckets: [AtomicU64; BOUNDS_MICROS.len()],
    overflow: AtomicU64,
    sum_micros: AtomicU64,
}

/// A histogram of the round-trip times to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoundTrips {
    /// Cumulative buckets: each upper bound with the number of samples at or below it.
    pub within: Vec<(Duration, u64)>,
    /// The number of samples.
    pub count: u64,
    /// The sum of all samples.
    pub sum: Duration,
}

impl RttHistogram {
    pub(crate) fn record(&self, elapsed: Duration) {
        let micros = elapsed.as_micros() as u64;
        let index = BOUNDS_MICROS.iter().position(|bound| micros <= *bound);
        let bucket = index.map_or(&self.overflow, |index| &self.buckets[index]);
        // Relaxed is enough: the counters do not synchronize other memory.
        bucket.fetch_add(1, Ordering::Relaxed);
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    pub(crate) fn snapshot(&self) -> RoundTrips {
        let mut count = 0;
        let buckets = BOUNDS_MICROS.iter().zip(&self.buckets);
        let within = buckets.map(|(bound, bucket)| {
            count += bucket.load(Ordering::Relaxed);
            (Duration::from_micros(*bound), count)
        });
        let within = within.collect();
        RoundTrips {
            within,
            count: count + self.overflow.load(Ordering::Relaxed),
            sum: Duration::from_micros(self.sum_micros.load(Ordering::Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn minimum_follows_a_slower_link_within_eight_round_trips() {
        let mut minimum = RttMinimum::default();
        let slow = Duration::from_millis(40);
        minimum.record(Instant::now());
        for _ in 0..8 {
            assert_eq!(minimum.get(), Some(Duration::ZERO));
            tokio::time::advance(slow).await;
            minimum.record(Instant::now() - slow);
        }
        assert_eq!(minimum.get(), Some(slow));
    }

    #[tokio::test(start_paused = true)]
    async fn busy_neighbor_counts_as_distant_only_if_it_stays_slow() {
        let mut minimum = RttMinimum::default();
        let busy = Duration::from_millis(2);
        minimum.record(Instant::now());
        for expected in [HOST_TIME, busy] {
            for _ in 0..40 {
                tokio::time::advance(Duration::from_millis(200)).await;
                minimum.record(Instant::now() - busy);
            }
            assert_eq!(minimum.get(), Some(expected));
        }
    }

    #[test]
    fn buckets_are_inclusive_and_cumulative() {
        let histogram = RttHistogram::default();
        for micros in [100, 101, 3_276_800, 3_276_801] {
            histogram.record(Duration::from_micros(micros));
        }
        let snapshot = histogram.snapshot();
        assert_eq!(
            (snapshot.count, snapshot.sum),
            (4, Duration::from_micros(6_553_802))
        );
        let counts: Vec<u64> = snapshot.within.iter().map(|(_, count)| *count).collect();
        assert_eq!(counts[..3], [1, 2, 2]);
        assert_eq!(counts.last(), Some(&3));
    }
}
