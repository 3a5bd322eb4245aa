//! `cargo xtask bench-replicas`: measures the load that replicas add to the voters, and the load
//! that they take over. docs/benchmarks.md describes the method.
//!
//! Invariant: each run gets a new cluster, and every other round reverses the order of the runs.

mod faults;
mod puts;
mod report;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use hstore_harness::process;

use self::faults::ReplicaState;
use self::report::{Sample, Table};
use crate::cluster::Cluster;
use crate::document;
use crate::generator::{Load, Pace};
use crate::layout::Layout;
use crate::operation::{Dataset, Operation};
use crate::setup::Comparison;
use crate::system::System;
use crate::watch::{self, Streams, Watchers};

const VOTERS: usize = 3;
const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 512;

/// This is two clients for each connection to 24 nodes.
const CLIENTS: usize = 192;

/// The puts per second while clients watch. etcd must keep up with the events on two cores.
const WATCHED_RATE: u32 = 40;
const WATCHED_SNAPSHOT_PUTS: u32 = 150;
const WATCHED_KEYS: [u64; 2] = [1000, 10];
const WATCH_CONNECTIONS: usize = 96;

/// Options of `bench-replicas`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of rounds to take the median of.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of a period of puts, in seconds. Periods repeat until the leader takes a snapshot.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of nodes in the large clusters.
    #[arg(long, default_value_t = 24, value_parser = value_parser!(u8).range(4..=48))]
    nodes: u8,
    /// Number of watchers, a multiple of 1000.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1000..))]
    watchers: u64,
    /// Approximate number of puts between snapshots while cluster sizes are compared.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(128..))]
    snapshot_puts: u32,
    #[command(flatten)]
    comparison: Comparison,
}

impl Options {
    fn puts(&self, pace: Pace, keys: u64, value_bytes: usize) -> Load {
        Load {
            operation: Operation::Put,
            pace,
            dataset: Dataset {
                first_key: 0,
                keys,
                value_bytes,
            },
            duration: Duration::from_secs(self.seconds),
        }
    }
}

/// The members of a cluster. The voters have the lowest indexes.
#[derive(Clone, Copy, PartialEq)]
struct Members {
    system: System,
    voters: usize,
    replicas: usize,
}

impl Members {
    fn with_voters(system: System, voters: usize) -> Members {
        Members {
            system,
            voters,
            replicas: 0,
        }
    }

    fn with_replicas(replicas: usize) -> Members {
        Members {
            replicas,
            ..Members::with_voters(System::Hstore, VOTERS)
        }
    }

    /// Without `snapshot_puts`, the nodes take snapshots at their default interval.
    async fn start(self, snapshot_puts: Option<u32>, binaries: &Path) -> Result<Cluster> {
        let flag = snapshot_puts.map(|puts| match self.system {
            System::Hstore => format!("--snapshot-log-bytes={}", puts as usize * VALUE_BYTES),
            _ => format!("--snapshot-count={puts}"),
        });
        let (layout, flags) = (Layout::local(self.voters), flag.as_slice());
        let mut cluster =
            Cluster::start_with_flags(self.system, layout, false, flags, binaries).await?;
        for _ in 0..self.replicas {
            cluster.join_replica(flags).await?;
        }
        Ok(cluster)
    }
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} | {} | {}",
            self.system.name(),
            self.voters,
            self.replicas
        )
    }
}

/// The nodes that the watchers connect to, and the number of watchers that receive each put.
#[derive(Clone, Copy, PartialEq)]
struct Placement {
    members: Members,
    is_on_replicas: bool,
    watchers_per_key: u64,
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = if self.is_on_replicas {
            "replicas"
        } else {
            "voters"
        };
        write!(f, "{} | {} | {nodes}", self.watchers_per_key, self.members)
    }
}

/// Runs the benchmark and publishes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let Options {
        rounds,
        seconds,
        nodes,
        watchers,
        snapshot_puts,
        ref comparison,
    } = *options;
    ensure!(
        watchers.is_multiple_of(1000),
        "--watchers must be a multiple of 1000"
    );
    process::raise_open_file_limit()?;
    let task = format!(
        "bench-replicas --rounds {rounds} --seconds {seconds} --nodes {nodes} --watchers {watchers} \
         --snapshot-puts {snapshot_puts}"
    );
    comparison.publish("replicas", &task, async |systems, binaries| {
        let cases = sizes(nodes.into())
            .into_iter()
            .filter(|it| systems.contains(&it.system));
        let run = async |members| measure_size(options, members, binaries).await;
        let sizes = Table::measure(rounds, cases, run).await?;
        let cases = placements(watchers).filter(|it| systems.contains(&it.members.system));
        let run = async |placement| measure_watchers(options, placement, binaries).await;
        let watches = Table::measure(rounds, cases, run).await?;
        let mut text = sizes.render("Cluster size", "store | voters | replicas")?;
        text += &watches.render(
            "Watchers",
            "watchers per key | store | voters | replicas | watchers on",
        )?;
        if systems.contains(&System::Hstore) {
            let run = async |state| faults::measure(options, state, binaries).await;
            let faults = Table::measure(rounds, ReplicaState::ALL, run).await?;
            text += &faults.render("A failing replica", "replica")?;
            let estimates = report::estimates(&sizes, &watches)?;
            comparison.report(document::SCALE_PATH, "replicas", &estimates)?;
        }
        Ok(text)
    })
}

