//! `cargo xtask bench basic`: benchmarks hstore and other stores in turn on the same machine.
//!
//! Invariants:
//! - All etcd-compatible systems get the same load generator, keys, values and phase order.
//! - Each reported value is the median over all rounds.
//! - If a system other than etcd or hstore fails, the failure is printed and the benchmark
//!   continues.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::etcd::{REQUEST_TIMEOUT, in_time};
use crate::generator::{Load, Pace, Servers};
use crate::layout::Layout;
use crate::markdown::{self, Pair, cell, combined, compared};
use crate::operation::{Dataset, KEY_BYTES, Operation};
use crate::phase::{self, CPU, P50, P99, Phase, RATE};
use crate::prepare::{OVERWRITE_DIVISOR, aging};
use crate::rounds::{Figure, Rounds, figure};
use crate::runner::Runner;
use crate::security::Security;
use crate::statistics::mib;
use crate::system::{CustomServer, System};

/// Number of clients that check that every node has the loaded keys.
const PROBE_CLIENTS: usize = 100;

const RESIDENT: &str = "resident memory of the largest node after bulk loading, MiB";
const AMPLIFICATION: &str = "write amplification across all nodes while bulk loading";
const FIRST_WRITE: &str = "startup to first acknowledged write, s";
const ALL_VOTERS: &str = "startup until all nodes are voters, s";
const RESTART: &str = "restart of all nodes to first acknowledged write, s";
const FAILOVER: &str = "leader killed to first acknowledged write, s";

/// The introduction to the table of a `--rival`.
const RIVAL_NOTE: &str = "\
This etcd-compatible server gets the same flags and load as etcd. Its durability was not
verified. A cluster size is omitted if the server failed to run it in any round.
A dash marks a failed or skipped measurement.";

/// Without a phase, the figures are those that are taken once per cluster.
type Results = Rounds<(System, Layout, Option<Phase>)>;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    quick: Quick,
    /// Also measure an etcd-compatible server that accepts etcd's flags. PATH must be the binary,
    /// not a wrapper script. May be repeated.
    #[arg(long = "rival", value_name = "NAME=PATH", value_parser = CustomServer::parse)]
    rivals: Vec<&'static CustomServer>,
    /// Measure only this cluster layout: `1`, `3` or `3-apart`. Updates no document.
    #[arg(long, value_parser = Layout::parse)]
    nodes: Option<Layout>,
    /// Run only phases whose table row contains this string, such as `put | 64`. This also selects
    /// the phases of `bench operations`. May be repeated. Updates no document.
    #[arg(long)]
    phase: Vec<String>,
    /// Use mutual TLS without authentication. Updates no document.
    #[arg(long, conflicts_with = "plaintext")]
    tls: bool,
}

#[derive(clap::Args)]
pub(crate) struct Quick {
    /// Run one short round with few keys as a smoke test. Updates no document.
    #[arg(long)]
    quick: bool,
}

impl Quick {
    pub(crate) fn configure(&self, runner: &mut Runner) -> Result<()> {
        ensure!(!runner.duration.is_zero(), "--seconds must be positive");
        if self.quick {
            runner.rounds = 1;
            runner.duration = runner.duration.min(Duration::from_millis(500));
            runner.dataset.keys = runner.dataset.keys.min(10_000);
            runner.section = None;
        }
        Ok(())
    }
}

impl Options {
    fn phases(&self, layout: Layout) -> Vec<Phase> {
        if self.phase.is_empty() {
            return phase::phases(layout);
        }
        let mut phases = phase::all_phases();
        phases.retain(|it| self.phase.iter().any(|part| it.to_string().contains(part)));
        phases
    }
}

pub(crate) fn configure(runner: &mut Runner, options: &Options) -> Result<()> {
    let rivals = &options.rivals;
    let names: BTreeSet<_> = rivals.iter().map(|rival| &rival.name).collect();
    ensure!(
        names.len() == rivals.len(),
        "each --rival needs its own name"
    );
    runner
        .systems
        .extend(rivals.iter().copied().map(System::Custom));
    let labels: Vec<_> = phase::all_phases().iter().map(Phase::to_string).collect();
    for part in &options.phase {
        ensure!(
            labels.iter().any(|label| label.contains(part)),
            "no phase contains `{part}`; the phases are:\n{}",
            labels.join("\n")
        );
    }
    if options.tls {
        runner.security = Security::Tls;
    }
    if options.tls || options.nodes.is_some() || !options.phase.is_empty() {
        runner.section = None;
    }
    options.quick.configure(runner)
}

