//! Measures the voters' put rate and disk use while their replica is slow, frozen or dead.
//!
//! Invariant: a run has no result unless the replica catches up afterwards.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Result;
use hstore_harness::fleet::StartMode;
use tokio::time::sleep;

use super::{KEYS, Members, VOTERS, puts};
use crate::cluster::Cluster;
use crate::generator::{Load, Pace};
use crate::operation::{Dataset, Operation};
use crate::rounds::{Figure, figure};
use crate::runner::Runner;
use crate::statistics::sample_during;

const REPLICA: usize = VOTERS;
const CLIENTS: usize = 64;
const PERIODS: u32 = 2;

/// Large enough to fill the log several times with the default settings.
const VALUE_BYTES: usize = 4096;

/// A slow replica runs for a twentieth of the time.
const SLOW_PAUSE: Duration = Duration::from_millis(190);
const SLOW_TURN: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ReplicaState {
    /// The cluster has no replica.
    None,
    Healthy,
    Slow,
    Frozen,
    Dead,
}

impl ReplicaState {
    pub(super) const ALL: [ReplicaState; 5] = [
        ReplicaState::None,
        ReplicaState::Healthy,
        ReplicaState::Slow,
        ReplicaState::Frozen,
        ReplicaState::Dead,
    ];

    /// Returns only an error.
    async fn inject(self, cluster: &Cluster) -> Result<()> {
        let replica = || cluster.fleet.node(REPLICA);
        match self {
            ReplicaState::None | ReplicaState::Healthy => {}
            ReplicaState::Slow => loop {
                replica().pause()?;
                sleep(SLOW_PAUSE).await;
                replica().unpause()?;
                sleep(SLOW_TURN).await;
            },
            ReplicaState::Frozen => replica().pause()?,
            ReplicaState::Dead => replica().kill(),
        }
        std::future::pending().await
    }

    async fn heal(self, cluster: &Cluster) -> Result<()> {
        match self {
            ReplicaState::None => return Ok(()),
            ReplicaState::Healthy => {}
            ReplicaState::Slow | ReplicaState::Frozen => cluster.fleet.node(REPLICA).unpause()?,
            ReplicaState::Dead => cluster.fleet.node(REPLICA).start(&StartMode::Start)?,
        }
        cluster.wait_for_replica(REPLICA).await
    }
}

impl fmt::Display for ReplicaState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

pub(super) async fn measure(runner: &Runner, state: ReplicaState) -> Result<Vec<Figure>> {
    let members = Members::with_replicas((state != ReplicaState::None).into());
    let cluster = members.start(None, runner).await?;
    let mut voters = cluster.servers();
    voters.addresses.truncate(VOTERS);
    let pace = Pace::Closed(CLIENTS);
    let dataset = Dataset::new(KEYS, VALUE_BYTES);
    let load = Load::new(Operation::Put, pace, dataset, runner.duration);
    let mut disk_bytes = 0_u64;
    let mut wal_bytes = 0;
    let observe = || {
        for index in 0..VOTERS {
            let usage = cluster.disk_usage(index)?;
            disk_bytes = disk_bytes.max(usage.values().sum());
            wal_bytes = usage["wal"].max(wal_bytes);
        }
        Ok(())
    };
    let writing = puts::run(&cluster, &voters, load, PERIODS);
    let puts = tokio::select! {
        Err(error) = state.inject(&cluster) => return Err(error),
        puts = sample_during(writing, puts::POLL_INTERVAL, observe) => puts?,
    };
    let start = Instant::now();
    state.heal(&cluster).await?;
    let mib = |bytes: u64| (bytes >> 20) as f64;
    let written_bytes = puts.count() * VALUE_BYTES as u64;
    Ok(puts.figures(&[
        figure("values written, MiB", 0, mib(written_bytes)),
        figure("peak disk, MiB", 0, mib(disk_bytes)),
        figure("peak WAL, MiB", 0, mib(wal_bytes)),
        figure("catch-up, s", 1, start.elapsed().as_secs_f64()),
    ]))
}
