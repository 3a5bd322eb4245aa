//! `cargo xtask bench --kubernetes`: compares hstore with etcd on the operations that Kubernetes
//! depends on, with and without TLS.
//!
//! Both clusters are loaded once per value size and transport. They then run alternately, so a drift in
//! the machine's speed affects both. A warm-up precedes every run, because the kernel may evict the
//! pages of an idle cluster.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::compare::{Options, measure_phase};
use crate::layout::Layout;
use crate::operation::Dataset;
use crate::plan;
use crate::report::{combined, compared};
use crate::results::{Metric, Phase, median};
use crate::setup::conditions;
use crate::system::System;

const SMALL: usize = 256;
const LARGE: usize = 4096;

/// A list covers a range of this many keys.
pub(crate) const KEYS_MIN: u64 = 1000;

/// The phase and value size of each row, and the metric whose range it shows. Rows of one size run in
/// this order: reads precede writes, which add more history to the faster store, and leases outlive
/// their phase.
const ROWS: [(Phase, usize, Metric); 11] = [
    (plan::GET, SMALL, Metric::PerSecond),
    (plan::GET, LARGE, Metric::PerSecond),
    (plan::LIST_PREFIX, SMALL, Metric::PerSecond),
    (plan::LIST_ALL, SMALL, Metric::PerSecond),
    (plan::LIST_ALL, LARGE, Metric::PerSecond),
    (plan::COMPARE_AND_SWAP, SMALL, Metric::PerSecond),
    (plan::COMPARE_AND_SWAP, LARGE, Metric::PerSecond),
    (plan::WATCH, SMALL, Metric::Cpu),
    (plan::STEADY_PUT, SMALL, Metric::Cpu),
    (plan::KEEP_ALIVE, SMALL, Metric::PerSecond),
    (plan::KEEP_ALIVE_MANY, SMALL, Metric::PerSecond),
];

const HEADER: &str = "\
| operation | clients | value bytes | etcd /s | hstore /s | ratio | etcd CPU µs | hstore CPU µs | ratio | \
generator cores: etcd, hstore | range |
| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |
";

/// The values of all runs, by store, phase, value size and metric.
type Samples = BTreeMap<(System, Phase, usize, Metric), Vec<f64>>;

/// Runs the benchmark and returns the report.
pub(crate) async fn measure(options: &Options, binaries: &Path) -> Result<String> {
    let (rounds, seconds, keys) = (options.rounds, options.seconds, options.keys);
    let task = format!("bench --kubernetes --rounds {rounds} --seconds {seconds} --keys {keys}");
    let mut text = format!(
        "{}- load: three nodes, {keys} 16-byte keys with random values; medians of \
         {rounds} alternating runs of {seconds} s\n",
        conditions(&task, &options.systems(), binaries).await?
    );
    for (heading, uses_tls) in [("Without TLS", false), ("With mutual TLS", true)] {
        let mut samples = Samples::new();
        for value_bytes in [SMALL, LARGE] {
            println!("{heading}, {value_bytes}-byte values");
            let dataset = Dataset {
                first_key: 0,
                keys,
                value_bytes,
            };
            samples.extend(run_rows(options, binaries, uses_tls, dataset).await?);
        }
        let table = table(&samples)?;
        // A later run may fail.
        println!("{table}");
        write!(text, "\n### {heading}\n\n{table}")?;
    }
    Ok(text)
}