/// Measures puts, gets and recovery on new clusters.
pub(crate) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let Runner {
        rounds, dataset, ..
    } = *runner;
    let mut results = Results::new(rounds);
    let mut systems = runner.systems.clone();
    let layouts = options.nodes.map_or(Layout::ALL.to_vec(), |it| vec![it]);
    for round in 1..=rounds {
        for &layout in &layouts {
            // Only etcd and hstore run with delayed links.
            for &system in systems
                .iter()
                .filter(|it| it.is_required() || !layout.is_delayed)
            {
                let case = format!("{system} with {layout} nodes");
                println!("round {round} of {rounds}: {case}");
                let run = measure_cluster(runner, options, round, (system, layout), &mut results);
                system.tolerate(run.await.context(case))?;
            }
        }
        systems.reverse();
    }
    let mut text = format!(
        "- load: {} 16-byte keys, {}-byte random values, {}; medians of {rounds} rounds, {} s per \
         phase\n\n{}\n### Memory, disk, startup and failover\n\n{}",
        dataset.keys,
        dataset.value_bytes,
        aging(),
        runner.duration.as_secs_f64(),
        phase_table(options, &results, System::Etcd, &layouts),
        cluster_table(&results),
    );
    for &rival in runner.systems.iter().filter(|it| !it.is_required()) {
        text += &rival_section(options, &results, rival)?;
    }
    Ok(text)
}

async fn measure_cluster(
    runner: &Runner,
    options: &Options,
    round: u32,
    (system, layout): (System, Layout),
    results: &mut Results,
) -> Result<()> {
    let dataset = runner.dataset;
    let whole = (system, layout, None);
    let seconds = |label, time: Duration| figure(label, 3, time.as_secs_f64());
    let mut cluster =
        Cluster::start(system, layout, runner.security, &[], &runner.binaries).await?;
    // A single client uses the first address, which must have the same role in etcd and hstore.
    let leader = if system.is_required() {
        cluster.leader().await?
    } else {
        0
    };
    // Reading the counter syncs the whole file system, which is too slow for a run of single phases.
    let written_bytes = || {
        let written = options.phase.is_empty().then(|| cluster.written_bytes());
        written.transpose().map(Option::flatten)
    };
    let before = written_bytes()?;
    let mut servers = cluster.load_aged(dataset).await?;
    let puts = dataset.keys + dataset.keys / OVERWRITE_DIVISOR;
    let loaded = (puts * (KEY_BYTES + dataset.value_bytes as u64)) as f64;
    let written = before.zip(written_bytes()?);
    let amplification = written.map(|(before, after)| (after - before) as f64 / loaded);
    let first = (leader + round as usize) % layout.nodes;
    servers.addresses.rotate_left(first);
    wait_for_keys(&servers, dataset).await?;
    let figures = [
        figure(RESIDENT, 0, mib(cluster.resident_bytes()?)),
        figure(AMPLIFICATION, 2, amplification),
        seconds(FIRST_WRITE, cluster.first_write),
        seconds(ALL_VOTERS, cluster.all_voters),
    ];
    results.record(whole, figures);
    for phase in options.phases(layout) {
        let running = phase.measure(&cluster, &servers, dataset, runner.duration);
        match system.tolerate(running.await.context(phase))? {
            Some(figures) => results.record((system, layout, Some(phase)), figures),
            // Give up on an unresponsive system instead of timing out in every remaining phase.
            None => wait_for_keys(&servers, dataset).await?,
        }
    }
    if system.is_required() && options.phase.is_empty() {
        results.record(whole, [seconds(RESTART, cluster.restart().await?)]);
        if layout.nodes > 1 {
            results.record(whole, [seconds(FAILOVER, cluster.kill_leader().await?)]);
        }
    }
    Ok(())
}

