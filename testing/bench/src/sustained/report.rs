//! The results of `bench sustained`, and their Markdown tables.

use std::fmt::{self, Write as _};

use anyhow::Result;

use super::{IMAGE_PATH, chart};
use crate::disk_usage::Usage;
use crate::markdown::{self, cell};
use crate::rounds::{Figure, Rounds, figure};
use crate::statistics::{median, mib};
use crate::system::System;

pub(super) const WINDOW_LABELS: &str = "until, s: | puts /s: | p99.9 ms: | errors: | disk MiB: | \
    retained MiB: | resident MiB: | disk MiB by subdirectory";

/// The results of one run.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) windows: Vec<Window>,
    pub(super) snapshot: Activity,
    pub(super) join: Activity,
    /// `None` if the device has no statistics.
    pub(super) write_amplification: Option<f64>,
    pub(super) generator_cores: f64,
    pub(super) restart_seconds: f64,
}

/// Sizes are the peaks of any voter. Times count from the start of the load.
#[derive(Default)]
pub(super) struct Window {
    pub(super) end_seconds: f64,
    pub(super) rate: f64,
    /// `None` if no put completed.
    pub(super) p99_9_ms: Option<f64>,
    pub(super) errors: u64,
    pub(super) disk: Usage,
    pub(super) retained_mib: f64,
    pub(super) resident_mib: f64,
}

#[derive(Default)]
pub(super) struct Activity {
    pub(super) start_seconds: f64,
    pub(super) seconds: f64,
    /// The leader's peak disk use, less that at the start.
    pub(super) growth_mib: f64,
}

/// Selects one value of a window.
pub(super) type Series = fn(&Window) -> Option<f64>;

pub(super) const TIME: Series = |it| Some(it.end_seconds);
pub(super) const RATE: Series = |it| Some(it.rate);
pub(super) const LATENCY: Series = |it| it.p99_9_ms;
pub(super) const DISK: Series = |it| Some(it.disk_mib());
pub(super) const RETAINED: Series = |it| Some(it.retained_mib);
pub(super) const RESIDENT: Series = |it| Some(it.resident_mib);

impl Outcome {
    pub(super) fn figures(&self) -> Vec<Figure> {
        let median = |it| median(self.values(it));
        let peak = |it| self.peak(it);
        let snapshot = &self.snapshot;
        let join = &self.join;
        let worst_rate = self.values(RATE).reduce(f64::min);
        let errors: u64 = self.windows.iter().map(|it| it.errors).sum();
        let overhead = peak(DISK).zip(peak(RETAINED)).map(|it| it.0 / it.1);
        vec![
            figure("puts /s, median window", 0, median(RATE)),
            figure("puts /s, worst window", 0, worst_rate),
            figure("p99.9, median window, ms", 1, median(LATENCY)),
            figure("p99.9, worst window, ms", 1, peak(LATENCY)),
            figure("errors", 1, errors as f64),
            figure("disk, median window, MiB", 0, median(DISK)),
            figure("disk, peak, MiB", 0, peak(DISK)),
            figure("retained data, peak, MiB", 0, peak(RETAINED)),
            figure("peak disk / peak retained data", 2, overhead),
            figure("resident memory, median window, MiB", 0, median(RESIDENT)),
            figure("resident memory, peak, MiB", 0, peak(RESIDENT)),
            figure("snapshot, s", 1, snapshot.seconds),
            figure(
                "leader's disk growth during the snapshot, MiB",
                0,
                snapshot.growth_mib,
            ),
            figure("join, s", 1, join.seconds),
            figure(
                "leader's disk growth during the join, MiB",
                0,
                join.growth_mib,
            ),
            figure(
                "bytes written per node and byte of value",
                2,
                self.write_amplification,
            ),
            figure("restart after SIGKILL, s", 2, self.restart_seconds),
            figure("generator cores", 2, self.generator_cores),
        ]
    }

    pub(super) fn table(&self) -> String {
        markdown::table(WINDOW_LABELS, self.windows.iter().map(Window::to_string))
    }

    pub(super) fn activities(&self) -> [(&'static str, &Activity); 2] {
        [("snapshot", &self.snapshot), ("join", &self.join)]
    }

    pub(super) fn peak(&self, series: Series) -> Option<f64> {
        self.values(series).reduce(f64::max)
    }

    fn values(&self, series: Series) -> impl Iterator<Item = f64> {
        self.windows.iter().filter_map(series)
    }
}

impl Window {
    pub(super) fn disk_mib(&self) -> f64 {
        mib(self.disk.values().sum())
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.disk.iter().filter(|(_, bytes)| mib(**bytes) >= 1.0);
        let parts = parts.map(|(name, bytes)| format!("{name} {:.0}", mib(*bytes)));
        write!(
            f,
            "{:.0} | {:.0} | {} | {} | {:.0} | {:.0} | {:.0} | {}",
            self.end_seconds,
            self.rate,
            cell(self.p99_9_ms, 1),
            self.errors,
            self.disk_mib(),
            self.retained_mib,
            self.resident_mib,
            parts.collect::<Vec<_>>().join(", ")
        )
    }
}

pub(super) fn summary(outcomes: &[(System, Outcome)], rounds: &Rounds<System>) -> Result<String> {
    let mut text = String::new();
    for (system, outcome) in outcomes {
        for (name, activity) in outcome.activities() {
            if Some(activity.start_seconds + activity.seconds) > outcome.peak(TIME) {
                writeln!(text, "- {system}'s {name} ended after the load")?;
            }
        }
    }
    let table = rounds.comparison("measure | etcd: | hstore: | ratio:");
    writeln!(text, "\n{table}\n![{}]({IMAGE_PATH})", chart::DESCRIPTION)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_window_counts_for_throughput_but_has_no_latency() {
        let window = |end_seconds, rate, p99_9_ms, disk_mib: u64, retained_mib| Window {
            end_seconds,
            rate,
            p99_9_ms,
            disk: Usage::from([("wal".into(), disk_mib << 20)]),
            retained_mib,
            ..Window::default()
        };
        let mut outcome = Outcome::default();
        outcome.windows.extend([
            window(15.0, 400.0, Some(10.0), 10, 20.0),
            window(30.0, 0.0, None, 50, 10.0),
            window(45.0, 100.0, Some(30.0), 20, 10.0),
        ]);
        outcome.join.seconds = 46.0;
        let mut rounds = Rounds::new(1);
        rounds.record(System::Hstore, outcome.figures());
        let outcomes = [(System::Hstore, outcome)];
        let text = summary(&outcomes, &rounds).unwrap() + &chart::draw(&outcomes).unwrap();
        for expected in [
            "| puts /s, median window | - | 100 |",
            "| p99.9, median window, ms | - | 20.0 |",
            "| peak disk / peak retained data | - | 2.50 |",
            "hstore's join ended after the load",
            r#"points="0.0,0.0 106.7,0.0 106.7,140.0 213.3,140.0 213.3,105.0 320.0,105.0""#,
        ] {
            assert!(text.contains(expected), "{expected}\n{text}");
        }
        assert!(!text.contains("snapshot ended") && !text.contains("NaN"));
    }
}
