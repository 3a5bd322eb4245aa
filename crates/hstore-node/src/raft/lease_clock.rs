//! This node's reading of the clock that the leases end by.
//!
//! The clock is what the leader stamped the log with, and the time that passed here since. A
//! follower takes over each stamp that it applies; a leader goes on from what it read when it began
//! to lead. A stamp is applied later than it was made, so a reading is never ahead of the clock of
//! the leader before: a lease never ends early because the leader changed. It is behind by no more
//! than a stamp took to arrive.
//!
//! That holds for whoever has applied all that was stamped before. A node that has not may still read
//! the clock of a leader before the last, which may be ahead; so a leader stamps nothing
//! until it has applied an entry of its own term (ADR 0034).
//!
//! Invariants: (1) a reading goes back only to the stamp of another process, or towards the newest
//! stamp after an outage; (2) only time during which this process ran is counted; (3) while leases exist or
//! are being granted, time without commits is not counted, because no client could renew.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hstore_core::id::LeaseTime;
use tokio::sync::watch;
use tokio::time::Instant;

/// The log is stamped at least so often while there are leases and nothing else is written.
pub(crate) const STAMP_EVERY: Duration = Duration::from_secs(2);

/// The clock stands still when nothing was applied for so long although there are leases: a stamp is
/// overdue, so no majority answers, and renewals cannot get through either.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A reading of the clock and when it was right.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    time: LeaseTime,
    at: Instant,
    /// When something was applied the last time, if there were leases then; else when this node stamped the
    /// first batch since, if it did.
    heard: Option<Instant>,
    /// The newest stamp of this node.
    stamped: LeaseTime,
}

impl Anchor {
    fn read(self) -> LeaseTime {
        let now = Instant::now();
        let counted = self.heard.map_or(now, |heard| now.min(heard + SILENCE_MAX));
        let passed = counted.saturating_duration_since(self.at).as_millis();
        LeaseTime(self.time.0.saturating_add(passed as u64))
    }

    /// Returns for how long the clock has been stopped, if it is.
    fn stopped_for(self) -> Option<Duration> {
        self.heard?.elapsed().checked_sub(SILENCE_MAX)
    }
}

/// The clock of one node. Clones are the same clock.
#[derive(Clone, Debug)]
pub(crate) struct LeaseClock {
    anchor: Arc<Mutex<Anchor>>,
    /// Whether time passes on it.
    runs: bool,
    next_end: watch::Sender<Option<LeaseTime>>,
}

impl LeaseClock {
    /// The clock of a node whose store was opened with this time.
    pub(super) fn new(time: LeaseTime, next_end: Option<LeaseTime>, runs: bool) -> LeaseClock {
        let at = Instant::now();
        let heard = next_end.map(|_| at);
        LeaseClock {
            anchor: Arc::new(Mutex::new(Anchor {
                time,
                at,
                heard,
                stamped: time,
            })),
            runs,
            next_end: watch::Sender::new(next_end),
        }
    }

    /// What it shows now.
    pub(crate) fn now(&self) -> LeaseTime {
        self.read(*self.lock())
    }

    fn read(&self, anchor: Anchor) -> LeaseTime {
        if self.runs {
            anchor.read()
        } else {
            anchor.time
        }
    }

    /// What it shows now, for a batch that is appended at once.
    pub(super) fn stamp(&self) -> LeaseTime {
        let mut anchor = self.lock();
        anchor.heard.get_or_insert_with(Instant::now);
        anchor.stamped = self.read(*anchor);
        anchor.stamped
    }

    /// Follows when the next lease ends.
    pub(crate) fn next_end(&self) -> watch::Receiver<Option<LeaseTime>> {
        self.next_end.subscribe()
    }

