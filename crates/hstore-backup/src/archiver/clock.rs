//! Assigns a wall-clock time to each archived entry.
//!
//! A leader appends its own entry between the request and the response, so that time is exact. An
//! entry from before a restart has no such time, and a follower may have received it late. It is
//! dated from an earlier entry of its term by their difference on the lease clock. If there is no
//! such entry, only an upper bound is known.

use std::time::{SystemTime, UNIX_EPOCH};

use hstore_core::id::{LeaseTime, NodeId, Term};
use hstore_node::CommittedEntry;
use tokio::time::Instant;

/// A follower's append time is used unless it exceeds the lease clock's estimate by more.
const REPLICATION_US_MAX: u64 = 200_000;

/// Returns the time at `instant`, in microseconds since the Unix epoch.
pub(super) fn time_us(instant: Instant) -> u64 {
    #[cfg(test)]
    if let Some(epoch) = super::tests::EPOCH.get() {
        return (instant - epoch).as_micros() as u64;
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let then = now.unwrap_or_default().saturating_sub(instant.elapsed());
    then.as_micros() as u64
}

/// The time of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryTime {
    pub(super) us: u64,
    /// False if `us` is only an upper bound.
    pub(super) is_exact: bool,
}

/// The times of the entries so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EntryClock {
    last: Option<EntryTime>,
    /// The term, the lease time and the wall-clock time of the last batch with an exact time.
    anchor: Option<(Term, LeaseTime, u64)>,
}

impl EntryClock {
    /// Returns the time of the next entry in the log of `node`. Times do not decrease unless the
    /// clock is set back.
    pub(super) fn next(&mut self, entry: &CommittedEntry, node: NodeId) -> EntryTime {
        let (appended_us, now_us) = (entry.appended_at.map(time_us), time_us(Instant::now()));
        let own_us = appended_us.filter(|_| entry.entry.id.leader == node);
        let exact_us = own_us.or_else(|| self.estimate(entry, appended_us));
        let mut time = EntryTime {
            us: exact_us.or(appended_us).unwrap_or(now_us),
            is_exact: exact_us.is_some(),
        };
        if let Some(last) = self.last.filter(|last| last.us >= time.us) {
            time.us = last.us;
            time.is_exact &= last.is_exact;
        }
        time.us = time.us.min(now_us);
        self.observe(entry, time);
        time
    }

    /// Records the time that an entry has in the archive.
    pub(super) fn observe(&mut self, entry: &CommittedEntry, time: EntryTime) {
        self.last = Some(time);
        if let Some(lease_time) = entry.lease_time.filter(|_| time.is_exact) {
            self.anchor = Some((entry.entry.id.term, lease_time, time.us));
        }
    }

    fn estimate(&self, entry: &CommittedEntry, appended_us: Option<u64>) -> Option<u64> {
        let Some(lease_time) = entry.lease_time else {
            // Only batches change data, and a later time would delay those that follow.
            return self.last.map(|last| last.us);
        };
        let anchor = self
            .anchor
            .filter(|(term, ..)| *term == entry.entry.id.term);
        let (_term, anchor_time, anchor_us) = anchor?;
        let elapsed_us = lease_time
            .0
            .saturating_sub(anchor_time.0)
            .saturating_mul(1000);
        let estimate_us = anchor_us.saturating_add(elapsed_us);
        let is_prompt = |us: &u64| us.saturating_sub(estimate_us) <= REPLICATION_US_MAX;
        Some(appended_us.filter(is_prompt).unwrap_or(estimate_us))
    }
}
