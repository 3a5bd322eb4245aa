//! Records the steps of the cluster's time, and selects the position of a time in a log (ADR 0041).
//!
//! Every entry has the cluster's time and the lease time, which counts running time. While both
//! advance alike, the entries belong to one *period*, in which times ascend. A position is a
//! revision in the store, and an entry in a backup.
//!
//! Invariants:
//! - Periods are in log order, and there are at most `PERIODS_MAX`.
//! - A time without agreement never counts as a step, and is never searched.

mod select;
#[cfg(test)]
mod tests;

pub use self::select::{Candidates, Doubt, TimeQuery};
use crate::id::LeaseTime;
use crate::stamp::{TimeStatus, WallTime};

/// A smaller change of the time is not a step. This is the accuracy of a selection.
pub const STEP_MIN_MS: u64 = 1000;

/// The rates of two clocks may differ by one part in this many.
pub const DRIFT_DIVISOR: u64 = 1000;

const PERIODS_MAX: usize = 128;

/// Returns by how much two clocks may disagree about a duration without a step.
pub fn tolerance_ms(elapsed_ms: u64) -> u64 {
    STEP_MIN_MS + elapsed_ms / DRIFT_DIVISOR
}

/// The periods of a log.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ClockHistory {
    /// The time of the last entry that had an agreed one, or 0.
    #[prost(uint64, tag = "1")]
    agreed_ms: u64,
    /// The lease time of that entry.
    #[prost(uint64, tag = "2")]
    agreed_lease_ms: u64,
    #[prost(message, repeated, tag = "3")]
    periods: Vec<Period>,
    /// The periods of the entries without a status. A release that does not know this field drops
    /// it, so it may differ between members, and serves only to refuse a time.
    #[prost(message, optional, boxed, tag = "4")]
    inferred: Option<Box<ClockHistory>>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Period {
    /// The last position before the period.
    #[prost(int64, tag = "1")]
    after: i64,
    /// The time at which it began, by the clock of the previous period.
    #[prost(uint64, tag = "2")]
    expected_ms: u64,
    /// Its first time, minus `expected_ms`.
    #[prost(sint64, tag = "3")]
    jump_ms: i64,
    #[prost(enumeration = "Cause", tag = "4")]
    cause: i32,
    /// Whether no majority agreed on its times.
    #[prost(bool, tag = "5")]
    is_uncertain: bool,
}

/// The reason for the jump at the start of a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
enum Cause {
    /// No leader saw it. It consists of downtime, and of any step during that time.
    Gap = 0,
    /// The leader saw the clocks step.
    Step = 1,
    /// The history begins. Earlier times never decrease, even if a clock was corrected.
    Start = 2,
}

impl Period {
    fn start_ms(self) -> u64 {
        self.expected_ms.saturating_add_signed(self.jump_ms)
    }

    /// Returns the part of the jump that downtime does not explain.
    fn step_ms(self) -> i64 {
        match self.cause() {
            Cause::Step => self.jump_ms,
            Cause::Gap => self.jump_ms.min(0),
            Cause::Start => 0,
        }
    }

    /// Returns false for a mere lack of agreement, which the next jump is not measured against.
    fn has_own_clock(self) -> bool {
        !self.is_uncertain || self.jump_ms != 0
    }

    fn is_downtime(self) -> bool {
        self.cause() == Cause::Gap && self.jump_ms >= 0 && !self.is_uncertain
    }
}

/// The log before an entry.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogEnd {
    /// The newest position.
    pub position: i64,
    /// The positions up to this one can no longer be selected.
    pub compacted: i64,
    /// The time of the last entry, or 0.
    pub time_ms: u64,
}

impl ClockHistory {
    /// Returns whether no period is recorded.
    pub fn is_empty(&self) -> bool {
        self.periods.is_empty()
    }

    /// Returns whether the last entry had no agreed time.
    pub fn is_uncertain(&self) -> bool {
        self.periods.last().is_some_and(|it| it.is_uncertain)
    }

    /// Returns whether `time_ms` continues the last agreed time without a jump.
    fn continues(&self, time_ms: u64, lease: LeaseTime) -> bool {
        let elapsed_ms = lease.0.saturating_sub(self.agreed_lease_ms);
        self.deviation_ms(time_ms, lease) <= tolerance_ms(elapsed_ms)
    }