    /// Entries were applied, up to this time: all of them stamped by this process, or some by
    /// another.
    pub(super) fn applied(&self, time: LeaseTime, own: bool, next_end: Option<LeaseTime>) {
        {
            let mut anchor = self.lock();
            let (now, read) = (Instant::now(), anchor.read());
            if !own || time > read {
                (anchor.time, anchor.at) = (time, now);
                if !own {
                    anchor.stamped = time;
                }
            } else if self.runs
                && let Some(stopped) = anchor.stopped_for()
            {
                // The clock kept running until the outage was noticed. Refund that time, gradually, so
                // that an election just over the threshold does not extend every lease by all of it.
                let refunded = LeaseTime(read.0.saturating_sub(stopped.as_millis() as u64));
                (anchor.time, anchor.at) = (refunded.max(time).max(anchor.stamped), now);
            }
            // What is stamped and not applied may bring the first lease.
            let waits = own && time < anchor.stamped;
            anchor.heard = (waits || next_end.is_some()).then_some(now);
        }
        self.next_end.send_if_modified(|known| {
            let changed = *known != next_end;
            *known = next_end;
            changed
        });
    }

    fn lock(&self) -> MutexGuard<'_, Anchor> {
        self.anchor.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_goes_on_from_the_stamps_of_others_and_never_back_for_its_own() {
        let clock = LeaseClock::new(LeaseTime(1000), None, true);
        advance(Duration::from_millis(500)).await;
        assert_eq!(clock.now(), LeaseTime(1500));
        // Its own stamp comes back from the log a little later.
        clock.applied(LeaseTime(1400), true, None);
        assert_eq!(clock.now(), LeaseTime(1500));
        // Somebody else leads, and its word counts, whatever was thought here.
        clock.applied(LeaseTime(1200), false, None);
        assert_eq!(clock.now(), LeaseTime(1200));
        // A log that is read again at a start has stamps of this node that are ahead of it.
        clock.applied(LeaseTime(9000), true, None);
        advance(Duration::from_millis(1)).await;
        assert_eq!(clock.now(), LeaseTime(9001));
    }

    #[tokio::test(start_paused = true)]
    async fn with_leases_it_stands_still_while_nothing_is_committed() {
        let end = Some(LeaseTime(60_000));
        let clock = LeaseClock::new(LeaseTime(1000), end, true);
        advance(Duration::from_mins(10)).await;
        assert_eq!(clock.now(), LeaseTime(4000));
        // What was stamped long ago gets through, and from here on time passes again.
        clock.applied(LeaseTime(3500), true, end);
        assert_eq!(clock.now(), LeaseTime(3500));
        advance(Duration::from_millis(1500)).await;
        assert_eq!(clock.now(), LeaseTime(5000));
        // Without leases nobody has to stamp the log, and its history ages all the same.
        clock.applied(LeaseTime(5000), true, None);
        advance(Duration::from_mins(10)).await;
        assert_eq!(clock.now(), LeaseTime(605_000));
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_lease_is_not_over_when_a_majority_is_back_to_grant_it() {
        let clock = LeaseClock::new(LeaseTime(1000), None, true);
        advance(Duration::from_mins(10)).await;
        let stamp = clock.stamp();
        assert_eq!(stamp, LeaseTime(601_000));
        advance(Duration::from_secs(8)).await;
        clock.applied(stamp, true, Some(LeaseTime(606_000)));
        assert_eq!(clock.now(), LeaseTime(601_000));
        // A batch that grants nothing leaves nothing to wait for.
        clock.applied(clock.stamp(), true, None);
        clock.applied(clock.stamp(), true, None);
        advance(Duration::from_mins(10)).await;
        assert_eq!(clock.now(), LeaseTime(1_201_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_does_not_run_shows_the_last_stamp() {
        let clock = LeaseClock::new(LeaseTime(1000), None, false);
        advance(Duration::from_secs(500)).await;
        assert_eq!(clock.now(), LeaseTime(1000));
        clock.applied(LeaseTime(1000), true, None);
        advance(Duration::from_secs(500)).await;
        assert_eq!(clock.now(), LeaseTime(1000));
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_for_the_next_end_hears_of_changes_only() {
        let clock = LeaseClock::new(LeaseTime(0), None, true);
        let mut next = clock.next_end();
        clock.applied(LeaseTime(1), false, None);
        assert!(!next.has_changed().unwrap_or(true));
        clock.applied(LeaseTime(2), false, Some(LeaseTime(7)));
        assert!(next.has_changed().unwrap_or(false));
        assert_eq!(*next.borrow_and_update(), Some(LeaseTime(7)));
    }
}
