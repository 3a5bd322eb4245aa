//! Collects the runs of `bench-replicas` in tables, and extrapolates from them.

use std::fmt::{Display, Write as _};

use anyhow::{Context, Result};

use super::{Members, Placement};
use crate::results::median;

pub(super) const LEADER_CPU: &str = "leader's CPU per put, µs";
pub(super) const EVENTS: &str = "events /s";
pub(super) const REPLICA_CORES: &str = "replicas' cores";

/// A column's label, the number of decimals, and the value.
pub(super) type Figure = (&'static str, usize, f64);

/// The result of one run. A table has the medians of the figures and the sums of the counts.
pub(super) struct Sample {
    pub(super) figures: Vec<Figure>,
    pub(super) counts: Vec<(&'static str, u64)>,
}

/// Each case with one sample for each round. All samples have the same columns.
pub(super) struct Table<Case>(Vec<(Case, Vec<Sample>)>);

impl<Case: Copy + Display> Table<Case> {
    pub(super) async fn measure(
        rounds: u32,
        cases: impl IntoIterator<Item = Case>,
        run: impl AsyncFn(Case) -> Result<Sample>,
    ) -> Result<Table<Case>> {
        let mut rows: Vec<_> = cases.into_iter().map(|case| (case, Vec::new())).collect();
        let mut order: Vec<_> = rows.iter_mut().collect();
        for round in 1..=rounds {
            for (case, samples) in &mut order {
                let sample = Box::pin(run(*case))
                    .await
                    .with_context(|| case.to_string())?;
                println!(
                    "round {round}: {case} | {}",
                    cells(std::slice::from_ref(&sample))
                );
                samples.push(sample);
            }
            order.reverse();
        }
        Ok(Table(rows))
    }

    /// `case_labels` names the cells in which a case is displayed.
    pub(super) fn render(&self, heading: &str, case_labels: &str) -> Result<String> {
        let first = &self.0[0].1[0];
        let mut labels: Vec<_> = case_labels.split(" | ").collect();
        labels.extend(first.figures.iter().map(|it| it.0));
        labels.extend(first.counts.iter().map(|it| it.0));
        let (header, rule) = (labels.join(" | "), "| --- ".repeat(labels.len()));
        let mut text = format!("\n### {heading}\n\n| {header} |\n{rule}|\n");
        for (case, samples) in &self.0 {
            writeln!(text, "| {case} | {} |", cells(samples))?;
        }
        Ok(text)
    }

    fn last(&self, matches: impl Fn(Case) -> bool) -> Result<&(Case, Vec<Sample>)> {
        self.0
            .iter()
            .rfind(|row| matches(row.0))
            .context("a case was not measured")
    }
}

fn median_of(samples: &[Sample], label: &str) -> f64 {
    let figures = samples.iter().flat_map(|sample| &sample.figures);
    median(figures.filter(|it| it.0 == label).map(|it| it.2))
}

fn cells(samples: &[Sample]) -> String {
    let figure =
        |&(label, decimals, _): &Figure| format!("{:.decimals$}", median_of(samples, label));
    let mut cells: Vec<_> = samples[0].figures.iter().map(figure).collect();
    for index in 0..samples[0].counts.len() {
        let sum: u64 = samples.iter().map(|it| it.counts[index].1).sum();
        cells.push(sum.to_string());
    }
    cells.join(" | ")
}

/// Extrapolates the leader's cost and the replicas' watch capacity linearly, for docs/scale.md.
pub(super) fn estimates(sizes: &Table<Members>, watches: &Table<Placement>) -> Result<String> {
    let (_, small) = sizes.last(|it| it == Members::with_replicas(0))?;
    let (members, large) = sizes.last(|it| it.replicas > 0)?;
    let (_, watched) = watches.last(|it| it.is_on_replicas)?;
    let base_us = median_of(small, LEADER_CPU);
    let added_us = median_of(large, LEADER_CPU) - base_us;
    let events_per_core = median_of(watched, EVENTS) / median_of(watched, REPLICA_CORES);
    let mut text = format!(
        "| replicas | {LEADER_CPU} | puts /s with one core for the leader | \
         million events /s with one core for each replica |\n| ---: | ---: | ---: | ---: |\n"
    );
    for factor in [0.0, 1.0, 2.0, 4.0] {
        let (replicas, put_us) = (
            factor * members.replicas as f64,
            base_us + factor * added_us,
        );
        let (puts, events) = (1e6 / put_us, replicas * events_per_core / 1e6);
        writeln!(
            text,
            "| {replicas} | {put_us:.1} | {puts:.0} | {events:.1} |"
        )?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::super::{placements, sizes};
    use super::*;

    fn sample(figures: &[Figure]) -> Sample {
        Sample {
            figures: figures.to_vec(),
            counts: vec![("runs", 1)],
        }
    }

    #[tokio::test]
    async fn rounds_alternate_and_rows_have_medians_and_sums() {
        let turn = Cell::new(1.0);
        let run = async |_| Ok(sample(&[("turn", 1, turn.replace(turn.get() + 1.0))]));
        let table = Table::measure(3, ["a", "b"], run).await.unwrap();
        let expected = "\n### T\n\n| case | turn | runs |\n| --- | --- | --- |\n| a | 4.0 | 3 |\n| b | 3.0 | 3 |\n";
        assert_eq!(table.render("T", "case").unwrap(), expected);
    }

    #[tokio::test]
    async fn estimates_are_linear_in_the_number_of_replicas() {
        let run = async |it: Members| {
            Ok(sample(&[(
                LEADER_CPU,
                0,
                (it.voters + it.replicas + 13) as f64,
            )]))
        };
        let sizes = Table::measure(1, sizes(24), run).await.unwrap();
        let run = async |it: Placement| {
            let events = 50.0 * it.watchers_per_key as f64;
            Ok(sample(&[(EVENTS, 0, events), (REPLICA_CORES, 0, 0.5)]))
        };
        let watches = Table::measure(1, placements(10_000), run).await.unwrap();
        let text = estimates(&sizes, &watches).unwrap();
        assert!(text.ends_with("| 84 | 100.0 | 10000 | 8.4 |\n"), "{text}");
    }
}
