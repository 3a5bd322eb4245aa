//! Selects times in logs that were written under wrong clocks.

use std::convert::Infallible;
use std::ops::RangeInclusive;

use super::*;

const START_MS: u64 = 1_700_000_000_000;
const HOUR_S: i64 = 3600;

/// A log with one position per write, and a clock that is `skew_ms` ahead of the true time.
#[derive(Default)]
struct Log {
    history: ClockHistory,
    times_ms: Vec<u64>,
    true_ms: u64,
    lease_ms: u64,
    skew_ms: i64,
}

impl Log {
    fn new() -> Log {
        let mut log = Log::default();
        log.write(0);
        log
    }

    fn now_ms(&self) -> u64 {
        (START_MS + self.true_ms).saturating_add_signed(self.skew_ms)
    }

    fn entry(&mut self, status: TimeStatus) {
        let end = LogEnd {
            position: self.times_ms.len() as i64,
            compacted: 0,
            time_ms: self.times_ms.last().copied().unwrap_or(0),
        };
        let time = WallTime {
            ms: self.now_ms(),
            status: Some(status),
        };
        self.history.record(time, LeaseTime(self.lease_ms), end);
    }

    fn run(&mut self, seconds: u64) {
        self.true_ms += seconds * 1000;
        self.lease_ms += seconds * 1000;
    }

    fn write(&mut self, after_s: u64) {
        self.write_with(after_s, TimeStatus::Agreed);
    }

    fn write_with(&mut self, after_s: u64, status: TimeStatus) {
        self.run(after_s);
        self.entry(status);
        self.times_ms.push(self.now_ms());
    }

    fn step_to(&mut self, skew_s: i64) {
        self.skew_ms = skew_s * 1000;
        self.entry(TimeStatus::Stepped);
    }

    fn restart(&mut self, downtime_s: u64, skew_s: i64) {
        self.true_ms += downtime_s * 1000;
        self.skew_ms = skew_s * 1000;
        self.entry(TimeStatus::Agreed);
    }

    fn time_of(&self) -> impl FnMut(i64) -> Result<u64, Infallible> {
        |position| Ok(self.times_ms[position as usize - 1])
    }

    fn select(&self, true_s: u64, is_age: bool) -> [i64; 2] {
        let time_ms = START_MS + true_s * 1000;
        let query = TimeQuery { time_ms, is_age };
        let all = 1..=self.times_ms.len() as i64;
        let Ok(found) = self.history.select(query, all, self.time_of());
        [found.first, found.last]
    }

    fn at(&self, true_s: u64) -> [i64; 2] {
        self.select(true_s, false)
    }

    fn doubts(&self) -> Vec<(RangeInclusive<i64>, Option<i64>)> {
        let all = 1..=self.times_ms.len() as i64;
        let Ok(doubts) = self.history.doubts(all, self.time_of());
        let in_seconds = |it: Doubt| (it.positions, it.ahead_ms.map(|ms| ms / 1000));
        doubts.into_iter().map(in_seconds).collect()
    }
}

#[test]
fn downtime_is_no_step_and_takes_no_space() {
    let mut log = Log::new();
    for _ in 0..1000 {
        log.restart(90, 0);
        log.write(10);
    }
    assert_eq!(
        [log.at(50), log.at(100), log.at(70_095)],
        [[1; 2], [2; 2], [701; 2]]
    );
    assert_eq!((log.history.periods.len(), log.doubts()), (3, vec![]));
}

