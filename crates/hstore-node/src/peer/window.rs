//! Limits the bytes of a transfer that are in flight to a peer (ADR 0035).
//!
//! TCP alone fills the queue in front of a slow link, and heartbeats then wait behind seconds of
//! data. The window grows until the round trip is [`QUEUE_TARGET`] above that of the idle link.
//!
//! Invariant: the peer sends one receipt for each fragment, in order. It also covers the bytes
//! that were sent before that fragment.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::baseline::Baseline;

/// The delay that a transfer may add to other traffic.
const QUEUE_TARGET: Duration = Duration::from_millis(50);

const LIMIT_BYTES_MIN: usize = 8 << 10;
const LIMIT_BYTES_INITIAL: usize = 32 << 10;

/// The window holds at most two round trips at 1 Gbit/s, within these bounds.
const BYTES_PER_MICROSECOND_MAX: usize = 250;
const LOCAL_BYTES_MAX: usize = 4 << 20;
const DISTANT_BYTES_MAX: usize = 32 << 20;

const FRAGMENTS_PER_WINDOW: usize = 8;
const FRAGMENT_BYTES_MIN: usize = 2 << 10;
const FRAGMENT_BYTES_MAX: usize = 256 << 10;

/// Receipts may take this multiple of the target, which leaves time for retransmissions. More data
/// would only wait in the socket.
const RECEIPT_DELAY_FACTOR: u32 = 4;

struct Fragment {
    sent_at: Instant,
    /// The bytes that its receipt covers.
    bytes: usize,
    /// The bytes in flight once it was sent.
    in_flight_bytes: usize,
    /// Whether it was sent on an idle link, or within the smallest window.
    is_unloaded: bool,
}

pub(crate) struct Window {
    limit_bytes: usize,
    /// The fragments without a receipt, oldest first, and the sum of their bytes.
    fragments: VecDeque<Fragment>,
    in_flight_bytes: usize,
    /// The bytes sent since the last fragment.
    unconfirmed_bytes: usize,
    /// The round trip without this transfer's queue.
    baseline: Baseline,
}

impl Window {
    pub(crate) fn new() -> Window {
        Window {
            limit_bytes: LIMIT_BYTES_INITIAL,
            fragments: VecDeque::new(),
            in_flight_bytes: 0,
            unconfirmed_bytes: 0,
            baseline: Baseline::default(),
        }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.in_flight_bytes < self.limit_bytes
    }

    /// Returns the maximum size of the next fragment.
    pub(crate) fn fragment_bytes(&self) -> usize {
        (self.limit_bytes / FRAGMENTS_PER_WINDOW).clamp(FRAGMENT_BYTES_MIN, FRAGMENT_BYTES_MAX)
    }

    /// Records a message that gets no receipt. Returns false if it must be sent as fragments.
    pub(crate) fn try_send_whole(&mut self, bytes: usize) -> bool {
        let fits = self.unconfirmed_bytes + bytes <= self.fragment_bytes();
        if fits {
            self.unconfirmed_bytes += bytes;
        }
        fits
    }

    pub(crate) fn on_fragment(&mut self, bytes: usize) {
        // Earlier messages may have arrived long ago, so they say nothing about the rate.
        let in_flight_bytes = self.in_flight_bytes + bytes;
        let is_unloaded = self.fragments.is_empty() || self.limit_bytes == LIMIT_BYTES_MIN;
        let bytes = bytes + std::mem::take(&mut self.unconfirmed_bytes);
        self.in_flight_bytes += bytes;
        self.fragments.push_back(Fragment {
            sent_at: Instant::now(),
            bytes,
            in_flight_bytes,
            is_unloaded,
        });
    }

    /// Records a receipt, given the round trip of the latest heartbeat. Returns the bytes that it
    /// covers, or `None` if no receipt was due.
    pub(crate) fn on_receipt(&mut self, heartbeat: Option<Duration>) -> Option<usize> {
        let fragment = self.fragments.pop_front()?;
        self.in_flight_bytes -= fragment.bytes;
        // A receipt also waits for lost packets and for the peer's disk. A heartbeat has its own
        // connection, and shares only the queue.
        let latency = fragment.sent_at.elapsed().max(Duration::from_micros(1));
        let round_trip = heartbeat.map_or(latency, |it| it.min(latency));
        // The smallest window cannot cause much delay, so the route or other traffic does. A saturated
        // link yields no such samples, but must still notice that its route has become faster.
        if fragment.is_unloaded || round_trip + 2 * QUEUE_TARGET < self.baseline.usual() {
            self.baseline.record(round_trip);
        }
        let limit_max = (self.baseline.usual().as_micros() as usize * BYTES_PER_MICROSECOND_MAX)
            .clamp(LOCAL_BYTES_MAX, DISTANT_BYTES_MAX);
        let limit = self.next_limit(&fragment, latency, round_trip);
        self.limit_bytes = limit.clamp(LIMIT_BYTES_MIN, limit_max);
        Some(fragment.bytes)
    }

