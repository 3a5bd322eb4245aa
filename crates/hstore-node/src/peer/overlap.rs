//! Decides when an entry, a forwarded frame or a round starts while earlier ones are in flight.
//!
//! Waiting makes batches larger and saves CPU time. Starting early shortens only the time that a
//! batch spends on the network, because the disks and CPUs work on one batch after another. The
//! next batch therefore starts ahead of the previous one's expected end, by twice that time.

use std::time::Duration;

use tokio::time::Instant;

/// The part of a measured round trip that is attributed to the hosts instead of the network.
pub(super) const HOST_TIME: Duration = Duration::from_micros(500);

/// The maximum number of batches in flight. They are spread evenly over the time that one takes.
const IN_FLIGHT_MAX: u32 = 32;

/// Bounds the CPU time that overlapping batches can cost.
const INTERVAL_MIN: Duration = Duration::from_micros(500);

#[derive(Debug)]
pub(crate) struct Overlap {
    /// The number of round trips that a batch takes.
    round_trips: u32,
    /// The latencies of the last batches, oldest first. The lowest predicts the next.
    latencies: [Duration; 4],
    next_at: Option<Instant>,
}

impl Overlap {
    pub(crate) fn new(round_trips: u32) -> Overlap {
        Overlap {
            round_trips,
            latencies: Default::default(),
            next_at: None,
        }
    }

    pub(crate) fn on_start(&mut self, round_trip: Duration) {
        let network = self.round_trips * round_trip.saturating_sub(HOST_TIME);
        self.next_at = (!network.is_zero()).then(|| {
            let latency = self
                .latencies
                .into_iter()
                .min()
                .unwrap_or_default()
                .max(network);
            let interval = latency
                .saturating_sub(2 * network)
                .max(latency / IN_FLIGHT_MAX);
            Instant::now() + interval.max(INTERVAL_MIN)
        });
    }

    pub(crate) fn on_success(&mut self, started_at: Instant) {
        self.latencies[0] = started_at.elapsed();
        self.latencies.rotate_left(1);
    }

    /// Returns when a batch may join those in flight, or `None` if one of them must end first.
    pub(crate) fn next_at(&self, in_flight: usize) -> Option<Instant> {
        self.next_at.filter(|_| in_flight < IN_FLIGHT_MAX as usize)
    }

    pub(crate) fn can_start(&self, in_flight: usize) -> bool {
        in_flight == 0
            || self
                .next_at(in_flight)
                .is_some_and(|at| at <= Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_network_time_overlaps_and_four_batches_set_the_pace() {
        let mut overlap = Overlap::new(1);
        for (case, round_trip_us, latency_us, interval_us) in [
            ("a busy host", 300, 20_000, None),
            ("regions", 40_000, 48_000, Some(1_500)),
            ("zones", 2_000, 4_000, Some(1_000)),
            ("zones with slow disks", 2_000, 13_000, Some(10_000)),
            ("reads between zones", 2_000, 2_000, Some(500)),
        ] {
            for _ in 0..4 {
                overlap.on_success(Instant::now() - Duration::from_micros(latency_us));
            }
            overlap.on_start(Duration::from_micros(round_trip_us));
            let interval = overlap.next_at(1).map(|at| at - Instant::now());
            assert_eq!(interval, interval_us.map(Duration::from_micros), "{case}");
            assert!(overlap.can_start(0) && !overlap.can_start(1), "{case}");
            assert_eq!(overlap.next_at(32), None, "{case}");
        }
    }
}
