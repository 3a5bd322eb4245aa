//! Repeats measurements in rounds, and summarizes them.
//!
//! Every other round reverses the order of the cases, and ratios are taken within a round, so that
//! a drift in the machine's speed hardly affects a comparison.

use std::fmt::Display;

use anyhow::{Context, Result};

use crate::markdown::{self, Pair, cell, compared};
use crate::statistics::median;
use crate::system::System;

/// One result of one run.
#[derive(Clone, Copy)]
pub(crate) struct Figure {
    pub(crate) label: &'static str,
    pub(crate) decimals: usize,
    value: Option<f64>,
    /// Whether a table shows the sum over the rounds instead of the median.
    is_total: bool,
}

pub(crate) fn figure(
    label: &'static str,
    decimals: usize,
    value: impl Into<Option<f64>>,
) -> Figure {
    Figure {
        label,
        decimals,
        value: value.into(),
        is_total: false,
    }
}

pub(crate) fn total(label: &'static str, count: u64) -> Figure {
    Figure {
        is_total: true,
        ..figure(label, 0, count as f64)
    }
}

/// The figures of each case in all rounds.
pub(crate) struct Rounds<Case> {
    rounds: u32,
    figures: Vec<(Case, Figure)>,
}

impl<Case: Copy + PartialEq> Rounds<Case> {
    /// Creates an empty result, for a benchmark that orders its runs itself.
    pub(crate) fn new(rounds: u32) -> Rounds<Case> {
        let figures = Vec::new();
        Rounds { rounds, figures }
    }

    pub(crate) fn record(&mut self, case: Case, figures: impl IntoIterator<Item = Figure>) {
        let figures = figures.into_iter().map(|figure| (case, figure));
        self.figures.extend(figures);
    }

    /// Returns the median if every round has the figure. Otherwise it would be biased toward the
    /// successful rounds.
    pub(crate) fn median(&self, case: Case, label: &str) -> Option<f64> {
        let is_complete = self.values(case, label).count() == self.rounds as usize;
        median(self.values(case, label)).filter(|_| is_complete)
    }

    /// Returns the lowest, the median and the highest ratio `case / base` of any round.
    pub(crate) fn ratios(&self, [base, case]: [Case; 2], label: &str) -> Option<[f64; 3]> {
        let pairs = || self.values(case, label).zip(self.values(base, label));
        let ratios = || pairs().map(|(value, base)| value / base);
        let lowest = ratios().reduce(f64::min)?;
        let highest = ratios().reduce(f64::max)?;
        Some([lowest, median(ratios())?, highest])
    }

    /// Like `ratios`, as changes in percent.
    pub(crate) fn changes(&self, cases: [Case; 2], label: &str) -> Result<[String; 3]> {
        let ratios = self.ratios(cases, label).context("nothing was measured")?;
        Ok(ratios.map(|ratio| format!("{:+.1}%", (ratio - 1.0) * 100.0)))
    }

    /// Returns the cases in the order of the first round.
    pub(crate) fn cases(&self) -> Vec<Case> {
        distinct(self.figures.iter().map(|it| it.0), |case| *case)
    }

    /// Returns one figure for each label that the matching cases have.
    pub(crate) fn columns(&self, matches: impl Fn(Case) -> bool) -> Vec<Figure> {
        let figures = self.figures.iter().filter(|it| matches(it.0));
        distinct(figures.map(|it| it.1), |figure| figure.label)
    }

    fn values(&self, case: Case, label: &str) -> impl Iterator<Item = f64> {
        let matches = move |it: &&(Case, Figure)| it.0 == case && it.1.label == label;
        self.figures
            .iter()
            .filter(matches)
            .filter_map(|it| it.1.value)
    }
}

impl<Case: Copy + PartialEq + Display> Rounds<Case> {
    /// Runs each case once in each round.
    pub(crate) async fn alternate(
        rounds: u32,
        cases: impl IntoIterator<Item = Case>,
        mut run: impl AsyncFnMut(Case) -> Result<Vec<Figure>>,
    ) -> Result<Rounds<Case>> {
        let mut results = Rounds::new(rounds);
        let mut order = Vec::from_iter(cases);
        for round in 1..=rounds {
            for &case in &order {
                println!("round {round} of {rounds}: {case}");
                let figures = Box::pin(run(case)).await;
                let figures = figures.with_context(|| case.to_string())?;
                let describe =
                    |it: &Figure| format!("{}: {}", it.label, cell(it.value, it.decimals));
                let descriptions: Vec<_> = figures.iter().map(describe).collect();
                println!("  {}", descriptions.join("; "));
                results.record(case, figures);
            }
            order.reverse();
        }
        Ok(results)
    }

    /// Renders a row for each case. `case_labels` names the cells in which a case is displayed.
    pub(crate) fn table(&self, case_labels: &str) -> String {
        let columns = self.columns(|_| true);
        let row = |case: Case| {
            let cells = columns.iter().map(|column| {
                let sum = || self.values(case, column.label).sum();
                let value = column.is_total.then(sum);
                cell(value.or(self.median(case, column.label)), column.decimals)
            });
            format!("{case} | {}", cells.collect::<Vec<_>>().join(" | "))
        };
        let labels: Vec<_> = columns.iter().map(|column| column.label).collect();
        let labels = format!("{case_labels} | {}", labels.join(" | "));
        markdown::table(&labels, self.cases().into_iter().map(row))
    }
}

impl Rounds<System> {
    /// Renders a row for each figure, with the medians of etcd and hstore and their ratio.
    pub(crate) fn comparison(&self, labels: &str) -> String {
        let row = |Figure {
                       label, decimals, ..
                   }| {
            let medians: Pair = System::ALL.map(|system| self.median(system, label));
            format!("{label} | {}", compared(medians, decimals))
        };
        markdown::table(labels, self.columns(|_| true).into_iter().map(row))
    }
}

/// Returns the first item with each key.
fn distinct<T, Key: PartialEq>(items: impl Iterator<Item = T>, key: impl Fn(&T) -> Key) -> Vec<T> {
    let mut first = Vec::new();
    for item in items {
        if first.iter().all(|other| key(other) != key(&item)) {
            first.push(item);
        }
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rounds_alternate_and_are_compared_within_themselves() {
        let cases = ["a", "b", "b", "a", "a", "b"];
        let mut runs = cases.into_iter().zip([4.0, 5.0, 4.0, 8.0, 1.0, 2.0]);
        let run = async |case| {
            let (expected, value) = runs.next().unwrap();
            assert_eq!(case, expected);
            Ok(vec![figure("value", 1, value), total("runs", 1)])
        };
        let rounds = Rounds::alternate(3, ["a", "b"], run).await.unwrap();
        let changes = rounds.changes(["a", "b"], "value").unwrap();
        assert_eq!(changes, ["-50.0%", "+25.0%", "+100.0%"]);
        let rows = "| a | 4.0 | 3 |\n| b | 4.0 | 3 |\n";
        let expected = format!("| case | value | runs |\n| ---: | --- | --- |\n{rows}");
        assert_eq!(rounds.table("case:"), expected);
    }

    #[test]
    fn median_requires_a_result_in_every_round() {
        let mut rounds = Rounds::new(3);
        rounds.record("all", [9.0, 1.0, 5.0].map(|it| figure("value", 0, it)));
        rounds.record("some", [figure("value", 0, 1.0); 2]);
        assert_eq!(rounds.median("all", "value"), Some(5.0));
        assert_eq!(rounds.median("some", "value"), None);
    }
}