fn sizes(nodes: usize) -> [Members; 5] {
    [
        Members::with_voters(System::Etcd, VOTERS),
        Members::with_voters(System::Hstore, VOTERS),
        Members::with_voters(System::Etcd, nodes),
        Members::with_voters(System::Hstore, nodes),
        Members::with_replicas(nodes - VOTERS),
    ]
}

fn placements(watchers: u64) -> impl Iterator<Item = Placement> {
    let cases = [
        (Members::with_voters(System::Etcd, VOTERS), false),
        (Members::with_replicas(0), false),
        (Members::with_replicas(VOTERS), false),
        (Members::with_replicas(VOTERS), true),
    ];
    WATCHED_KEYS.into_iter().flat_map(move |keys| {
        cases.map(|(members, is_on_replicas)| Placement {
            members,
            is_on_replicas,
            watchers_per_key: watchers / keys,
        })
    })
}

async fn measure_size(options: &Options, members: Members, binaries: &Path) -> Result<Sample> {
    let cluster = members.start(Some(options.snapshot_puts), binaries).await?;
    let (servers, load) = (
        cluster.servers(),
        options.puts(Pace::Closed(CLIENTS), KEYS, VALUE_BYTES),
    );
    servers.load(load.dataset).await?;
    let gets = Load {
        operation: Operation::Get,
        duration: load.duration / 2,
        ..load
    };
    let gets = servers.drive(gets).await.context("the gets failed")?;
    let before = cpu_seconds(&cluster)?;
    let puts = puts::run(&cluster, members, &servers, load, 1).await?;
    let leader_seconds = cpu_seconds(&cluster)?[puts.leader] - before[puts.leader];
    Ok(puts.sample(&[
        (
            report::LEADER_CPU,
            1,
            leader_seconds * 1e6 / puts.count() as f64,
        ),
        ("gets /s", 0, gets.operations as f64 / gets.seconds),
        (
            "get p99, ms",
            1,
            gets.latency.value_at_quantile(0.99) as f64 / 1000.0,
        ),
    ]))
}

async fn measure_watchers(
    options: &Options,
    placement: Placement,
    binaries: &Path,
) -> Result<Sample> {
    let Placement {
        members,
        is_on_replicas,
        watchers_per_key,
    } = placement;
    let cluster = members.start(Some(WATCHED_SNAPSHOT_PUTS), binaries).await?;
    let mut voters = cluster.servers();
    let replicas = voters.addresses.split_off(VOTERS);
    let nodes = if is_on_replicas {
        &replicas
    } else {
        &voters.addresses
    };
    let endpoints: Vec<_> = nodes.iter().cycle().take(WATCH_CONNECTIONS).collect();
    let request = |number| watch::request(number / watchers_per_key, true, 0);
    let mut watchers = Watchers::open(
        &voters,
        &endpoints,
        options.watchers,
        Streams::Shared,
        request,
    )
    .await?;
    let load = options.puts(
        Pace::Open(WATCHED_RATE),
        options.watchers / watchers_per_key,
        VALUE_BYTES,
    );
    let before = cpu_seconds(&cluster)?;
    let puts = puts::run(&cluster, members, &voters, load, 1).await?;
    let events = puts.count() * watchers_per_key;
    watchers.wait_for(events).await?;
    let after = cpu_seconds(&cluster)?;
    let cores = || {
        after
            .iter()
            .zip(&before)
            .map(|(after, before)| (after - before) / puts.seconds)
    };
    Ok(puts.sample(&[
        (report::EVENTS, 0, events as f64 / puts.seconds),
        ("voters' cores", 3, cores().take(VOTERS).sum()),
        // An empty sum is negative zero.
        (
            report::REPLICA_CORES,
            3,
            cores().skip(VOTERS).sum::<f64>().abs(),
        ),
    ]))
}

fn cpu_seconds(cluster: &Cluster) -> Result<Vec<f64>> {
    Ok(cluster.sample(process::Process::cpu_seconds)?.collect())
}
