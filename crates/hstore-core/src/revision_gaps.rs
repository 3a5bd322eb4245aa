//! The revisions that restores have skipped, because a client may have seen them in a history that
//! was lost (ADR 0010).
//!
//! Invariants:
//! - The gaps ascend and do not overlap.
//! - No record has a skipped revision, so both ends of a gap have the same keys.

use crate::id::Revision;
use crate::outcome::Refusal;

/// The highest revision to which a restore skips. It leaves 2^52 writes before a revision is no
/// longer exact as a JSON number.
pub const SKIP_TARGET_MAX: Revision = Revision(1 << 52);

/// The most gaps in a history. A restore that would add another one compacts the history.
pub(crate) const GAPS_MAX: usize = 64;

/// The start of 2026 in microseconds since the Unix epoch. A late epoch keeps revisions short.
const EPOCH_US: u64 = 1_767_225_600_000_000;

/// Only a restore reaches this revision: writes would need a month at 400,000 per second.
const RESTORED_MIN: Revision = Revision(1 << 40);

/// Returns the first revision of a cluster that is restored at `now_us`, unless that time is
/// implausible. It is the number of microseconds since an epoch, which no cluster's writes overtake.
pub fn restored_at(now_us: u64) -> Option<Revision> {
    let elapsed_us = now_us.checked_sub(EPOCH_US)? / 1000 * 1000;
    let revision = Revision(elapsed_us.try_into().ok()?);
    Some(revision).filter(|it| (RESTORED_MIN..=SKIP_TARGET_MAX).contains(it))
}

/// Returns a time by which the cluster at `revision` had been restored, if a restore has led there.
/// It is late by a microsecond for each write since.
pub fn restore_time_ms(revision: Revision) -> Option<u64> {
    (revision >= RESTORED_MIN).then(|| (EPOCH_US + revision.0.unsigned_abs()) / 1000)
}

/// Skips the revisions between `after` and `end`, both exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The restored revision.
    pub(crate) after: Revision,
    /// The first revision of the new cluster.
    pub(crate) end: Revision,
}

/// The gaps that end at or after the compaction revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevisionGaps(pub(crate) Vec<Gap>);

impl RevisionGaps {
    /// Returns the revision that follows the gap, if `revision` was skipped.
    pub fn end_of(&self, revision: Revision) -> Option<Revision> {
        let mut gaps = self.0.iter();
        let gap = gaps.find(|gap| gap.after < revision && revision < gap.end)?;
        Some(gap.end)
    }

    /// Returns the revision that follows the last gap.
    pub fn last_end(&self) -> Option<Revision> {
        self.0.last().map(|gap| gap.end)
    }

    /// Refuses a skipped revision as compacted, which makes a client read the keys again.
    pub fn check(&self, revision: Revision) -> Result<(), Refusal> {
        match self.end_of(revision) {
            Some(compacted) => Err(Refusal::Compacted { compacted }),
            None => Ok(()),
        }
    }

    /// Returns the revision from which a restore skipped to `revision`, or else `revision`.
    pub fn original(&self, revision: Revision) -> Revision {
        let gap = self.0.iter().find(|gap| gap.end == revision);
        gap.map_or(revision, |gap| gap.after)
    }

    /// Returns the revision of the last write up to `revision`.
    pub fn last_write(&self, revision: Revision) -> Revision {
        self.0.iter().rfold(revision, |revision, gap| {
            let is_skipped_to = gap.after < revision && revision <= gap.end;
            if is_skipped_to { gap.after } else { revision }
        })
    }

    /// Counts the revisions that writes have made after `from`, up to and including `to`.
    pub fn count(&self, from: Revision, to: Revision) -> i64 {
        let overlap = |gap: &Gap| (gap.end.min(to).0 - gap.after.max(from).0).max(0);
        to.0 - from.0 - self.0.iter().map(overlap).sum::<i64>()
    }

    /// Returns the revision that is `writes` writes later than `from`.
    pub fn advance(&self, from: Revision, writes: i64) -> Revision {
        let mut target = from.0 + writes;
        for gap in self.0.iter().filter(|gap| gap.end > from) {
            let start = gap.after.max(from).0;
            if target > start {
                target += gap.end.0 - start;
            }
        }
        Revision(target)
    }

    /// Drops the gaps that end before the compaction revision.
    pub(crate) fn compact(&mut self, compacted: Revision) {
        self.0.retain(|gap| gap.end >= compacted);
    }

    /// Returns whether a store at `revision` can have these gaps.
    pub(crate) fn is_valid(&self, revision: Revision) -> bool {
        let is_valid = |gap: &Gap| Revision::EMPTY <= gap.after && gap.after < gap.end;
        self.0.len() <= GAPS_MAX
            && self.0.iter().all(is_valid)
            && self.0.is_sorted_by(|a, b| a.end <= b.after)
            && self.last_end() <= Some(revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counting_and_advancing_ignore_skipped_revisions() {
        let gap = |(after, end)| Gap {
            after: Revision(after),
            end: Revision(end),
        };
        let gaps = RevisionGaps([(3, 10), (12, 20), (20, 30)].map(gap).to_vec());
        let written = [1, 2, 3, 11, 12, 31, 32];
        for from in 0..=32 {
            let later: Vec<_> = written.into_iter().filter(|it| *it > from).collect();
            let from = Revision(from);
            assert_eq!(gaps.count(from, Revision(32)), later.len() as i64);
            for (writes, expected) in (1..).zip(later) {
                assert_eq!(gaps.advance(from, writes), Revision(expected), "{from}");
            }
        }
        let last_writes = [3, 10, 11, 25, 30, 31].map(|it| gaps.last_write(Revision(it)).0);
        assert_eq!(last_writes, [3, 3, 11, 12, 12, 31]);
        let readable = (1..=32).filter(|it| gaps.check(Revision(*it)).is_ok());
        let expected = [1, 2, 3, 10, 11, 12, 20, 30, 31, 32];
        assert_eq!(readable.collect::<Vec<_>>(), expected);
    }
}
