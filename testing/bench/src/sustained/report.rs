//! The results of `bench-sustained`, and their Markdown tables.

use std::fmt::{self, Write as _};

use anyhow::Result;

use super::{IMAGE_PATH, chart, mib};
use crate::disk_usage::Usage;
use crate::report::{cell, compared};
use crate::results::median;
use crate::system::System;

pub(super) const WINDOW_HEADER: &str = "\
| until, s | puts /s | p99.9 ms | errors | disk MiB | retained MiB | resident MiB | disk MiB by subdirectory |
| ---: | ---: | ---: | ---: | ---: | ---: | ---: | --- |";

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

/// A label, the number of decimals, and the value.
type Row = (&'static str, usize, fn(&Outcome) -> Option<f64>);

const ROWS: &[Row] = &[
    ("puts /s, median window", 0, |it| it.median(RATE)),
    ("puts /s, worst window", 0, |it| {
        it.values(RATE).reduce(f64::min)
    }),
    ("p99.9, median window, ms", 1, |it| it.median(LATENCY)),
    ("p99.9, worst window, ms", 1, |it| it.peak(LATENCY)),
    ("errors", 1, |it| {
        Some(it.windows.iter().map(|it| it.errors as f64).sum())
    }),
    ("disk, median window, MiB", 0, |it| it.median(DISK)),
    ("disk, peak, MiB", 0, |it| it.peak(DISK)),
    ("retained data, peak, MiB", 0, |it| it.peak(RETAINED)),
    ("peak disk / peak retained data", 2, |it| {
        Some(it.peak(DISK)? / it.peak(RETAINED)?)
    }),
    ("resident memory, median window, MiB", 0, |it| {
        it.median(RESIDENT)
    }),
    ("resident memory, peak, MiB", 0, |it| it.peak(RESIDENT)),
    ("snapshot, s", 1, |it| Some(it.snapshot.seconds)),
    ("leader's disk growth during the snapshot, MiB", 0, |it| {
        Some(it.snapshot.growth_mib)
    }),
    ("join, s", 1, |it| Some(it.join.seconds)),
    ("leader's disk growth during the join, MiB", 0, |it| {
        Some(it.join.growth_mib)
    }),
    ("bytes written per node and byte of value", 2, |it| {
        it.write_amplification
    }),
    ("restart after SIGKILL, s", 2, |it| Some(it.restart_seconds)),
    ("generator cores", 2, |it| Some(it.generator_cores)),
];

impl Outcome {
    pub(super) fn activities(&self) -> [(&'static str, &Activity); 2] {
        [("snapshot", &self.snapshot), ("join", &self.join)]
    }

    pub(super) fn peak(&self, series: Series) -> Option<f64> {
        self.values(series).reduce(f64::max)
    }

    fn median(&self, series: Series) -> Option<f64> {
        self.values(series).next()?;
        Some(median(self.values(series)))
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
            "| {:.0} | {:.0} | {} | {} | {:.0} | {:.0} | {:.0} | {} |",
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

pub(super) fn windows(outcome: &Outcome) -> String {
    let rows: Vec<_> = outcome.windows.iter().map(Window::to_string).collect();
    format!("{WINDOW_HEADER}\n{}\n", rows.join("\n"))
}

pub(super) fn summary(outcomes: &[(System, Outcome)]) -> Result<String> {
    let mut text = String::new();
    for (system, outcome) in outcomes {
        for (name, activity) in outcome.activities() {
            if Some(activity.start_seconds + activity.seconds) > outcome.peak(TIME) {
                writeln!(text, "- {}'s {name} ended after the load", system.name())?;
            }
        }
    }
    text += "\n| measure | etcd | hstore | ratio |\n| --- | ---: | ---: | ---: |\n";
    for (label, decimals, value) in ROWS {
        let pair = System::ALL.map(|system| {
            let runs = outcomes.iter().filter(|it| it.0 == system);
            let values: Vec<_> = runs.filter_map(|it| value(&it.1)).collect();
            (!values.is_empty()).then(|| median(values))
        });
        writeln!(text, "| {label} | {} |", compared(pair.into(), *decimals))?;
    }
    writeln!(text, "\n![{}]({IMAGE_PATH})", chart::DESCRIPTION)?;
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
        let outcomes = [(System::Hstore, outcome)];
        let text = summary(&outcomes).unwrap() + &chart::draw(&outcomes).unwrap();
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
