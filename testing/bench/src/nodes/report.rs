//! Renders the results of `bench nodes`.

use super::model::Resource;
use super::run::{LATENCY_LIMIT, p99};
use super::simulation::Outcome;
use crate::chart::{LOWER_BOUND, NODES_ROW};
use crate::markdown::{self, cell, ratio};
use crate::system::System;

pub(super) const RUN_LABELS: &str = "store | nodes | writes /s | result | request p99 ms | \
    list page p99 ms | watch p99 ms | errors | store cores | generator cores | send delay p99 ms";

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

pub(super) fn results(capacities: &[Capacity]) -> String {
    let find = |system| capacities.iter().find(|it| it.system == system);
    let nodes = |system| Some(find(system)?.passed.as_ref().map_or(0, |it| it.nodes) as f64);
    let [etcd, hstore] = System::ALL.map(|system| {
        let limit = find(system).and_then(Capacity::other_limit);
        limit.map_or("", |_| LOWER_BOUND).to_owned() + &cell(nodes(system), 0)
    });
    let ratio = ratio(System::ALL.map(nodes));
    let counts = format!("{NODES_ROW} | {etcd} | {hstore} | {ratio}");
    let mut runs = Vec::new();
    let mut notes = Vec::new();
    for capacity in capacities {
        let system = capacity.system;
        let outcomes = capacity.passed.iter().chain(&capacity.failed);
        runs.extend(outcomes.map(|outcome| row(system, outcome)));
        let note = |limit| format!("\nThe count of {system} is a lower bound: {limit}.\n");
        notes.extend(capacity.other_limit().map(note));
    }
    format!(
        "{}\nThese runs bound the result. The send delay is the time by which the generator fell \
         behind its schedule.\n\n{}{}",
        markdown::table("measure | etcd | hstore | ratio", [counts]),
        markdown::table(RUN_LABELS, runs),
        notes.concat()
    )
}

/// Returns whether the generator itself used up half of the latency limit.
fn is_limited_by_generator(outcome: &Outcome) -> bool {
    p99(&outcome.latencies.send_delays).is_some_and(|delay| delay >= LATENCY_LIMIT / 2)
}

/// Formats a run as a row under `RUN_LABELS`.
pub(super) fn row(system: System, outcome: &Outcome) -> String {
    let nodes = outcome.nodes;
    let latencies = &outcome.latencies;
    let p99 = |histogram| cell(p99(histogram).map(|p99| p99.as_secs_f64() * 1000.0), 0);
    format!(
        "{system} | {nodes} | {:.0} | {} | {} | {} | {} | {} | {:.2} | {:.2} | {}",
        Resource::total_write_rate(nodes),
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
        let passed = outcome(true);
        let failed = outcome(false);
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
            let text = results(&[etcd, capacity(System::Hstore, 500, 1000)]);
            assert!(text.contains(result), "{text}");
            assert_eq!(text.contains("lower bound"), etcd_delay_us > 1000);
            let link = crate::chart::draw(&text).unwrap().unwrap().link;
            let mark = if etcd_delay_us > 1000 { "≥ " } else { "" };
            let figures = format!("etcd {mark}100 nodes, hstore 500 nodes.");
            assert!(link.contains(&figures), "{link}");
        }
    }
}
