//! Finds the positions that a time can refer to.
//!
//! After a step, nothing shows which of the two clocks was right. The times of an earlier period
//! are therefore read in both ways: as recorded, and corrected by all steps since. A restart may
//! have undone a recent step unseen, which adds a reading for the periods between the two. A time
//! selects a position only if every reading leads to it.

use std::ops::RangeInclusive;

use super::{Cause, ClockHistory, Period, STEP_MIN_MS};

/// A step that has lasted this long counts as a correction, which a restart does not undo.
const SETTLED_AFTER_MS: u64 = 3_600_000;

/// Two jumps undo each other if they leave at most one part in this many as downtime.
const REMAINDER_DIVISOR: u64 = 100;

/// A time to select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeQuery {
    /// Milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Whether it was counted back from now, and so refers to the current clock.
    pub is_age: bool,
}

/// The first and the last position that may have been current at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidates {
    /// The earliest position.
    pub first: i64,
    /// The latest position.
    pub last: i64,
}

/// Positions whose recorded times are in doubt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// The affected positions.
    pub positions: RangeInclusive<i64>,
    /// How far their clock was ahead of the current one, if that is known.
    pub ahead_ms: Option<i64>,
}

/// A period with both of its ends.
#[derive(Clone, Copy, Debug)]
struct Span {
    after: i64,
    last: i64,
    start_ms: u64,
    end_ms: u64,
    /// The sum of all later steps, or `None` if the times are not usable.
    correction_ms: Option<i64>,
    /// The further step that a later restart may hide.
    hidden: Bounds,
    /// Whether the clock was set back at the end, so that the times may have occurred twice.
    is_repeated: bool,
}

/// The limits of a step whose size is unknown. They include 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Bounds {
    min_ms: i64,
    max_ms: i64,
}

impl Bounds {
    fn plus(self, other: Bounds) -> Bounds {
        Bounds {
            min_ms: self.min_ms.saturating_add(other.min_ms),
            max_ms: self.max_ms.saturating_add(other.max_ms),
        }
    }
}

/// The step at the start of a period.
#[derive(Clone, Copy)]
struct Step {
    ms: i64,
    /// Whether an adjacent step cancels it.
    is_undone: bool,
}

impl ClockHistory {
    /// Returns the candidates among `positions`, whose recorded times `time_of` reads. The position
    /// before them stands for all earlier ones.
    pub fn select<E>(
        &self,
        query: TimeQuery,
        positions: RangeInclusive<i64>,
        mut time_of: impl FnMut(i64) -> Result<u64, E>,
    ) -> Result<Candidates, E> {
        let mut found = self.select_recorded(query, positions.clone(), &mut time_of)?;
        let is_earlier = self
            .periods
            .first()
            .is_none_or(|it| query.time_ms < it.start_ms());
        if let Some((inferred, positions)) = self.inferred_within(&positions).filter(|_| is_earlier)
        {
            let Candidates { first, last } =
                inferred.select_recorded(query, positions, &mut time_of)?;
            found.first = found.first.min(first);
            found.last = found.last.max(last);
        }
        Ok(found)
    }

    /// Returns the inferred history, and those of `positions` that it covers.
    fn inferred_within(
        &self,
        positions: &RangeInclusive<i64>,
    ) -> Option<(&ClockHistory, RangeInclusive<i64>)> {
        let last = self.periods.first().map_or(i64::MAX, |it| it.after);
        let covered = *positions.start()..=last.min(*positions.end());
        Some((self.inferred.as_deref()?, covered)).filter(|it| !it.1.is_empty())
    }

    fn select_recorded<E>(
        &self,
        query: TimeQuery,
        positions: RangeInclusive<i64>,
        time_of: &mut impl FnMut(i64) -> Result<u64, E>,
    ) -> Result<Candidates, E> {
        let before = positions.start() - 1;
        // The last position that surely preceded the time, and the last that did not surely follow.
        let mut reached = before;
        let mut possible = *positions.end();
        let mut repeats = Vec::new();
        for span in self.spans(&positions, time_of)? {
            let Some(corrections) = span.corrections() else {
                continue;
            };
            let earlier_ms = query.time_ms.saturating_sub_signed(corrections.max_ms);
            let later_ms = query.time_ms.saturating_sub_signed(corrections.min_ms);
            if earlier_ms >= span.start_ms {
                reached = reached.max(span.last_by(earlier_ms, time_of)?);
            }
            if later_ms < span.end_ms {
                possible = possible.min(span.last_by(later_ms, time_of)?);
            }
            let has_shown = (span.start_ms..span.end_ms).contains(&query.time_ms);
            if span.is_repeated && has_shown && !query.is_age {
                repeats.push(span.last_by(query.time_ms, time_of)?);
            }
        }
        let all = || repeats.iter().copied().chain([possible]);
        Ok(Candidates {
            first: all().fold(reached, i64::min),
            last: all().fold(reached, i64::max),
        })
    }