    /// Returns the distance of `time_ms` from the last agreed time plus the running time since.
    pub fn deviation_ms(&self, time_ms: u64, lease: LeaseTime) -> u64 {
        self.expected_ms(lease).abs_diff(time_ms)
    }

    fn expected_ms(&self, lease: LeaseTime) -> u64 {
        let elapsed_ms = lease.0.saturating_sub(self.agreed_lease_ms);
        self.agreed_ms.saturating_add(elapsed_ms)
    }

    /// Like `clone_from`, without allocating.
    pub fn copy_from(&mut self, other: &ClockHistory) {
        self.agreed_ms = other.agreed_ms;
        self.agreed_lease_ms = other.agreed_lease_ms;
        self.periods.clone_from(&other.periods);
        match &other.inferred {
            Some(inferred) => self.inferred.get_or_insert_default().copy_from(inferred),
            None => self.inferred = None,
        }
    }

    /// Adds the times of an entry from before cluster version 6. Its stamps cannot decrease, so they
    /// are unusable while its time is behind that of an earlier entry.
    pub fn infer(&mut self, time_ms: u64, lease: LeaseTime, end: LogEnd) {
        let status = if time_ms.saturating_add(STEP_MIN_MS) < end.time_ms {
            TimeStatus::Uncertain
        } else {
            TimeStatus::Agreed
        };
        let ms = time_ms;
        let status = Some(status);
        let inferred = self.inferred.get_or_insert_default();
        inferred.record(WallTime { ms, status }, lease, end);
    }

    /// Adds the times of the next entry. Returns whether it begins a period.
    pub fn record(&mut self, time: WallTime, lease: LeaseTime, end: LogEnd) -> bool {
        let is_uncertain = time.status == Some(TimeStatus::Uncertain);
        let is_continued = !self.is_empty()
            && self.is_uncertain() == is_uncertain
            && (is_uncertain || self.continues(time.ms, lease));
        if !is_continued {
            let period = self.next_period(time, lease, end);
            self.push(period, end.compacted);
        }
        if !is_uncertain {
            self.agreed_ms = time.ms;
            self.agreed_lease_ms = lease.0;
        }
        !is_continued
    }

    fn next_period(&self, time: WallTime, lease: LeaseTime, end: LogEnd) -> Period {
        let is_uncertain = time.status == Some(TimeStatus::Uncertain);
        let (cause, expected_ms) = if self.agreed_ms == 0 {
            let has_earlier_times = self.is_empty() && end.time_ms > 0;
            let earlier_ms = has_earlier_times.then_some(end.time_ms);
            (Cause::Start, earlier_ms.unwrap_or(time.ms))
        } else if time.status == Some(TimeStatus::Stepped) {
            (Cause::Step, self.expected_ms(lease))
        } else {
            (Cause::Gap, self.expected_ms(lease))
        };
        let has_jumped = cause == Cause::Start || !is_uncertain && !self.continues(time.ms, lease);
        let jump_ms = if has_jumped {
            time.ms.wrapping_sub(expected_ms).cast_signed()
        } else {
            0
        };
        Period {
            after: end.position,
            expected_ms,
            jump_ms,
            cause: cause.into(),
            is_uncertain,
        }
    }

    fn push(&mut self, period: Period, compacted: i64) {
        // Downtime matters only next to a step, which it may have undone.
        if let [.., before, last] = self.periods[..]
            && [before, last, period].iter().all(|it| it.is_downtime())
        {
            self.periods.pop();
        }
        self.periods.push(period);
        if self.periods.len() > PERIODS_MAX {
            self.merge_shortest(compacted);
        }
    }

    /// Replaces the two adjacent periods with the fewest positions by an uncertain one.
    fn merge_shortest(&mut self, compacted: i64) {
        let start = |index: usize| self.periods[index].after.max(compacted);
        let shortest = (1..self.periods.len() - 2).min_by_key(|it| start(it + 2) - start(*it));
        let index = shortest.expect("there are more than three periods");
        let second = self.periods.remove(index + 1);
        let first = &mut self.periods[index];
        first.jump_ms = first.step_ms().saturating_add(second.step_ms());
        first.cause = Cause::Step.into();
        first.is_uncertain = true;
    }
}