/// Waits until every node serves the loaded keys. This rejects a system that does not replicate.
async fn wait_for_keys(servers: &Servers, dataset: Dataset) -> Result<()> {
    let pace = Pace::Closed(PROBE_CLIENTS);
    let start = Instant::now();
    let load = Load::new(Operation::Get, pace, dataset, Duration::ZERO);
    while let Err(error) = in_time(servers.drive(load)).await {
        if start.elapsed() > REQUEST_TIMEOUT {
            return Err(error.context("a node does not serve the loaded keys"));
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn pair(
    results: &Results,
    other: System,
    layout: Layout,
    phase: Option<Phase>,
    label: &str,
) -> Pair {
    [other, System::Hstore].map(|system| results.median((system, layout, phase), label))
}

/// Compares the throughput, latency and CPU time of `other` and hstore.
fn phase_table(options: &Options, results: &Results, other: System, layouts: &[Layout]) -> String {
    let mut rows = Vec::new();
    for &layout in layouts {
        for phase in options.phases(layout) {
            let pair = |label| pair(results, other, layout, Some(phase), label);
            if pair(RATE) != [None, None] {
                let rate = compared(pair(RATE), 0);
                let cpu = compared(pair(CPU), 1);
                let latency = [0, 1].map(|side| combined([pair(P50)[side], pair(P99)[side]], 2));
                let latency = latency.join(" | ");
                rows.push(format!("{layout} | {phase} | {rate} | {latency} | {cpu}"));
            }
        }
    }
    let labels = format!(
        "nodes | operation | clients | {other} /s | hstore /s | ratio | {other} p50, p99 ms | \
         hstore p50, p99 ms | {other} CPU µs | hstore CPU µs | ratio"
    );
    markdown::table(&labels, rows)
}

/// Compares the figures that are taken once per cluster.
fn cluster_table(results: &Results) -> String {
    let mut rows = Vec::new();
    for Figure {
        label, decimals, ..
    } in results.columns(|(.., phase)| phase.is_none())
    {
        for layout in Layout::ALL {
            let pair = pair(results, System::Etcd, layout, None, label);
            // Among these measures, latency between the nodes matters only for failover.
            if pair != [None, None] && (!layout.is_delayed || label == FAILOVER) {
                rows.push(format!("{label} | {layout} | {}", compared(pair, decimals)));
            }
        }
    }
    markdown::table("measure | nodes | etcd | hstore | ratio", rows)
}

/// Compares `rival` with hstore, in the layouts in which it completed a phase.
fn rival_section(options: &Options, results: &Results, rival: System) -> Result<String> {
    let mut layouts = Layout::ALL.to_vec();
    layouts.retain(|&layout| {
        let rate = |phase| results.median((rival, layout, Some(phase)), RATE);
        options.phases(layout).into_iter().find_map(rate).is_some()
    });
    if layouts.is_empty() {
        return Ok(String::new());
    }
    let table = phase_table(options, results, rival, &layouts);
    let mut text = format!("\n## Compared with {rival}\n\n{RIVAL_NOTE}\n\n{table}\n");
    for layout in layouts {
        let [own, hstore] = pair(results, rival, layout, None, RESIDENT).map(|it| cell(it, 0));
        writeln!(
            text,
            "- resident memory of the largest node of {layout} with all keys: {rival} {own} MiB, \
             hstore {hstore} MiB"
        )?;
    }
    Ok(text)
}

#[test]
fn comparison_includes_only_measured_layouts() {
    let line = "bench basic --phase put --rival mine=src/main.rs";
    let matches = crate::cli::tests::parse_line(line).unwrap().matches;
    let options: Options = clap::FromArgMatches::from_arg_matches(&matches).unwrap();
    let rival = System::Custom(options.rivals[0]);
    let [one, three, _] = Layout::ALL;
    let mut results = Results::new(1);
    results.record((rival, one, None), [figure(RESIDENT, 0, 70.0)]);
    assert_eq!(rival_section(&options, &results, rival).unwrap(), "");
    let hstore = System::Hstore;
    let phase = Some(options.phases(one)[1]);
    for (system, layout, rate) in [(rival, one, 2.0), (hstore, one, 3.0), (hstore, three, 4.0)] {
        results.record((system, layout, phase), [figure(RATE, 0, rate)]);
    }
    let text = rival_section(&options, &results, rival).unwrap();
    assert!(text.contains("| 1 | put | 64 | 2 | 3 | 1.50 |"), "{text}");
    assert!(text.contains("of 1 with all keys: mine 70 MiB, hstore - MiB"));
    assert!(!text.contains("| 3 | put") && !text.contains("node of 3"));
}
