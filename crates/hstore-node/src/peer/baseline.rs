//! Tells the delay that a sender's own backlog causes from that of an uneven disk or link.
//!
//! Both windows use it: the one for proposals, and the one for the transfers to a peer. A delay
//! counts as backlog only if it exceeds what is usual without one, in two successive round trips.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

const SAMPLES_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Baseline {
    /// The latest latencies without a backlog, oldest first.
    samples: VecDeque<Duration>,
    usual: Duration,
    /// When the first of an unbroken series of late responses arrived.
    late_since: Option<Instant>,
}

impl Baseline {
    /// Returns the upper quartile of the samples, or zero without any. The minimum would make every
    /// slow sync look like a queue, and the mean would let one long stall hide a real queue.
    pub(crate) fn usual(&self) -> Duration {
        self.usual
    }

    /// Records the latency of something that was sent without a backlog ahead of it.
    pub(crate) fn record(&mut self, latency: Duration) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(latency);
        let mut buffer = [Duration::ZERO; SAMPLES_MAX];
        let sorted = &mut buffer[..self.samples.len()];
        sorted.copy_from_slice(self.samples.make_contiguous());
        sorted.sort_unstable();
        self.usual = sorted[sorted.len() * 3 / 4];
    }

    /// Records whether a response was late, and returns whether that shows a backlog.
    ///
    /// One stall delays everything that is in flight. Only a queue also delays what is sent after
    /// the first of those responses has arrived.
    pub(crate) fn shows_backlog(&mut self, sent_at: Instant, is_late: bool) -> bool {
        if !is_late {
            self.late_since = None;
            return false;
        }
        sent_at >= *self.late_since.get_or_insert_with(Instant::now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_latency_covers_frequent_delays_but_not_rare_ones() {
        for (slow_every, expected_ms) in [(2, 100), (4, 100), (8, 1)] {
            let mut baseline = Baseline::default();
            for nth in 0..40 {
                let ms = if nth % slow_every == 0 { 100 } else { 1 };
                baseline.record(Duration::from_millis(ms));
            }
            assert_eq!(
                baseline.usual().as_millis(),
                expected_ms,
                "every {slow_every}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_stall_is_no_backlog() {
        let mut baseline = Baseline::default();
        let before = Instant::now();
        tokio::time::advance(Duration::from_secs(1)).await;
        let after = Instant::now();
        for (sent_at, is_late, expected) in [
            (before, true, false),
            (before, true, false),
            (after, true, true),
            (after, false, false),
            (before, true, false),
        ] {
            assert_eq!(baseline.shows_backlog(sent_at, is_late), expected);
        }
    }
}