async fn run_rows(
    options: &Options,
    binaries: &Path,
    uses_tls: bool,
    dataset: Dataset,
) -> Result<Samples> {
    let mut clusters = Vec::new();
    for system in options.systems() {
        let cluster = Cluster::start(system, Layout::local(3), uses_tls, binaries).await?;
        let servers = cluster.servers();
        servers.load(dataset).await?;
        cluster.wait_until_idle().await?;
        clusters.push((system, cluster, servers));
    }
    let duration = Duration::from_secs_f64(options.seconds);
    let mut samples = Samples::new();
    for &(phase, value_bytes, _) in ROWS.iter().filter(|row| row.1 == dataset.value_bytes) {
        for (system, cluster, servers) in (0..options.rounds).flat_map(|_| &clusters) {
            let context = || format!("{}: {phase}", system.name());
            servers.warm_up(dataset).await.with_context(context)?;
            let metrics = measure_phase(*system, cluster, servers, phase, dataset, duration)
                .await
                .with_context(context)?;
            for (metric, value) in metrics {
                let key = (*system, phase, value_bytes, metric);
                samples.entry(key).or_default().push(value);
            }
            cluster.wait_until_idle().await?;
        }
    }
    Ok(samples)
}

fn table(samples: &Samples) -> Result<String> {
    let pair = |phase, value_bytes, metric| {
        let median = |system| {
            let values = samples.get(&(system, phase, value_bytes, metric))?;
            Some(median(values.iter().copied()))
        };
        (median(System::Etcd), median(System::Hstore))
    };
    let mut text = String::from(HEADER);
    for (phase, value_bytes, metric) in ROWS {
        let pair = |metric| pair(phase, value_bytes, metric);
        let (rate, cpu) = (pair(Metric::PerSecond), pair(Metric::Cpu));
        let rounds = |system| samples.get(&(system, phase, value_bytes, metric));
        let rounds = rounds(System::Etcd).zip(rounds(System::Hstore));
        let label = if metric == Metric::Cpu { "CPU " } else { "" };
        let range = rounds.map(|(etcd, hstore)| format!("{label}{}", range(etcd, hstore)));
        writeln!(
            text,
            "| {phase} | {value_bytes} | {} | {} | {} | {} |",
            compared(rate, 0),
            compared(cpu, 1),
            combined(pair(Metric::GeneratorCores), 1),
            range.as_deref().unwrap_or("-"),
        )?;
    }
    Ok(text)
}

/// Formats the lowest and the highest ratio hstore / etcd of any round.
fn range(etcd: &[f64], hstore: &[f64]) -> String {
    let ratios = || hstore.iter().zip(etcd).map(|(hstore, etcd)| hstore / etcd);
    let lowest = ratios().fold(f64::INFINITY, f64::min);
    format!("{lowest:.2} to {:.2}", ratios().fold(0.0, f64::max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_section_has_this_format() {
        let path = hstore_harness::shell::root().join(crate::document::PATH);
        let document = std::fs::read_to_string(path).unwrap();
        assert!(document.contains(HEADER), "rerun the benchmark");
    }

    #[test]
    fn rows_have_the_medians_and_the_range_of_the_rounds() {
        let sample = |system, phase, metric, values: &[f64]| {
            ((system, phase, SMALL, metric), values.to_vec())
        };
        let (etcd, hstore, rate) = (System::Etcd, System::Hstore, Metric::PerSecond);
        let text = table(&Samples::from([
            sample(etcd, plan::KEEP_ALIVE, rate, &[10.0, 90.0, 1.0]),
            sample(hstore, plan::KEEP_ALIVE, rate, &[30.0, 45.0, 8.0]),
            sample(hstore, plan::KEEP_ALIVE_MANY, rate, &[30.0]),
            sample(etcd, plan::WATCH, Metric::Cpu, &[10.0]),
            sample(hstore, plan::WATCH, Metric::Cpu, &[2.6]),
        ]))
        .unwrap();
        for (phase, end) in [
            (
                plan::KEEP_ALIVE,
                "| 10 | 30 | 3.00 | - | - | - | -, - | 0.50 to 8.00 |",
            ),
            (
                plan::KEEP_ALIVE_MANY,
                "| - | 30 | - | - | - | - | -, - | - |",
            ),
            (
                plan::WATCH,
                "| 10.0 | 2.6 | 0.26 | -, - | CPU 0.26 to 0.26 |",
            ),
        ] {
            let row = text.lines().find(|row| row.contains(&phase.to_string()));
            assert!(row.unwrap().ends_with(end), "{text}");
        }
    }
}
