//! Describes the workload of `bench-nodes` and renders its results.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::Result;

use super::client::REQUEST_AGE_MAX;
use super::model::{EVENT_LEASE_REUSE, EVENT_TTL, LIST_INTERVAL, PODS_PER_NAMESPACE, Resource};
use super::run::{COMPACTION_INTERVAL, COMPACTION_WINDOW, LATENCY_LIMIT, WARM_UP, p99};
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

pub(super) fn introduction(duration: Duration) -> Result<String> {
    let (interval, window) = (COMPACTION_INTERVAL.as_secs(), COMPACTION_WINDOW.as_secs());
    let mut text = String::from(
        "## Simulated Kubernetes nodes\n\n\
         This benchmark sends the storage requests of three API servers directly to a three-node \
         store, and searches for\n\
         the largest number of Kubernetes nodes that it sustains. Each simulated node causes this \
         load:\n\n\
         | key prefix | stored objects | value bytes | request | mean interval |\n\
         | --- | --- | --- | --- | --- |\n",
    );
    for resource in Resource::ALL {
        let request = match resource {
            Resource::Lease => "heartbeat: guarded update",
            Resource::Node | Resource::Pod => "status: guarded update",
            Resource::Event => "guarded create with a lease",
        };
        writeln!(
            text,
            "| `{}` | {} | {} | {request} | {} s |",
            resource.prefix(),
            resource.objects_per_node(),
            resource.value_bytes(),
            resource.write_interval().as_secs()
        )?;
    }
    writeln!(
        text,
        "\n\
         Every API server watches the first three prefixes with `prev_kv`. Each namespace has \
         {PODS_PER_NAMESPACE} pods and is listed\n\
         every {} s on average, in pages of 500. Values are random. The sizes and the pod, event \
         and list rates are\n\
         assumptions for a busy cluster. To fit a run, events expire after {} s instead of an \
         hour, and each API server takes\n\
         a new lease every {} s. The result compares the stores; it does not predict the size of a \
         real cluster, which has\n\
         other limits.\n\n\
         Before a run, every node of the store reads all its values. A run has {} s of warm-up, \
         {} s of steady load, and\n\
         {window} s of the same load that begin with a compaction. Kubernetes compacts every \
         {interval} s, so latencies are weighted:\n\
         the last part counts as {window} s and the steady part as the other {} s. The compaction \
         scans all objects, but removes\n\
         only the history of the previous run, so it is shorter than one after {interval} s of \
         writes.\n\n\
         A run passes if two weighted p99 latencies, both measured from the scheduled send time, \
         are under {} ms: that of all\n\
         writes, lease grants and list pages together, and that of all watch deliveries. An error \
         counts as a late request.\n\
         A run stops early and fails if it cannot pass, or if a request waits for {} s. A node \
         count fails if two runs in a\n\
         row fail.",
        LIST_INTERVAL.as_secs(),
        EVENT_TTL.as_secs(),
        EVENT_LEASE_REUSE.as_secs(),
        WARM_UP.as_secs(),
        duration.as_secs(),
        interval - window,
        LATENCY_LIMIT.as_millis(),
        REQUEST_AGE_MAX.as_secs()
    )?;
    Ok(text)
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