    /// Returns the parts of `positions` whose times are in doubt, in order.
    pub fn doubts<E>(
        &self,
        positions: RangeInclusive<i64>,
        mut time_of: impl FnMut(i64) -> Result<u64, E>,
    ) -> Result<Vec<Doubt>, E> {
        let mut doubts = self.recorded_doubts(&positions, &mut time_of)?;
        if let Some((inferred, positions)) = self.inferred_within(&positions) {
            let mut earlier = inferred.recorded_doubts(&positions, &mut time_of)?;
            let known_from = doubts.first().map_or(i64::MAX, |it| *it.positions.start());
            earlier.retain(|it| *it.positions.end() < known_from);
            doubts.splice(..0, earlier);
        }
        Ok(doubts)
    }

    fn recorded_doubts<E>(
        &self,
        positions: &RangeInclusive<i64>,
        time_of: &mut impl FnMut(i64) -> Result<u64, E>,
    ) -> Result<Vec<Doubt>, E> {
        let mut doubts: Vec<Doubt> = Vec::new();
        for span in self.spans(positions, time_of)? {
            if span.corrections() == Some(Bounds::default()) || span.after == span.last {
                continue;
            }
            let is_exact = span.hidden == Bounds::default();
            let correction_ms = span.correction_ms.filter(|_| is_exact);
            let ahead_ms = correction_ms.map(i64::wrapping_neg);
            let mut first = span.after + 1;
            let is_continued =
                |it: &mut Doubt| it.ahead_ms == ahead_ms && *it.positions.end() == span.after;
            if let Some(previous) = doubts.pop_if(is_continued) {
                first = *previous.positions.start();
            }
            let positions = first..=span.last;
            doubts.push(Doubt {
                positions,
                ahead_ms,
            });
        }
        Ok(doubts)
    }

    /// Returns the positions before the history, and then each period, limited to `positions`.
    fn spans<E>(
        &self,
        positions: &RangeInclusive<i64>,
        time_of: &mut impl FnMut(i64) -> Result<u64, E>,
    ) -> Result<Vec<Span>, E> {
        let limit = |position: i64| position.clamp(positions.start() - 1, *positions.end());
        let steps = steps(&self.periods);
        let mut hidden = hidden_steps(&self.periods, &steps);
        let mut spans = Vec::with_capacity(self.periods.len() + 2);
        let mut next = None::<(Period, Step)>;
        let mut sum_ms = 0_i64;
        let periods = self.periods.iter().copied().zip(steps).map(Some);
        for current in periods.rev().chain([None]) {
            let is_uncertain = current.is_some_and(|it| it.0.is_uncertain);
            let is_step = sum_ms.unsigned_abs() > STEP_MIN_MS;
            spans.push(Span {
                after: limit(current.map_or(i64::MIN, |it| it.0.after)),
                last: limit(next.map_or(i64::MAX, |it| it.0.after)),
                start_ms: current.map_or(0, |it| it.0.start_ms()),
                end_ms: next.map_or(u64::MAX, |it| it.0.expected_ms),
                correction_ms: (!is_uncertain).then_some(if is_step { sum_ms } else { 0 }),
                hidden: hidden.pop().unwrap_or_default(),
                is_repeated: next.is_some_and(|it| it.1.ms < 0),
            });
            sum_ms = sum_ms.saturating_add(current.map_or(0, |it| it.1.ms));
            next = current;
        }
        spans.reverse();
        self.split_off_future_times(&mut spans, time_of)?;
        Ok(spans)
    }

    /// Before the history, a fast clock gave its time to all later entries. Marks them as uncertain.
    fn split_off_future_times<E>(
        &self,
        spans: &mut Vec<Span>,
        time_of: &mut impl FnMut(i64) -> Result<u64, E>,
    ) -> Result<(), E> {
        let agreed = self.periods.iter().find(|it| !it.is_uncertain);
        let (Some(first), earlier) = (agreed.or(self.periods.first()), spans[0]) else {
            return Ok(());
        };
        let latest_ms = first.start_ms().saturating_add(STEP_MIN_MS);
        if earlier.end_ms <= latest_ms {
            return Ok(());
        }
        let last = earlier.last_by(latest_ms, time_of)?;
        spans[0].last = last;
        spans[0].end_ms = if last > earlier.after {
            time_of(last)?
        } else {
            0
        };
        let future = Span {
            after: last,
            correction_ms: None,
            ..earlier
        };
        spans.insert(1, future);
        Ok(())
    }
}