#[test]
fn times_around_a_wrong_period_stay_selectable() {
    for skew_s in [2 * HOUR_S, -2 * HOUR_S] {
        for restarts in [[false, false], [true, false], [false, true], [true, true]] {
            let mut log = Log::new();
            log.write(100);
            for (restarts, skew_s) in restarts.into_iter().zip([skew_s, 0]) {
                log.run(5);
                if restarts {
                    log.restart(5, skew_s);
                } else {
                    log.run(5);
                    log.step_to(skew_s);
                }
                log.write(10);
                log.write(10);
            }
            // Positions 3 and 4 were written at 120 and 130 by the wrong clock.
            let found = [50, 102, 155, 170].map(|it| log.at(it));
            assert_eq!(
                found,
                [[1; 2], [2; 2], [5; 2], [6; 2]],
                "{skew_s} {restarts:?}"
            );
            let [first, last] = log.at(125);
            assert!((first..=last).contains(&3), "{skew_s} {restarts:?}");
            assert_eq!(log.doubts()[0].0, 3..=4);
        }
    }
}

#[test]
fn correction_makes_earlier_times_ambiguous_only_near_writes() {
    let mut log = Log {
        skew_ms: -120_000,
        ..Log::default()
    };
    for _ in 0..3 {
        log.write(1000);
    }
    log.run(1000);
    log.step_to(0);
    log.write(10);
    assert_eq!(
        [log.at(1500), log.at(1950), log.at(4020)],
        [[1; 2], [1, 2], [4; 2]]
    );
    assert_eq!(log.doubts(), [(1..=3, Some(-120))]);
}

#[test]
fn time_that_the_clock_showed_twice_is_ambiguous_unless_it_is_an_age() {
    let mut log = Log::new();
    log.step_to(40);
    log.write(2);
    log.run(2);
    log.step_to(0);
    log.write(10);
    log.write(100);
    assert_eq!(
        [log.at(43), log.select(43, true), log.at(45)],
        [[2, 3], [3; 2], [3; 2]]
    );
}

#[test]
fn restart_may_have_undone_a_recent_step() {
    for (lasted_s, expected) in [(10, [2, 3]), (2000, [2, 2])] {
        let mut log = Log::new();
        log.step_to(-60);
        log.write(lasted_s);
        log.write(lasted_s);
        log.restart(600, 0);
        log.write(10);
        assert_eq!(log.at(lasted_s * 3 / 2), expected);
    }
}

#[test]
fn small_step_before_a_restart_affects_only_times_near_writes() {
    for skew_s in [2, -2] {
        let mut log = Log::new();
        log.run(10);
        log.step_to(skew_s);
        for _ in 0..3 {
            log.write(20);
        }
        log.run(20);
        log.restart(30, skew_s);
        log.write(10);
        let found = [20, 40, 60, 80, 100].map(|it| log.at(it));
        assert_eq!(found, [[1; 2], [2; 2], [3; 2], [4; 2], [4; 2]], "{skew_s}");
        assert_eq!(log.at((50 + skew_s / 2) as u64), [2, 3], "{skew_s}");
        assert_eq!(log.doubts().last(), Some(&(2..=4, None)));
    }
}

/// Asserts that the candidates of each time include the position that was current then.
fn assert_no_wrong_selection(log: &Log, written_s: &[u64], case: &str) {
    for true_s in 0..log.true_ms / 1000 {
        let current = written_s.partition_point(|it| *it <= true_s) as i64;
        for is_age in [false, true] {
            let [first, last] = log.select(true_s, is_age);
            let is_included = (first..=last).contains(&current);
            assert!(is_included, "{case}: {first} to {last} at {true_s} s");
        }
    }
}

#[test]
fn restart_that_undoes_a_step_never_makes_a_time_select_a_wrong_position() {
    type Fault = fn(&mut Log, i64);
    let faults: [(&str, Fault); 4] = [
        ("one step", Log::step_to),
        ("two steps", |log, skew_s| {
            log.step_to(2 * skew_s);
            log.run(5);
            log.step_to(skew_s);
        }),
        ("a step, and a loss of the agreement", |log, skew_s| {
            log.step_to(skew_s);
            log.entry(TimeStatus::Uncertain);
            log.entry(TimeStatus::Agreed);
        }),
        ("a step back during a restart", |log, skew_s| {
            log.restart(20, -20 - skew_s.abs());
        }),
    ];
    for (name, fault) in faults {
        for skew_s in [3, -3, 60, -60, 7200, -7200] {
            for downtime_s in [5, 20, 600] {
                let mut log = Log::new();
                let mut written_s = vec![0];
                let mut write = |log: &mut Log| {
                    for after_s in [7, 30, 100] {
                        log.write(after_s);
                        written_s.push(log.true_ms / 1000);
                    }
                    log.run(10);
                };
                write(&mut log);
                fault(&mut log, skew_s);
                write(&mut log);
                log.restart(downtime_s, 0);
                write(&mut log);
                let case = format!("{name} of {skew_s} s, down for {downtime_s} s");
                assert_no_wrong_selection(&log, &written_s, &case);
            }
        }
    }
}

