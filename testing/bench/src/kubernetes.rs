//! `cargo xtask bench operations`: compares hstore with etcd on the operations that Kubernetes
//! depends on, with and without TLS.
//!
//! Both clusters are loaded once per value size and transport. They then run alternately, so a drift in
//! the machine's speed affects both. A warm-up precedes every run, because the kernel may evict the
//! pages of an idle cluster.

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::compare::Quick;
use crate::layout::Layout;
use crate::markdown::{self, combined, compared};
use crate::operation::Dataset;
use crate::phase::{self, CPU, GENERATOR_CORES, Phase, RATE};
use crate::rounds::Rounds;
use crate::runner::Runner;
use crate::security::Security;
use crate::system::System;

const SMALL: usize = 256;
const LARGE: usize = 4096;

/// A list covers a range of this many keys.
const KEYS_MIN: u64 = 1000;

/// The phase and value size of each row, and the figure whose range it shows. Rows of one size run in
/// this order: reads precede writes, which add more history to the faster store, and leases outlive
/// their phase.
const ROWS: [(Phase, usize, &str); 11] = [
    (phase::GET, SMALL, RATE),
    (phase::GET, LARGE, RATE),
    (phase::LIST_PREFIX, SMALL, RATE),
    (phase::LIST_ALL, SMALL, RATE),
    (phase::LIST_ALL, LARGE, RATE),
    (phase::COMPARE_AND_SWAP, SMALL, RATE),
    (phase::COMPARE_AND_SWAP, LARGE, RATE),
    (phase::WATCH, SMALL, CPU),
    (phase::STEADY_PUT, SMALL, CPU),
    (phase::KEEP_ALIVE, SMALL, RATE),
    (phase::KEEP_ALIVE_MANY, SMALL, RATE),
];

const LABELS: &str = "operation | clients | value bytes | etcd /s | hstore /s | ratio | \
    etcd CPU µs | hstore CPU µs | ratio | generator cores: etcd, hstore | range";

/// The figures by store, phase and value size.
type Results = Rounds<(System, Phase, usize)>;

pub(crate) fn configure(runner: &mut Runner, quick: &Quick) -> Result<()> {
    let keys = runner.dataset.keys;
    ensure!(keys >= KEYS_MIN, "--keys must be at least {KEYS_MIN}");
    quick.configure(runner)
}

pub(crate) async fn measure(runner: &Runner, _: &Quick) -> Result<String> {
    let rounds = runner.rounds;
    let seconds = runner.duration.as_secs_f64();
    let keys = runner.dataset.keys;
    let mut text = format!(
        "- load: three nodes, {keys} 16-byte keys with random values; medians of {rounds} \
         alternating runs of {seconds} s\n"
    );
    for (heading, security) in [
        ("Without TLS", Security::Plaintext),
        ("With mutual TLS", Security::Tls),
    ] {
        let mut results = Results::new(rounds);
        for value_bytes in [SMALL, LARGE] {
            println!("{heading}, {value_bytes}-byte values");
            let dataset = Dataset::new(keys, value_bytes);
            run_rows(runner, security, dataset, &mut results).await?;
        }
        let table = table(&results);
        // A later run may fail.
        println!("{table}");
        write!(text, "\n### {heading}\n\n{table}")?;
    }
    Ok(text)
}

async fn run_rows(
    runner: &Runner,
    security: Security,
    dataset: Dataset,
    results: &mut Results,
) -> Result<()> {
    let mut clusters = Vec::new();
    let layout = Layout::local(3);
    for &system in &runner.systems {
        let cluster = Cluster::start(system, layout, security, &[], &runner.binaries).await?;
        clusters.push((system, cluster.load(dataset).await?, cluster));
    }
    for &(phase, value_bytes, _) in ROWS.iter().filter(|row| row.1 == dataset.value_bytes) {
        for (system, servers, cluster) in (0..runner.rounds).flat_map(|_| &clusters) {
            let context = || format!("{system}: {phase}");
            servers.warm_up(dataset).await.with_context(context)?;
            let running = phase.measure(cluster, servers, dataset, runner.duration);
            let figures = running.await.with_context(context)?;
            results.record((*system, phase, value_bytes), figures);
            cluster.wait_until_idle().await?;
        }
    }
    Ok(())
}

fn table(results: &Results) -> String {
    let rows = ROWS.map(|(phase, value_bytes, label)| {
        let cases = System::ALL.map(|system| (system, phase, value_bytes));
        let pair = |label| cases.map(|case| results.median(case, label));
        let rate = compared(pair(RATE), 0);
        let cpu = compared(pair(CPU), 1);
        let cores = combined(pair(GENERATOR_CORES), 1);
        let prefix = if label == CPU { "CPU " } else { "" };
        let range = match results.ratios(cases, label) {
            Some([lowest, _, highest]) => format!("{prefix}{lowest:.2} to {highest:.2}"),
            None => "-".to_owned(),
        };
        format!("{phase} | {value_bytes} | {rate} | {cpu} | {cores} | {range}")
    });
    markdown::table(LABELS, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::phase::{KEEP_ALIVE, KEEP_ALIVE_MANY, WATCH};
    use crate::rounds::figure;

    #[test]
    fn rows_have_the_medians_and_the_range_of_the_rounds() {
        let mut results = Results::new(3);
        for (system, phase, label, values) in [
            (System::Etcd, KEEP_ALIVE, RATE, [10.0, 90.0, 1.0]),
            (System::Hstore, KEEP_ALIVE, RATE, [30.0, 45.0, 8.0]),
            (System::Hstore, KEEP_ALIVE_MANY, RATE, [30.0; 3]),
            (System::Etcd, WATCH, CPU, [10.0; 3]),
            (System::Hstore, WATCH, CPU, [2.6; 3]),
        ] {
            let figures = values.map(|value| figure(label, 0, value));
            results.record((system, phase, SMALL), figures);
        }
        let text = table(&results);
        for (phase, end) in [
            (
                KEEP_ALIVE,
                "| 10 | 30 | 3.00 | - | - | - | -, - | 0.50 to 8.00 |",
            ),
            (KEEP_ALIVE_MANY, "| - | 30 | - | - | - | - | -, - | - |"),
            (WATCH, "| 10.0 | 2.6 | 0.26 | -, - | CPU 0.26 to 0.26 |"),
        ] {
            let row = text.lines().find(|row| row.contains(&phase.to_string()));
            assert!(row.unwrap().ends_with(end), "{text}");
        }
    }
}
