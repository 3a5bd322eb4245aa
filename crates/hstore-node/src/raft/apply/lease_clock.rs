//! The local view of the replicated clock that determines lease expiry.
//!
//! The leader timestamps its entries, and the clock is such a timestamp plus the local time elapsed
//! since. A follower adopts each timestamp that it applies. A new leader continues from its own
//! reading. A timestamp is applied after it was taken, so that reading is never ahead of the
//! previous leader's clock, and a leader change never expires a lease early. The reading lags by at
//! most the replication delay.
//!
//! This holds only once a node has applied all earlier timestamps. Until then it may be tracking an
//! older leader's clock, which may be ahead. A leader therefore timestamps nothing until it has
//! applied an entry of its own term (ADR 0008).
//!
//! Invariants:
//! - The clock moves backward only to another process's timestamp, or toward the newest timestamp
//!   after an outage.
//! - Only time during which this process was running counts.
//! - While leases exist or are being granted, time without commits does not count, because no
//!   client could renew.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::id::LeaseTime;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::sync::{Mutex, publish_if_changed};

/// The interval at which an otherwise idle leader appends a timestamp while leases exist.
pub(crate) const STAMP_INTERVAL: Duration = Duration::from_secs(2);

/// The clock stops if leases exist and nothing is applied for this long. An overdue timestamp means
/// that there is no quorum, so renewals cannot commit either.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A clock value and the local instant that it corresponds to.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    time: LeaseTime,
    at: Instant,
    /// The start of the stall timeout: the last apply, if leases or unapplied timestamps existed
    /// then. Otherwise, when this node timestamped its first batch since, if any.
    active_at: Option<Instant>,
    /// The newest timestamp that this node issued or adopted.
    last_stamp: LeaseTime,
    is_paused: bool,
}

impl Anchor {
    fn read(self) -> LeaseTime {
        if self.is_paused {
            return self.time;
        }
        let now = Instant::now();
        let counted = self
            .active_at
            .map_or(now, |active_at| now.min(active_at + STALL_TIMEOUT));
        let elapsed = counted.saturating_duration_since(self.at).as_millis();
        LeaseTime(self.time.0.saturating_add(elapsed as u64))
    }

    /// Returns for how long the clock has been stopped, if it is.
    fn stopped_for(self) -> Option<Duration> {
        self.active_at?.elapsed().checked_sub(STALL_TIMEOUT)
    }
}

/// A node's lease clock. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct LeaseClock {
    anchor: Arc<Mutex<Anchor>>,
    /// Whether the clock advances between timestamps.
    runs: bool,
    next_expiry: watch::Sender<Option<LeaseTime>>,
}

impl LeaseClock {
    /// Creates a clock that resumes from the store's `time`.
    pub(in crate::raft) fn new(
        time: LeaseTime,
        next_expiry: Option<LeaseTime>,
        runs: bool,
    ) -> LeaseClock {
        let at = Instant::now();
        let active_at = next_expiry.map(|_| at);
        LeaseClock {
            anchor: Arc::new(Mutex::new(Anchor {
                time,
                at,
                active_at,
                last_stamp: time,
                is_paused: false,
            })),
            runs,
            next_expiry: watch::Sender::new(next_expiry),
        }
    }

    pub(crate) fn now(&self) -> LeaseTime {
        self.read(*self.anchor.lock())
    }

    fn read(&self, anchor: Anchor) -> LeaseTime {
        if self.runs {
            anchor.read()
        } else {
            anchor.time
        }
    }

    /// Stops or resumes the clock at its current reading.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        let mut anchor = self.anchor.lock();
        anchor.time = self.read(*anchor);
        anchor.at = Instant::now();
        anchor.is_paused = is_paused;
    }

    /// Returns the timestamp for a batch that is about to be appended.
    pub(in crate::raft) fn stamp(&self) -> LeaseTime {
        let mut anchor = self.anchor.lock();
        anchor.active_at.get_or_insert_with(Instant::now);
        anchor.last_stamp = self.read(*anchor);
        anchor.last_stamp
    }

    /// Subscribes to the earliest lease expiry time.
    pub(crate) fn next_expiry(&self) -> watch::Receiver<Option<LeaseTime>> {
        self.next_expiry.subscribe()
    }

    /// Updates the clock after entries up to `time` were applied. `own` is true if this process
    /// timestamped all of them.
    pub(super) fn on_apply(&self, time: LeaseTime, own: bool, next_expiry: Option<LeaseTime>) {
        {
            let mut anchor = self.anchor.lock();
            let now = Instant::now();
            let read = anchor.read();
            if !own || time > read {
                anchor.time = time;
                anchor.at = now;
                if !own {
                    anchor.last_stamp = time;
                }
            } else if self.runs
                && let Some(stopped) = anchor.stopped_for()
            {
                // The clock kept running until the outage was noticed. Refund that time, gradually,
                // so that an election just over the threshold does not extend every lease by all of
                // it.
                let refunded = LeaseTime(read.0.saturating_sub(stopped.as_millis() as u64));
                anchor.time = refunded.max(time).max(anchor.last_stamp);
                anchor.at = now;
            }
            // A batch that is not applied yet may grant the first lease.
            let has_pending = own && time < anchor.last_stamp;
            anchor.active_at = (has_pending || next_expiry.is_some()).then_some(now);
        }
        publish_if_changed(&self.next_expiry, next_expiry);
    }
}

