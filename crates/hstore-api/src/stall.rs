//! Decides when a list that is not being read must give its memory to other connections.
//!
//! A client's reads are only partly visible. While the socket is full, they show as space that
//! becomes free. Otherwise, an HTTP/2 client may read megabytes before it opens its window again,
//! so the written bytes are assumed to arrive at the rate of the slowest supported link.
//!
//! Invariant: a response is aborted here only if its connection has stalled, and another one waits
//! for memory.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hstore_node::ResponsePermit;
use tokio::time::{Instant, Sleep, sleep};

/// A connection is closed when a write has been blocked for this long.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_mins(1);

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The consecutive checks without progress that make a connection stalled. Counting them, instead of
/// measuring the time, keeps a pause of this process from counting against the client.
const CHECKS_MAX: u32 = 5;

/// The time for a byte at 1 Mbit/s.
const BYTE_TIME: Duration = Duration::from_micros(8);

/// Smaller writes, such as replies to pings, are not progress.
const PROGRESS_BYTES_MIN: usize = 4096;

/// The logged cause of such an abort.
pub(crate) const CAUSE: &str = "the client is not reading, and others wait for its memory";

/// The progress of a connection's output.
#[derive(Debug, Default)]
pub(crate) struct Delivery(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When a slow link will have carried all written bytes.
    arrives_at: Option<Instant>,
    /// Set while the socket is full.
    blocked_since: Option<Instant>,
    /// The memory of the latest HTTP/1 response that had any.
    permit: Weak<ResponsePermit>,
}

impl Delivery {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn record_write(&self, bytes: usize) {
        let mut state = self.lock();
        if state.blocked_since.take().is_some() || bytes >= PROGRESS_BYTES_MIN {
            let now = Instant::now();
            let starts_at = state.arrives_at.map_or(now, |it| it.max(now));
            let time = BYTE_TIME * u32::try_from(bytes).unwrap_or(u32::MAX);
            state.arrives_at = Some((starts_at + time).min(now + WRITE_TIMEOUT));
        }
    }

    /// Records that the socket is full, and returns for how long it has been.
    pub(crate) fn record_blocked(&self) -> Duration {
        let mut state = self.lock();
        state.blocked_since.get_or_insert(Instant::now()).elapsed()
    }

    pub(crate) fn set_permit(&self, permit: &Arc<ResponsePermit>) {
        self.lock().permit = Arc::downgrade(permit);
    }

    /// Returns the memory of the HTTP/1 response that is being written, if it holds any.
    pub(crate) fn permit(&self) -> Option<Arc<ResponsePermit>> {
        self.lock().permit.upgrade()
    }

    fn has_progress_after(&self, time: Instant) -> bool {
        let state = self.lock();
        let latest = state.blocked_since.or(state.arrives_at);
        latest.is_some_and(|it| it > time)
    }
}

/// Checks the progress of a connection while a write or a response is blocked.
#[derive(Debug, Default)]
pub(crate) struct StallTimer {
    /// Allocated when it is first polled.
    next_check: Option<Pin<Box<Sleep>>>,
    checks: u32,
}

impl StallTimer {
    /// Completes at each check, and schedules the next one.
    pub(crate) fn poll_check(
        &mut self,
        context: &mut Context<'_>,
        delivery: &Delivery,
    ) -> Poll<()> {
        let next_check = self
            .next_check
            .get_or_insert_with(|| Box::pin(sleep(CHECK_INTERVAL)));
        ready!(next_check.as_mut().poll(context));
        let previous_at = next_check.deadline() - CHECK_INTERVAL;
        while next_check.as_mut().poll(context).is_ready() {
            next_check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
        self.checks = if delivery.has_progress_after(previous_at) {
            0
        } else {
            self.checks.saturating_add(1)
        };
        Poll::Ready(())
    }

    pub(crate) fn record_progress(&mut self) {
        self.checks = 0;
    }

    /// Returns whether the blocked response that holds `permit` must be aborted.
    pub(crate) fn must_abort(&self, permit: &ResponsePermit) -> bool {
        self.checks >= CHECKS_MAX && permit.is_another_connection_waiting()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    async fn seconds_until_stalled(delivery: &Delivery) -> u64 {
        let started_at = Instant::now();
        let mut timer = StallTimer::default();
        while timer.checks < CHECKS_MAX {
            poll_fn(|context| timer.poll_check(context, delivery)).await;
        }
        started_at.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn written_bytes_get_time_to_arrive_unless_the_socket_stays_full() {
        let delivery = Delivery::default();
        delivery.record_write(17);
        assert_eq!(seconds_until_stalled(&delivery).await, 5);
        delivery.record_write(1_000_000);
        delivery.record_write(1_000_000);
        assert_eq!(seconds_until_stalled(&delivery).await, 16 + 5);
        delivery.record_write(2_000_000);
        delivery.record_blocked();
        assert_eq!(seconds_until_stalled(&delivery).await, 5);
        delivery.record_write(1);
        assert_eq!(seconds_until_stalled(&delivery).await, 12 + 5);
    }
}