    /// Over one round trip, the limit at most doubles or halves.
    fn next_limit(
        &mut self,
        fragment: &Fragment,
        latency: Duration,
        round_trip: Duration,
    ) -> usize {
        let target = self.baseline.usual() + QUEUE_TARGET;
        let delay = round_trip.max(latency / RECEIPT_DELAY_FACTOR);
        if self
            .baseline
            .shows_backlog(fragment.sent_at, delay > target)
        {
            let excess = (1.0 - target.div_duration_f64(delay)).min(0.5);
            return self
                .limit_bytes
                .saturating_sub((fragment.bytes as f64 * excess) as usize);
        }
        if delay > target {
            return self.limit_bytes;
        }
        // The heartbeat may predate a queue that has delayed this receipt.
        let step = if latency <= target {
            fragment.bytes
        } else {
            fragment.bytes / 2
        };
        // The effect shows a round trip later, so full steps near the target would overshoot it.
        let headroom = target
            .saturating_sub(round_trip)
            .div_duration_f64(QUEUE_TARGET)
            .min(1.0);
        let step = (step as f64 * headroom) as usize;
        // Light traffic must not open a window that the link has not been seen to carry.
        let proven = fragment.in_flight_bytes as f64 * target.div_duration_f64(latency).max(2.0);
        (proven as usize).clamp(self.limit_bytes, self.limit_bytes + step)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    /// Saturates a link for ten seconds. Returns the used share of its bandwidth and the longest
    /// wait in its queue, both during the last five.
    async fn saturate(window: &mut Window, megabits: u32, round_trip_ms: u64) -> (f64, Duration) {
        saturate_varying(window, megabits, |_elapsed| round_trip_ms).await
    }

    async fn saturate_varying(
        window: &mut Window,
        megabits: u32,
        round_trip_ms: impl Fn(Duration) -> u64,
    ) -> (f64, Duration) {
        let period = Duration::from_secs(5);
        let from = Instant::now() + period;
        let until = Instant::now() + 2 * period;
        let mut idle_at = Instant::now();
        let mut receipts = VecDeque::new();
        let mut used = Duration::ZERO;
        let mut queue_max = Duration::ZERO;
        loop {
            let now = Instant::now();
            while now < until && window.has_room() {
                let time = Duration::from_micros(8 * window.fragment_bytes() as u64) / megabits;
                window.on_fragment(window.fragment_bytes());
                idle_at = idle_at.max(now) + time;
                receipts.push_back(idle_at + Duration::from_millis(round_trip_ms(until - now)));
                if now >= from {
                    used += time;
                    queue_max = queue_max.max(idle_at - now);
                }
            }
            let Some(due) = receipts.pop_front() else {
                return (used.div_duration_f64(period), queue_max);
            };
            sleep_until(due).await;
            window.on_receipt(None).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn window_fills_any_link_without_a_long_queue() {
        for megabits in [1, 10, 100, 1000] {
            for round_trip_ms in [0, 20, 200] {
                let (used, queue) = saturate(&mut Window::new(), megabits, round_trip_ms).await;
                let case = format!("{megabits} Mbit/s, {round_trip_ms} ms: {used}, {queue:?}");
                assert!(used > 0.9 && queue < Duration::from_millis(300), "{case}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn window_follows_a_link_that_changes() {
        let mut window = Window::new();
        for (megabits, round_trip_ms) in [(100, 1), (10, 1), (10, 200), (100, 1)] {
            let (used, queue) = saturate(&mut window, megabits, round_trip_ms).await;
            let case = format!("{megabits} Mbit/s, {round_trip_ms} ms: {used}, {queue:?}");
            assert!(used > 0.9 && queue < Duration::from_millis(300), "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn varying_round_trip_does_not_close_the_window() {
        let round_trip_ms = |time: Duration| 20 + (time.as_millis() as u64 / 40 * 53) % 130;
        let (used, _queue) = saturate_varying(&mut Window::new(), 100, round_trip_ms).await;
        assert!(used > 0.8, "{used}");
    }
}