#[cfg(test)]
mod tests {

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_during_a_pause_does_not_count() {
        let clock = LeaseClock::new(LeaseTime(0), None, true);
        for is_paused in [false, true, false] {
            clock.set_paused(is_paused);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(clock.now(), LeaseTime(2000));
    }

    #[tokio::test(start_paused = true)]
    async fn clock_adopts_foreign_timestamps_but_does_not_rewind_to_its_own() {
        let clock = LeaseClock::new(LeaseTime(1000), None, true);
        advance(Duration::from_millis(500)).await;
        assert_eq!(clock.now(), LeaseTime(1500));
        // This node's own timestamp is applied after a delay.
        clock.on_apply(LeaseTime(1400), true, None);
        assert_eq!(clock.now(), LeaseTime(1500));
        // Another leader's timestamp overrides the local reading.
        clock.on_apply(LeaseTime(1200), false, None);
        assert_eq!(clock.now(), LeaseTime(1200));
        // Log replay at startup can apply this node's timestamps ahead of the clock.
        clock.on_apply(LeaseTime(9000), true, None);
        advance(Duration::from_millis(1)).await;
        assert_eq!(clock.now(), LeaseTime(9001));
    }

    #[tokio::test(start_paused = true)]
    async fn clock_stops_without_commits_while_leases_exist() {
        let expiry = Some(LeaseTime(60_000));
        let clock = LeaseClock::new(LeaseTime(1000), expiry, true);
        advance(Duration::from_mins(10)).await;
        assert_eq!(clock.now(), LeaseTime(4000));
        // An old entry finally commits, and the clock resumes.
        clock.on_apply(LeaseTime(3500), true, expiry);
        assert_eq!(clock.now(), LeaseTime(3500));
        advance(Duration::from_millis(1500)).await;
        assert_eq!(clock.now(), LeaseTime(5000));
        // Without leases there are no periodic timestamps, but history must still age.
        clock.on_apply(LeaseTime(5000), true, None);
        advance(Duration::from_mins(10)).await;
        assert_eq!(clock.now(), LeaseTime(605_000));
    }

    #[tokio::test(start_paused = true)]
    async fn first_lease_survives_quorum_loss_during_grant() {
        let clock = LeaseClock::new(LeaseTime(1000), None, true);
        advance(Duration::from_mins(10)).await;
        let stamp = clock.stamp();
        assert_eq!(stamp, LeaseTime(601_000));
        advance(Duration::from_secs(8)).await;
        clock.on_apply(stamp, true, Some(LeaseTime(606_000)));
        assert_eq!(clock.now(), LeaseTime(601_000));
        // The stall timeout ends once all batches are applied and no lease exists.
        clock.on_apply(clock.stamp(), true, None);
        clock.on_apply(clock.stamp(), true, None);
        advance(Duration::from_mins(10)).await;
        assert_eq!(clock.now(), LeaseTime(1_201_000));
    }

    #[tokio::test(start_paused = true)]
    async fn frozen_clock_returns_last_timestamp() {
        let clock = LeaseClock::new(LeaseTime(1000), None, false);
        advance(Duration::from_secs(500)).await;
        assert_eq!(clock.now(), LeaseTime(1000));
        clock.on_apply(LeaseTime(1000), true, None);
        advance(Duration::from_secs(500)).await;
        assert_eq!(clock.now(), LeaseTime(1000));
    }

    #[tokio::test(start_paused = true)]
    async fn next_expiry_notifies_only_on_change() {
        let clock = LeaseClock::new(LeaseTime(0), None, true);
        let mut next = clock.next_expiry();
        clock.on_apply(LeaseTime(1), false, None);
        assert!(!next.has_changed().unwrap_or(true));
        clock.on_apply(LeaseTime(2), false, Some(LeaseTime(7)));
        assert!(next.has_changed().unwrap_or(false));
        assert_eq!(*next.borrow_and_update(), Some(LeaseTime(7)));
    }
}
