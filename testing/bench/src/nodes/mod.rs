//! `cargo xtask bench-nodes`: finds the largest number of simulated Kubernetes nodes that hstore and
//! etcd each sustain within a latency limit.
//!
//! One cluster per store serves the whole search. Between runs, objects are added or deleted. The
//! stores take turns, so that a drift in the machine's speed affects both.

mod client;
mod model;
pub(crate) mod report;
mod run;
mod search;
mod simulation;
mod watcher;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::sleep;

use self::model::NODES_PER_NAMESPACE;
use self::report::Capacity;
use self::search::Search;
use self::simulation::{Outcome, Simulation};
use crate::cluster::Cluster;
use crate::layout::Layout;
use crate::setup::Comparison;
use crate::system::System;

/// The key formats support this number of nodes.
const NODES_LIMIT: u64 = 900_000;

/// A store may reject requests for a while after an overload.
const RESIZE_RETRIES: usize = 2;

/// Options of `bench-nodes`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Measured time of each run before its compaction, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=290))]
    seconds: u64,
    /// The first node count of the search.
    #[arg(long, default_value_t = 8000, value_parser = parse_nodes)]
    nodes_first: u64,
    /// The largest node count to try. Each node adds 47 KB of values to every replica.
    #[arg(long, default_value_t = 80_000, value_parser = parse_nodes)]
    nodes_max: u64,
    #[command(flatten)]
    comparison: Comparison,
}

fn parse_nodes(text: &str) -> Result<u64> {
    let nodes: u64 = text.parse()?;
    ensure!(
        (1..=NODES_LIMIT).contains(&nodes) && nodes.is_multiple_of(NODES_PER_NAMESPACE),
        "expected a positive multiple of {NODES_PER_NAMESPACE}, up to {NODES_LIMIT}"
    );
    Ok(nodes)
}

/// Runs the benchmark and writes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let command = format!(
        "bench-nodes --seconds {} --nodes-first {} --nodes-max {}",
        options.seconds, options.nodes_first, options.nodes_max
    );
    let measure = async |systems: &[System], binaries: &Path| {
        println!("{}", report::RUN_HEADER);
        let mut stores = Vec::new();
        for &system in systems {
            let cluster = Cluster::start(system, Layout::local(3), false, binaries).await?;
            stores.push(Store {
                system,
                simulation: Simulation::new(cluster),
                search: Search::new(options.nodes_first, options.nodes_max),
                outcomes: BTreeMap::new(),
            });
        }
        while stores.iter().any(|store| store.search.next().is_some()) {
            for store in &mut stores {
                store.step(options).await.context(store.system.name())?;
            }
        }
        let capacities: Vec<_> = stores.into_iter().map(Store::into_capacity).collect();
        report::results(&capacities)
    };
    let comparison = &options.comparison;
    comparison.publish("nodes", &command, measure)
}

/// One store and the state of its search.
struct Store {
    system: System,
    simulation: Simulation,
    search: Search,
    /// The last run with each node count.
    outcomes: BTreeMap<u64, Outcome>,
}

impl Store {
    /// Does the next run, unless the search is complete.
    async fn step(&mut self, options: &Options) -> Result<()> {
        let Some(nodes) = self.search.next() else {
            return Ok(());
        };
        let simulation = &mut self.simulation;
        let mut resized = simulation.resize(nodes).await;
        for _ in 0..RESIZE_RETRIES {
            let Err(error) = &resized else { break };
            println!("retrying to load {nodes} nodes: {error:#}");
            sleep(Duration::from_secs(5)).await;
            resized = simulation.resize(nodes).await;
        }
        resized.with_context(|| format!("cannot load {nodes} nodes"))?;
        let outcome = simulation.run(Duration::from_secs(options.seconds)).await;
        let outcome = outcome.with_context(|| format!("with {nodes} nodes"))?;
        println!("{}", report::row(self.system, &outcome));
        self.search.record(outcome.has_passed);
        self.outcomes.insert(nodes, outcome);
        simulation.wait_until_idle().await
    }

    fn into_capacity(mut self) -> Capacity {
        let (passed, failed) = self.search.bounds();
        Capacity {
            system: self.system,
            passed: self.outcomes.remove(&passed),
            failed: failed.and_then(|nodes| self.outcomes.remove(&nodes)),
        }
    }
}
