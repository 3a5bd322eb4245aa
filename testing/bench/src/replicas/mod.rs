//! `cargo xtask bench replicas`: measures the load that replicas add to the voters, and the load
//! that they take over. docs/benchmarks.md describes the method.
//!
//! Invariant: each run gets a new cluster, and every other round reverses the order of the runs.

mod faults;
mod puts;
mod report;

use std::fmt;

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use hstore_harness::process;

use self::faults::ReplicaState;
use self::report::{EVENTS, LEADER_CPU, REPLICA_CORES};
use crate::cluster::Cluster;
use crate::generator::{Load, Pace};
use crate::layout::Layout;
use crate::operation::{Dataset, Operation};
use crate::rounds::{Figure, Rounds, figure};
use crate::runner::Runner;
use crate::statistics::millis;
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

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of nodes in the large clusters.
    #[arg(long, default_value_t = 24, value_parser = value_parser!(u8).range(4..=48))]
    nodes: u8,
    /// Number of watchers, a multiple of 1000.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1000..))]
    watchers: u64,
    /// Approximate number of puts between snapshots while cluster sizes are compared.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(128..))]
    snapshot_puts: u32,
}

pub(crate) fn configure(_: &mut Runner, options: &Options) -> Result<()> {
    let is_valid = options.watchers.is_multiple_of(1000);
    ensure!(is_valid, "--watchers must be a multiple of 1000");
    Ok(())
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
    async fn start(self, snapshot_puts: Option<u32>, runner: &Runner) -> Result<Cluster> {
        let flag = snapshot_puts.map(|puts| match self.system {
            System::Hstore => format!("--snapshot-log-bytes={}", puts as usize * VALUE_BYTES),
            _ => format!("--snapshot-count={puts}"),
        });
        let layout = Layout::local(self.voters);
        let flags = flag.as_slice();
        let mut cluster = Cluster::start(
            self.system,
            layout,
            runner.security,
            flags,
            &runner.binaries,
        )
        .await?;
        for _ in 0..self.replicas {
            cluster.join_replica(flags).await?;
        }
        Ok(cluster)
    }
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} | {} | {}", self.system, self.voters, self.replicas)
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

/// The runner's duration is that of a period of puts.
pub(crate) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    process::raise_open_file_limit()?;
    let is_selected = |members: &Members| runner.systems.contains(&members.system);
    let cases = sizes(options.nodes.into()).into_iter().filter(is_selected);
    let run = async |members| measure_size(runner, options, members).await;
    let sizes = Rounds::alternate(runner.rounds, cases, run).await?;
    let cases = placements(options.watchers).filter(|it| is_selected(&it.members));
    let run = async |placement| measure_watchers(runner, options, placement).await;
    let watches = Rounds::alternate(runner.rounds, cases, run).await?;
    let mut text = format!(
        "### Cluster size\n\n{}\n### Watchers\n\n{}",
        sizes.table("store | voters | replicas"),
        watches.table("watchers per key | store | voters | replicas | watchers on"),
    );
    if runner.systems.contains(&System::Hstore) {
        let run = async |state| faults::measure(runner, state).await;
        let faults = Rounds::alternate(runner.rounds, ReplicaState::ALL, run).await?;
        text += "\n### A failing replica\n\n";
        text += &faults.table("replica");
        let estimates = report::estimates(&sizes, &watches)?;
        println!("\n{estimates}");
    }
    Ok(text)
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

async fn measure_size(runner: &Runner, options: &Options, members: Members) -> Result<Vec<Figure>> {
    let cluster = members.start(Some(options.snapshot_puts), runner).await?;
    let servers = cluster.servers();
    let dataset = Dataset::new(KEYS, VALUE_BYTES);
    let load = |operation, duration| Load::new(operation, Pace::Closed(CLIENTS), dataset, duration);
    servers.load(dataset).await?;
    let gets = load(Operation::Get, runner.duration / 2);
    let gets = servers.drive(gets).await.context("the gets failed")?;
    let before = cpu_seconds(&cluster)?;
    let puts = puts::run(&cluster, &servers, load(Operation::Put, runner.duration), 1).await?;
    let leader_seconds = cpu_seconds(&cluster)?[puts.leader] - before[puts.leader];
    Ok(puts.figures(&[
        figure(LEADER_CPU, 1, leader_seconds * 1e6 / puts.count() as f64),
        figure("gets /s", 0, gets.rate()),
        figure("get p99, ms", 1, millis(&gets.latency, 0.99)),
    ]))
}

async fn measure_watchers(
    runner: &Runner,
    options: &Options,
    placement: Placement,
) -> Result<Vec<Figure>> {
    let members = placement.members;
    let count = options.watchers;
    let per_key = placement.watchers_per_key;
    let cluster = members.start(Some(WATCHED_SNAPSHOT_PUTS), runner).await?;
    let mut voters = cluster.servers();
    let replicas = voters.addresses.split_off(VOTERS);
    let nodes = if placement.is_on_replicas {
        &replicas
    } else {
        &voters.addresses
    };
    let endpoints: Vec<_> = nodes.iter().cycle().take(WATCH_CONNECTIONS).collect();
    let request = |number| watch::request(number / per_key, true);
    let mut watchers = Watchers::open(&voters, &endpoints, count, Streams::Shared, request).await?;
    let pace = Pace::Open(WATCHED_RATE);
    let dataset = Dataset::new(count / per_key, VALUE_BYTES);
    let load = Load::new(Operation::Put, pace, dataset, runner.duration);
    let before = cpu_seconds(&cluster)?;
    let puts = puts::run(&cluster, &voters, load, 1).await?;
    let events = puts.count() * per_key;
    watchers.wait_for_puts(events).await?;
    let used = cpu_seconds(&cluster)?.into_iter().zip(before);
    let cores = used.map(|(after, before)| (after - before) / puts.seconds);
    Ok(puts.figures(&[
        figure(EVENTS, 0, events as f64 / puts.seconds),
        figure("voters' cores", 3, cores.clone().take(VOTERS).sum::<f64>()),
        // An empty sum is negative zero.
        figure(REPLICA_CORES, 3, cores.skip(VOTERS).sum::<f64>().abs()),
    ]))
}

fn cpu_seconds(cluster: &Cluster) -> Result<Vec<f64>> {
    Ok(cluster.sample(process::Process::cpu_seconds)?.collect())
}
