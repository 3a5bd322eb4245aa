//! Tracks the batches that were submitted and have no result yet.
//!
//! They are processed in order, so a new proposal waits for all of them. The window is the cost in
//! flight that takes twice the lowest recent latency plus `DELAY_TARGET`. It follows the disks and
//! the network, as a delay-based congestion window does.

use std::time::Duration;

use tokio::time::Instant;

use crate::peer::Overlap;

const DELAY_TARGET: Duration = Duration::from_millis(10);

/// How often the window shrinks to measure the latency without a backlog, which would otherwise
/// become part of the baseline.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) const WINDOW_MIN: u64 = 64 * 1024;
const WINDOW_MAX: u64 = 32 * 1024 * 1024;

/// The number of forwarded frames that may be in flight before a partial batch waits. The leader
/// starts its next entry before a follower learns the result of the last, so a follower that waited
/// for results would always miss that entry.
pub(super) const FRAMES_AHEAD_MAX: usize = 4;

/// The number of full batches that may be in flight on any link.
pub(super) const IN_FLIGHT_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Pipeline {
    overlap: Overlap,
    /// The number of batches that may be in flight regardless of `overlap`.
    unpaced_max: usize,
    batches: usize,
    cost: u64,
    window: u64,
    /// The lowest latency of a batch since `probed_at`.
    fastest: Duration,
    probed_at: Instant,
}

/// A batch in flight.
#[derive(Debug)]
pub(super) struct Submission {
    cost: u64,
    sent_at: Instant,
}

impl Pipeline {
    /// Returns the leader's pipeline. An entry takes one round trip to replicate.
    pub(super) fn for_entries() -> Pipeline {
        Pipeline::new(Overlap::new(1), 1)
    }

    /// Returns a follower's pipeline. A frame takes two round trips: forwarding and replication.
    pub(super) fn for_frames() -> Pipeline {
        Pipeline::new(Overlap::new(2), FRAMES_AHEAD_MAX)
    }

    fn new(overlap: Overlap, unpaced_max: usize) -> Pipeline {
        Pipeline {
            overlap,
            unpaced_max,
            batches: 0,
            cost: 0,
            window: WINDOW_MIN,
            fastest: Duration::MAX,
            probed_at: Instant::now(),
        }
    }

    /// Returns whether the number of batches in flight allows another.
    pub(super) fn has_slot(&self, is_full: bool) -> bool {
        if is_full {
            return self.batches < IN_FLIGHT_MAX || self.next_slot_at().is_some();
        }
        self.batches < self.unpaced_max || self.overlap.can_start(self.batches)
    }

    /// Returns when a partial batch may be submitted even if none completes.
    pub(super) fn next_slot_at(&self) -> Option<Instant> {
        self.overlap.next_at(self.batches)
    }

    /// Returns the unused part of the window.
    pub(super) fn room(&self) -> u64 {
        self.window.saturating_sub(self.cost)
    }

    pub(super) fn submit(&mut self, cost: u64, round_trip: Duration) -> Submission {
        self.overlap.on_start(round_trip);
        self.batches += 1;
        self.cost += cost;
        let sent_at = Instant::now();
        Submission { cost, sent_at }
    }

    /// Removes a batch. Only a successful one adjusts the limits.
    pub(super) fn complete(&mut self, submission: &Submission, is_success: bool) {
        let was_full = self.room() == 0;
        self.batches -= 1;
        self.cost -= submission.cost;
        if !is_success {
            return;
        }
        self.overlap.on_success(submission.sent_at);
        let latency = submission.sent_at.elapsed();
        self.fastest = self.fastest.min(latency);
        if submission.sent_at > self.probed_at + PROBE_INTERVAL {
            (self.fastest, self.probed_at) = (latency, submission.sent_at);
            self.window = WINDOW_MIN.max(self.window / 8);
        }
        // Even without a backlog, a batch may wait for the sync of the previous one.
        if latency > 2 * self.fastest + DELAY_TARGET {
            self.window = WINDOW_MIN.max(self.window.saturating_sub(submission.cost / 2));
        } else if was_full && submission.sent_at > self.probed_at {
            self.window = WINDOW_MAX.min(self.window + submission.cost.min(self.window) / 8);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Keeps the window full on a link that takes 2 ms per batch. Returns the highest latency and
    /// the fraction of the link's capacity that was used.
    async fn saturate(round_trip: Duration) -> (Duration, f64) {
        let (mut pipeline, mut in_flight) = (Pipeline::for_entries(), VecDeque::new());
        let (start, service, batches) = (Instant::now(), Duration::from_millis(2), 30_000);
        let (mut busy_until, mut highest) = (start, Duration::ZERO);
        for _ in 0..batches {
            while pipeline.room() > 0 {
                busy_until = busy_until.max(Instant::now()) + service;
                in_flight.push_back((
                    busy_until + round_trip,
                    pipeline.submit(WINDOW_MIN, round_trip),
                ));
            }
            let (done_at, submission) = in_flight.pop_front().unwrap();
            tokio::time::sleep_until(done_at).await;
            highest = highest.max(submission.sent_at.elapsed());
            pipeline.complete(&submission, true);
        }
        (
            highest,
            (batches * service).div_duration_f64(start.elapsed()),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn window_fills_the_link_with_a_short_backlog() {
        for round_trip in [0, 5, 30].map(Duration::from_millis) {
            let (latency, utilization) = saturate(round_trip).await;
            assert!(latency < 3 * (round_trip + DELAY_TARGET), "{latency:?}");
            assert!(utilization > 0.8, "{utilization} at {round_trip:?}");
        }
    }
}