impl Span {
    /// Returns the limits of what its readings add to the recorded times, if those are usable.
    fn corrections(&self) -> Option<Bounds> {
        let correction_ms = self.correction_ms?;
        // The steps are measured only to within the tolerance.
        let with_margin = |ms: i64| ms.saturating_add(ms.signum() * STEP_MIN_MS.cast_signed());
        Some(Bounds {
            min_ms: with_margin(correction_ms.saturating_add(self.hidden.min_ms).min(0)),
            max_ms: with_margin(correction_ms.saturating_add(self.hidden.max_ms).max(0)),
        })
    }

    /// Returns the last position with a time up to `time_ms`, or else the one before the span.
    fn last_by<E>(
        &self,
        time_ms: u64,
        time_of: &mut impl FnMut(i64) -> Result<u64, E>,
    ) -> Result<i64, E> {
        if time_ms >= self.end_ms {
            return Ok(self.last);
        }
        if time_ms < self.start_ms {
            return Ok(self.after);
        }
        let mut low = self.after;
        let mut high = self.last;
        while low < high {
            let middle = high - (high - low) / 2;
            if time_of(middle)? <= time_ms {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        Ok(low)
    }
}

/// Returns the step at the start of each period. A host that boots with a wrong clock shows no step
/// until it is corrected, but then the correction matches the gap before it.
fn steps(periods: &[Period]) -> Vec<Step> {
    let step = |period: &Period| Step {
        ms: period.step_ms(),
        is_undone: false,
    };
    let mut steps: Vec<Step> = periods.iter().map(step).collect();
    let indexes = || (0..periods.len()).filter(|it| periods[*it].has_own_clock());
    for (index, next) in indexes().zip(indexes().skip(1)) {
        let first = periods[index];
        let second = periods[next];
        if steps[index].is_undone || !cancel_out(first, second) {
            continue;
        }
        let sizes = match (first.cause(), second.cause()) {
            (Cause::Step, Cause::Step) => [first.jump_ms, second.jump_ms],
            (Cause::Step, _) => [first.jump_ms, first.jump_ms.wrapping_neg()],
            _ => [second.jump_ms.wrapping_neg(), second.jump_ms],
        };
        let is_undone = true;
        [steps[index], steps[next]] = sizes.map(|ms| Step { ms, is_undone });
    }
    steps
}

fn cancel_out(first: Period, second: Period) -> bool {
    let is_opposite = first.jump_ms.signum() * second.jump_ms.signum() < 0;
    let remainder_ms = first.jump_ms.saturating_add(second.jump_ms);
    let downtime_ms_max = first.jump_ms.unsigned_abs() / REMAINDER_DIVISOR;
    let allowed = -STEP_MIN_MS.cast_signed()..=(STEP_MIN_MS + downtime_ms_max).cast_signed();
    is_opposite
        && allowed.contains(&remainder_ms)
        && first.cause() != Cause::Start
        && second.cause() != Cause::Start
}

/// Returns, for each period, the step that later restarts may hide. A restart may return to the clock
/// from before any recent step since the previous downtime, which affects the periods from that step on.
fn hidden_steps(periods: &[Period], steps: &[Step]) -> Vec<Bounds> {
    let mut hidden = vec![Bounds::default(); periods.len()];
    let mut since = 0;
    for (end, restart) in periods.iter().copied().enumerate() {
        if restart.cause() != Cause::Gap || restart.jump_ms == 0 {
            continue;
        }
        let (first, reversal) = reversal(&periods[since..end], &steps[since..end], restart);
        for bounds in &mut hidden[since + first..end] {
            *bounds = bounds.plus(reversal);
        }
        if restart.is_downtime() {
            since = end;
        }
    }
    hidden
}

/// Returns the first of the `steps` that `restart` may have undone, and the step that this took.
fn reversal(periods: &[Period], steps: &[Step], restart: Period) -> (usize, Bounds) {
    let mut first = periods.len();
    let mut bounds = Bounds::default();
    let mut undoing_ms = 0_i64;
    let mut lasted_ms = 0_u64;
    let mut end_ms = restart.expected_ms;
    for (index, (period, step)) in periods.iter().zip(steps).enumerate().rev() {
        lasted_ms = lasted_ms.saturating_add(end_ms.saturating_sub(period.start_ms()));
        end_ms = period.expected_ms;
        if lasted_ms >= SETTLED_AFTER_MS {
            break;
        } else if step.ms == 0 || step.is_undone {
            continue;
        }
        undoing_ms = undoing_ms.saturating_sub(step.ms);
        let downtime_ms = restart.jump_ms.saturating_sub(undoing_ms);
        if downtime_ms < -STEP_MIN_MS.cast_signed() {
            continue;
        }
        first = index;
        bounds.min_ms = bounds.min_ms.min(undoing_ms);
        bounds.max_ms = bounds.max_ms.max(undoing_ms);
        if period.cause() == Cause::Gap {
            // Downtime has concealed a part of this step, so only the later jump limits its size.
            bounds.max_ms = bounds.max_ms.max(restart.jump_ms);
        }
    }
    (first, bounds)
}