#[test]
fn times_without_agreement_are_never_searched() {
    let mut log = Log::new();
    log.write(100);
    log.skew_ms = 9_000_000;
    log.write_with(100, TimeStatus::Uncertain);
    log.write_with(100, TimeStatus::Uncertain);
    assert_eq!([log.at(150), log.at(250)], [[2; 2], [2, 4]]);
    log.skew_ms = 0;
    log.write(100);
    assert_eq!(
        [log.at(150), log.at(350), log.at(400)],
        [[2; 2], [2, 4], [5; 2]]
    );
    assert_eq!(log.doubts(), [(3..=4, None)]);
}

#[test]
fn future_times_from_before_the_history_affect_only_their_positions() {
    let future_ms = START_MS + 1_000_000_000;
    let mut log = Log {
        times_ms: vec![START_MS, START_MS + 10_000, future_ms, future_ms],
        ..Log::default()
    };
    log.write(100);
    log.write(100);
    let found = [5, 50, 150, 200].map(|it| log.at(it));
    assert_eq!(found, [[1; 2], [2, 4], [5; 2], [6; 2]]);
    assert_eq!(log.doubts(), [(3..=4, None)]);
}

#[test]
fn number_of_periods_is_bounded_and_long_ones_survive() {
    let mut log = Log::new();
    log.write_with(1, TimeStatus::Uncertain);
    for _ in 0..100 {
        log.write(1);
    }
    for round in 0..500 {
        log.step_to(if round % 2 == 0 { 50_000 } else { 0 });
        log.write(1);
    }
    assert_eq!(log.history.periods.len(), PERIODS_MAX);
    assert_eq!(log.at(50), [51; 2]);
    for true_s in 102..600 {
        let [first, last] = log.at(true_s);
        assert!((first..=last).contains(&(true_s as i64 + 1)), "{true_s}");
    }
}

#[test]
fn slow_clock_before_the_history_is_inferred_from_the_running_time() {
    // The clock is slow for less, and for more, than it takes to reach the last stamp again.
    for slow_writes in [2, 20] {
        let mut log = Log::default();
        let write = |log: &mut Log| {
            log.run(10);
            let end = LogEnd {
                position: log.times_ms.len() as i64,
                compacted: 0,
                time_ms: log.times_ms.last().copied().unwrap_or(0),
            };
            log.history
                .infer(log.now_ms(), LeaseTime(log.lease_ms), end);
            log.times_ms.push(log.now_ms().max(end.time_ms));
        };
        for (skew_s, writes) in [(0, 2), (-120, slow_writes), (0, 30)] {
            log.skew_ms = skew_s * 1000;
            (0..writes).for_each(|_| write(&mut log));
        }
        log.write(10);
        let last = 2 + slow_writes;
        for position in 1..last + 30 {
            let [first, end] = log.at(position as u64 * 10 + 5);
            assert!(
                (first..=end).contains(&position),
                "{position}: {first} to {end}"
            );
            assert!(
                first == end || position <= last,
                "{position}: {first} to {end}"
            );
        }
        let doubts = log.doubts();
        let ends = (*doubts[0].0.start(), *doubts[doubts.len() - 1].0.end());
        assert_eq!(ends, (3, last));
    }
}
