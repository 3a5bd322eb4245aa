//! Renders the results of `bench-apiserver` as a section of docs/benchmarks.md.

use std::fmt::Write as _;

use anyhow::{Context, Result};

use super::Sample;
use super::load::{INITIAL_EVENTS, INITIAL_PODS, PAGE_OBJECTS, RATES};
use super::objects::{NAMESPACES, NODES};
use crate::report::compared;
use crate::results::median;
use crate::system::System;

pub(crate) const CPU_ROW: &str = "CPU of the three store nodes, cores";
pub(crate) const MEMORY_ROW: &str = "resident memory of the largest store node, MiB";
pub(crate) const LATENCY_ROW: &str = "Kubernetes write p99, ms";

/// A label, the number of decimals, and the value.
type Row = (&'static str, usize, fn(&Sample) -> f64);

const ROWS: [Row; 10] = [
    (CPU_ROW, 3, |it| it.store_cores),
    (MEMORY_ROW, 0, |it| it.memory.resident_mib),
    ("anonymous memory of the largest store node, MiB", 0, |it| {
        it.memory.anonymous_mib
    }),
    ("Kubernetes write p50, ms", 1, |it| it.write_p50_ms),
    (LATENCY_ROW, 1, |it| it.write_p99_ms),
    ("Kubernetes list p50, ms", 1, |it| it.list_p50_ms),
    ("slowest Kubernetes list, ms", 1, |it| it.list_max_ms),
    ("CPU of the API server, cores", 3, |it| it.apiserver_cores),
    ("requests to the store per second", 1, |it| {
        it.store_requests
    }),
    ("list pages read from the store per second", 1, |it| {
        it.store_lists
    }),
];

/// Describes the load, and renders the medians.
pub(super) fn render(version: &str, samples: &[Sample]) -> Result<String> {
    let [pod, lease, event] = samples.last().context("no run was measured")?.object_bytes;
    let rates = RATES.map(|(kind, rate)| format!("{rate} {}", kind.description()));
    let mut text = format!(
        "- API server: {version}\n\
         - initial objects: {NODES} node leases, and {INITIAL_PODS} pods and {INITIAL_EVENTS} \
         events in {NAMESPACES} namespaces\n\
         - mean sizes: pod {pod} bytes, lease {lease} bytes, event {event} bytes\n\
         - each second: {}\n\
         - lists have pages of {PAGE_OBJECTS} objects, and one client watches each resource\n\n\
         | median over the rounds | etcd | hstore | ratio |\n\
         | --- | --- | --- | --- |\n",
        rates.join(", "),
    );
    for (label, decimals, value) in ROWS {
        let medians = [System::Etcd, System::Hstore].map(|system| {
            let runs = samples.iter().filter(|sample| sample.system == system);
            let values: Vec<_> = runs.map(value).collect();
            (!values.is_empty()).then(|| median(values))
        });
        writeln!(text, "| {label} | {} |", compared(medians.into(), decimals))?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::super::Memory;
    use super::*;
    use crate::{chart, document};

    #[test]
    fn chart_reads_the_section_while_others_are_empty() {
        let sample = |system, scale: f64| Sample {
            system,
            store_cores: 0.1 * scale,
            apiserver_cores: 1.0,
            memory: Memory {
                resident_mib: 50.0 * scale,
                anonymous_mib: 1.0,
            },
            write_p50_ms: 1.0,
            write_p99_ms: 7.0 * scale,
            list_p50_ms: 1.0,
            list_max_ms: 1.0,
            store_requests: 1.0,
            store_lists: 1.0,
            object_bytes: [1; 3],
        };
        let samples = [sample(System::Etcd, 2.0), sample(System::Hstore, 1.0)];
        let section = render("v1", &samples).unwrap();
        let empty = "<!-- begin apiserver -->\n<!-- end apiserver -->\n";
        let text = document::replace_section(empty, "apiserver", &section).unwrap();
        let link = chart::draw(&text).unwrap().unwrap().link;
        for figures in [
            "etcd 0.200 cores, hstore 0.100 cores.",
            "etcd 100 MiB, hstore 50 MiB.",
            "etcd 14.0 ms, hstore 7.0 ms.]",
        ] {
            assert!(link.contains(figures), "{link}");
        }
    }
}
