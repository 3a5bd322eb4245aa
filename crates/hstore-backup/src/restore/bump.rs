//! Chooses the first revision of a restored or recovered cluster (ADR 0010).
//!
//! Two restores of one backup know nothing of each other, so only the time of day can order them.

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::id::Revision;
use hstore_core::machine::Machine;
use hstore_core::revision_gaps::{SKIP_TARGET_MAX, restored_at};

use super::timestamp;
use crate::format::Point;

/// How far this host's clock may be behind that of the old cluster.
const SKEW_MAX_US: u64 = 60_000_000;

/// The newest known state of the old cluster and its successors.
#[derive(Clone, Copy, Debug)]
pub struct Newest {
    revision: Revision,
    time_us: u64,
}

impl Newest {
    /// Describes the state of `machine`.
    pub fn of(machine: &Machine) -> Newest {
        let time_ms = machine.stamp_clock().map_or(0, |clock| clock.now_ms);
        Newest {
            revision: machine.revision(),
            time_us: time_ms.saturating_mul(1000),
        }
    }

    /// Advances to a later point of an archive, whose time replaces the earlier one.
    pub(super) fn advance(self, point: Point) -> Newest {
        Newest {
            revision: self.revision.max(point.revision),
            time_us: point.time_us,
        }
    }

    /// Returns the bump that takes `from` beyond every revision that a client may have seen.
    pub fn bump(self, from: Revision) -> Result<u64, CodedError> {
        Ok(self.first_revision(timestamp::now())?.0.abs_diff(from.0))
    }

    fn first_revision(self, now_us: u64) -> Result<Revision, CodedError> {
        let now = timestamp::format(now_us);
        let cause = match restored_at(now_us) {
            _ if now_us.saturating_add(SKEW_MAX_US) < self.time_us => {
                let then = timestamp::format(self.time_us);
                format!("this host's time, {now}, precedes the cluster's last time, {then}")
            }
            None => format!("this host's time, {now}, is implausible"),
            Some(revision) if revision <= self.revision => {
                let newest = self.revision;
                format!("the time {now} gives revision {revision}, but {newest} has been used")
            }
            Some(revision) => return Ok(revision),
        };
        Err(
            coded_error!(InvalidArgument, "cannot choose an unused revision: {cause}").hint(
                "correct the clock, or pass --bump-revision COUNT with more than the number of \
                 revisions that clients have seen since, including those of earlier restores",
            ),
        )
    }
}

/// Returns the error for a bump that the state machine has refused.
pub fn bump_error(from: Revision, bump: u64) -> CodedError {
    coded_error!(
        InvalidArgument,
        "revision {from} cannot be raised by {bump}"
    )
    .hint(format!(
        "choose a --bump-revision that leads to at most {SKIP_TARGET_MAX}, or omit it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_revision_follows_the_clock_unless_the_data_contradicts_it() {
        let hour_us = 3_600_000_000;
        let epoch_us = timestamp::parse("2026-01-01T00:00:00Z", 0).unwrap();
        let now_us = epoch_us + 1000 * hour_us;
        let today = Some(1000 * hour_us as i64);
        for (revision, time_us, now_us, expected) in [
            (5, 0, now_us, today),
            (5, now_us + SKEW_MAX_US, now_us, today),
            (999 * hour_us as i64, now_us, now_us, today),
            (1000 * hour_us as i64, now_us, now_us, None),
            (5, now_us + hour_us, now_us, None),
            (5, 0, hour_us, None),
            (5, 0, epoch_us + (1 << 53), None),
        ] {
            let revision = Revision(revision);
            let newest = Newest { revision, time_us };
            let first = newest.first_revision(now_us).ok();
            assert_eq!(first, expected.map(Revision), "{newest:?} at {now_us}");
        }
    }
}
