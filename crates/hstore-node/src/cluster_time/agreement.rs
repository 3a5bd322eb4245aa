//! Derives one time from the clocks of the voters.
//!
//! Every majority contains a right clock unless a majority is wrong. The true time is therefore no
//! earlier than a time that a majority has reached, and no later than one that a majority has not
//! passed. A wrong minority cannot move these bounds past the true time.

/// Clocks agree if they differ by no more than this, apart from the error of the measurement.
pub(super) const AGREEMENT_US: i64 = 500_000;

/// The bounds of a clock's reading, relative to this node's steady clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offset {
    pub(super) min_us: i64,
    pub(super) max_us: i64,
}

impl Offset {
    pub(super) fn exact(us: i64) -> Offset {
        Offset {
            min_us: us,
            max_us: us,
        }
    }

    /// Returns the reading within the bounds that is nearest to `us`.
    pub(super) fn nearest(self, us: i64) -> i64 {
        us.clamp(self.min_us, self.max_us)
    }

    /// Narrows a new measurement by an earlier one, unless the clock has stepped in between.
    pub(super) fn narrowed_by(self, earlier: Offset, drift_us: i64) -> Offset {
        let min_us = self.min_us.max(earlier.min_us.saturating_sub(drift_us));
        let max_us = self.max_us.min(earlier.max_us.saturating_add(drift_us));
        if min_us <= max_us {
            Offset { min_us, max_us }
        } else {
            self
        }
    }
}

/// Returns the agreed offset that is nearest to `own_us`, if `quorum` of the clocks agree.
pub(super) fn agree(clocks: &mut [Offset], quorum: usize, own_us: i64) -> Option<i64> {
    let last = clocks.len().checked_sub(quorum)?;
    clocks.sort_unstable_by_key(|it| it.min_us);
    let min_us = clocks[last].min_us;
    clocks.sort_unstable_by_key(|it| it.max_us);
    let max_us = clocks[quorum - 1].max_us;
    // Two majorities share a clock, so these bounds are in order.
    let agreed_us = Offset { min_us, max_us }.nearest(own_us);
    let is_near = |it: &&Offset| it.nearest(agreed_us).abs_diff(agreed_us) <= AGREEMENT_US as u64;
    (clocks.iter().filter(is_near).count() >= quorum).then_some(agreed_us)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_decides_and_a_wrong_minority_has_no_effect() {
        // The first clock is this node's. The others are measured to within 5 ms.
        for (clocks_ms, voters, expected_ms) in [
            (&[7000][..], 1, Some(7000)),
            (&[0], 2, None),
            (&[0, 400], 2, Some(0)),
            (&[0, 600], 2, None),
            (&[0, 9000, 0], 3, Some(0)),
            (&[9000, 0, 0], 3, Some(5)),
            (&[-300, 0, 0], 3, Some(-5)),
            (&[9000, 0], 3, None),
            (&[0, -9000, 9000], 3, None),
            (&[9000, 9000, 0, 0], 4, None),
            (&[9000, 9000, 0, 0, 0], 5, Some(5)),
            (&[9000, 9000, 0, 0], 5, None),
        ] {
            let measured = clocks_ms[1..].iter().map(|ms| Offset {
                min_us: (ms - 5) * 1000,
                max_us: (ms + 5) * 1000,
            });
            let own_us = clocks_ms[0] * 1000;
            let mut clocks: Vec<_> = measured.chain([Offset::exact(own_us)]).collect();
            let agreed = agree(&mut clocks, voters / 2 + 1, own_us);
            assert_eq!(agreed.map(|us| us / 1000), expected_ms, "{clocks_ms:?}");
        }
    }

    #[test]
    fn slow_probe_keeps_the_accuracy_of_a_fast_one_until_the_clock_steps() {
        let offset = |min_us, max_us| Offset { min_us, max_us };
        assert_eq!(
            offset(-900, 900).narrowed_by(offset(0, 10), 1),
            offset(-1, 11)
        );
        assert_eq!(
            offset(500, 900).narrowed_by(offset(0, 10), 1),
            offset(500, 900)
        );
    }
}
