//! `cargo xtask bench nodes`: finds the largest number of simulated Kubernetes nodes that hstore
//! and etcd each sustain within a latency limit.
//!
//! One cluster per store serves the whole search. Between runs, objects are added or deleted. The
//! stores take turns, so that a drift in the machine's speed affects both.

mod client;
mod model;
mod report;
mod run;
mod search;
mod simulation;
mod watcher;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::sleep;

use self::model::NODES_PER_NAMESPACE;
use self::report::Capacity;
use self::search::Search;
use self::simulation::{Outcome, Simulation};
use crate::markdown::LiveTable;
use crate::prepare::aging;
use crate::runner::Runner;
use crate::system::System;

/// The key formats support this number of nodes.
const NODES_LIMIT: u64 = 900_000;

/// A store may reject requests for a while after an overload.
const RESIZE_RETRIES: usize = 2;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The first node count of the search.
    #[arg(long, default_value_t = 8000, value_parser = parse_nodes)]
    nodes_first: u64,
    /// The largest node count to try. Each node adds 47 KB of values to every replica.
    #[arg(long, default_value_t = 80_000, value_parser = parse_nodes)]
    nodes_max: u64,
}

fn parse_nodes(text: &str) -> Result<u64> {
    let nodes: u64 = text.parse()?;
    ensure!(
        (1..=NODES_LIMIT).contains(&nodes) && nodes.is_multiple_of(NODES_PER_NAMESPACE),
        "expected a positive multiple of {NODES_PER_NAMESPACE}, up to {NODES_LIMIT}"
    );
    Ok(nodes)
}

/// The runner's duration is the measured time of each run before its compaction.
pub(crate) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let mut stores = Vec::new();
    let mut runs = LiveTable::new(report::RUN_LABELS);
    for &system in &runner.systems {
        stores.push(Store {
            system,
            simulation: Simulation::new(runner.start(system, 3).await?),
            search: Search::new(options.nodes_first, options.nodes_max),
            outcomes: BTreeMap::new(),
        });
    }
    while stores.iter().any(|store| store.search.next().is_some()) {
        for store in &mut stores {
            let result = store.step(runner.duration, &mut runs).await;
            result.context(store.system)?;
        }
    }
    let capacities: Vec<_> = stores.into_iter().map(Store::into_capacity).collect();
    let results = report::results(&capacities);
    Ok(format!(
        "- objects: {}\n\n{}",
        aging(),
        results.trim_start()
    ))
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
    async fn step(&mut self, duration: Duration, runs: &mut LiveTable) -> Result<()> {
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
        let outcome = simulation.run(duration).await;
        let outcome = outcome.with_context(|| format!("with {nodes} nodes"))?;
        runs.push(&report::row(self.system, &outcome));
        self.search.record(outcome.has_passed);
        self.outcomes.insert(nodes, outcome);
        simulation.cluster.wait_until_idle().await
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
