//! Compares measurements that do not depend on the machine's load with a checked-in file.
//!
//! Invariant: a check fails, naming the measurement, if it exceeds the tolerance or has no baseline.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::shell;

/// Allowed increase in percent if the baseline came from another compiler or architecture.
const LOOSE_TOLERANCE_PERCENT: u64 = 25;

/// One line of a baseline.
pub struct Measurement {
    /// A name without spaces.
    pub name: String,
    /// The measured value, for which less is better.
    pub value: u64,
    description: String,
}

impl Measurement {
    /// Creates a measurement. The description is only for readers of the file.
    pub fn new(name: &str, value: u64, description: &str) -> Measurement {
        Measurement {
            name: name.to_owned(),
            value,
            description: description.to_owned(),
        }
    }
}

/// A file of measurements.
pub struct Baseline {
    path: &'static str,
    task: &'static str,
    title: &'static str,
    tolerance_percent: u64,
}

impl Baseline {
    /// Describes the file at `path`, relative to the workspace, that `cargo xtask TASK` maintains.
    pub const fn new(
        path: &'static str,
        task: &'static str,
        title: &'static str,
        tolerance_percent: u64,
    ) -> Baseline {
        Baseline {
            path,
            task,
            title,
            tolerance_percent,
        }
    }

    /// Replaces the file's contents.
    pub fn update(&self, measurements: &[Measurement]) -> Result<()> {
        let text = self.render(measurements, &compiler()?);
        fs::write(shell::root().join(self.path), text)?;
        println!("{}: {} measurements", self.path, measurements.len());
        Ok(())
    }

    /// Prints each measurement relative to the file, and fails on regressions.
    pub fn check(&self, measurements: &[Measurement]) -> Result<()> {
        let text = fs::read_to_string(shell::root().join(self.path))
            .with_context(|| format!("cannot read {}", self.path))?;
        self.compare(measurements, &text, &compiler()?)
    }

    fn render(&self, measurements: &[Measurement], compiler: &str) -> String {
        let Baseline { task, title, .. } = self;
        let mut text = format!(
            "# {title}. `cargo xtask {task}` checks this file; `--update` rewrites it.\n\
             # {compiler}\n"
        );
        for it in measurements {
            let line = format!("{:<20} {:>8}  {}", it.name, it.value, it.description);
            writeln!(text, "{}", line.trim_end()).expect("a string accepts every write");
        }
        text
    }

    fn compare(&self, measurements: &[Measurement], text: &str, compiler: &str) -> Result<()> {
        let Baseline { path, task, .. } = self;
        let mut tolerance = self.tolerance_percent;
        if !text.lines().any(|line| line == format!("# {compiler}")) {
            tolerance = LOOSE_TOLERANCE_PERCENT;
            println!("{task}: the baseline is from another compiler; tolerance is {tolerance}%");
        }
        let baseline: BTreeMap<&str, u64> = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| {
                let mut fields = line.split_whitespace();
                Some((fields.next()?, fields.next()?.parse().ok()?))
            })
            .collect();
        let mut regressed = Vec::new();
        for measurement in measurements {
            let name = measurement.name.as_str();
            let now = measurement.value;
            let Some(before) = baseline.get(name).copied() else {
                println!("{name:<20} {now:>8}  no baseline");
                regressed.push(name);
                continue;
            };
            let change = 100.0 * (now as f64 - before as f64) / before.max(1) as f64;
            let note = if now * 100 > before * (100 + tolerance) {
                regressed.push(name);
                "  REGRESSED"
            } else if now * (100 + tolerance) < before * 100 {
                "  improved; record it with --update"
            } else {
                ""
            };
            println!("{name:<20} {now:>8}  {change:+.1} %{note}");
        }
        ensure!(
            regressed.is_empty(),
            "above the baseline in {path}: {}. Fix the regression, or justify it and run \
             `cargo xtask {task} --update`",
            regressed.join(", ")
        );
        Ok(())
    }
}

fn compiler() -> Result<String> {
    let version = shell::read(Command::new("rustc").arg("--version"))?;
    Ok(format!("{} on {}", version.trim(), std::env::consts::ARCH))
}

#[test]
fn regressed_or_unknown_measurement_fails() {
    let baseline = Baseline::new("file", "task", "Title", 5);
    let row = |name, value| Measurement::new(name, value, "a description");
    let text = baseline.render(&[row("one", 1000), row("two", 100)], "rustc 1");
    let compare = |rows: &[Measurement], compiler| baseline.compare(rows, &text, compiler);
    compare(&[row("one", 1050), row("two", 50)], "rustc 1").unwrap();
    let error = compare(&[row("one", 1051), row("two", 100)], "rustc 1").unwrap_err();
    assert!(error.to_string().contains("one"), "{error}");
    assert!(!error.to_string().contains("two"), "{error}");
    compare(&[row("one", 1250)], "rustc 2").unwrap();
    compare(&[row("one", 1251)], "rustc 2").unwrap_err();
    compare(&[row("three", 1)], "rustc 1").unwrap_err();
}
