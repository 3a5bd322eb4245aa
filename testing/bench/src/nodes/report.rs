//! Renders the results of `bench-nodes`.

use std::fmt::Write as _;

use anyhow::Result;

use super::model::Resource;
use super::run::{LATENCY_LIMIT, p99};
use super::simulation::Outcome;
use crate::chart::LOWER_BOUND;
use crate::report::{cell, ratio};
use crate::system::System;

/// The label of the row that the chart reads.
pub(crate) const NODES_ROW: &str = "largest node count with p99 under 100 ms";

pub(super) const RUN_HEADER: &str = "\
| store | nodes | writes /s | result | request p99 ms | list page p99 ms | watch p99 ms | errors | \
store cores | generator cores | send delay p99 ms |
| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |";

/// The runs that bound the capacity of a store.
pub(super) struct Capacity {
    pub(super) system: System,
    pub(super) passed: Option<Outcome>,
    /// `None` if the search reached its maximum.
    pub(super) failed: Option<Outcome>,
}

impl Capacity {
    /// Returns what ended the search, unless it was the store.
    fn other_limit(&self) -> Option<&'static str> {
        match &self.failed {
            None => Some("the search reached `--nodes-max`"),
            Some(outcome) => is_limited_by_generator(outcome)
                .then_some("the generator could not keep its schedule"),
        }
    }
}

pub(super) fn results(capacities: &[Capacity]) -> Result<String> {
    let nodes = |system| {
        let capacity = capacities.iter().find(|it| it.system == system)?;
        Some(capacity.passed.as_ref().map_or(0, |it| it.nodes) as f64)
    };
    let pair = (nodes(System::Etcd), nodes(System::Hstore));
    let count = |system| {
        let is_limited = |it: &Capacity| it.system == system && it.other_limit().is_some();
        let is_lower_bound = capacities.iter().any(is_limited);
        let mark = if is_lower_bound { LOWER_BOUND } else { "" };
        format!("{mark}{}", cell(nodes(system), 0))
    };
    let mut text = format!(
        "\n| measure | etcd | hstore | ratio |\n\
         | --- | --- | --- | --- |\n\
         | {NODES_ROW} | {} | {} | {} |\n\n\
         These runs bound the result. The send delay is the time by which the generator fell behind \
         its schedule.\n\n\
         {RUN_HEADER}\n",
        count(System::Etcd),
        count(System::Hstore),
        ratio(pair),
    );
    let mut notes = String::new();
    for capacity in capacities {
        for outcome in capacity.passed.iter().chain(&capacity.failed) {
            writeln!(text, "{}", row(capacity.system, outcome))?;
        }
        if let Some(limit) = capacity.other_limit() {
            let name = capacity.system.name();
            writeln!(notes, "\nThe count of {name} is a lower bound: {limit}.")?;
        }
    }
    Ok(text + &notes)
}

/// Returns whether the generator itself used up half of the latency limit.
fn is_limited_by_generator(outcome: &Outcome) -> bool {
    p99(&outcome.latencies.send_delays).is_some_and(|delay| delay >= LATENCY_LIMIT / 2)
}

/// Formats a run as a row under `RUN_HEADER`.
pub(super) fn row(system: System, outcome: &Outcome) -> String {
    let Outcome {
        nodes, latencies, ..
    } = outcome;
    let p99 = |histogram| cell(p99(histogram).map(|p99| p99.as_secs_f64() * 1000.0), 0);
    format!(
        "| {} | {nodes} | {:.0} | {} | {} | {} | {} | {} | {:.2} | {:.2} | {} |",
        system.name(),
        Resource::total_write_rate(*nodes),
        if outcome.has_passed {
            "passed"
        } else {
            "failed"
        },
        p99(&latencies.requests),
        p99(&latencies.pages),
        p99(&latencies.deliveries),
        latencies.failures,
        outcome.server_cores,
        outcome.generator_cores,
        p99(&latencies.send_delays),
    )
}

#[cfg(test)]
mod tests {
    use super::super::run::Latencies;
    use super::*;

    fn capacity(system: System, nodes: u64, send_delay_us: u64) -> Capacity {
        let outcome = |has_passed| {
            let mut latencies = Latencies::new();
            latencies.send_delays.record(send_delay_us).unwrap();
            Some(Outcome {
                nodes,
                has_passed,
                latencies,
                server_cores: 1.0,
                generator_cores: 1.0,
            })
        };
        let (passed, failed) = (outcome(true), outcome(false));
        Capacity {
            system,
            passed,
            failed,
        }
    }

    #[test]
    fn count_is_a_lower_bound_if_the_generator_limited_it() {
        for (etcd_delay_us, result) in [
            (1000, "| 100 | 500 | 5.00 |\n"),
            (60_000, "| ≥ 100 | 500 | 5.00 |\n"),
        ] {
            let etcd = capacity(System::Etcd, 100, etcd_delay_us);
            let text = results(&[etcd, capacity(System::Hstore, 500, 1000)]).unwrap();
            assert!(text.contains(result), "{text}");
            assert_eq!(text.contains("lower bound"), etcd_delay_us > 1000);
            let link = crate::chart::draw(&text).unwrap().unwrap().link;
            let mark = if etcd_delay_us > 1000 { "≥ " } else { "" };
            let figures = format!("etcd {mark}100 nodes, hstore 500 nodes.");
            assert!(link.contains(&figures), "{link}");
        }
    }
}
