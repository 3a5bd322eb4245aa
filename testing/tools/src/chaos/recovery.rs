//! Heals the cluster after fault injection and checks that all nodes serve requests and converge.
//!
//! A healthy node completes each step within seconds. The timeouts allow for busy machines.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use hstore_check::history::{Call, ClientId};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_harness::fleet::POLL_INTERVAL;
use hstore_workload::{grpc, kv};
use tokio::time::sleep;

use super::load::{self, KEYS, LEASED_KEYS};
use super::nemesis::World;
use super::users::Connector;

const HEAL_TIMEOUT: Duration = Duration::from_mins(1);
/// Number of writes, and of reads, that each node must serve within `SERVE_TIMEOUT`.
const REQUESTS_MIN: u64 = 10;
const SERVE_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ResourceUsage {
    pub(super) resident_bytes: u64,
    /// Open files and sockets, excluding WAL segments.
    pub(super) fds: usize,
    /// Open WAL segments: one per start since the last purge, plus one per full segment.
    pub(super) segments: usize,
}

/// Clears all network faults, restarts exited nodes, and waits until the cluster is healthy.
pub(super) async fn heal(world: &World) -> Result<()> {
    world.fleet.proxy.links().clear_rules();
    let start = Instant::now();
    loop {
        world.restart_exited().await?;
        if world.fleet.is_healthy().await {
            return Ok(());
        }
        if start.elapsed() > HEAL_TIMEOUT {
            let tails = world.fleet.log_tails().await;
            bail!(
                "the cluster is unhealthy {HEAL_TIMEOUT:?} after all faults were cleared\n{tails}"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the resource usage of each node.
pub(super) async fn measure(world: &World) -> Result<Vec<ResourceUsage>> {
    let mut usage = Vec::new();
    for slot in &world.fleet.nodes {
        let node = slot.lock().await;
        let process = node.process().context("a node is not running")?;
        let (segments, fds) = process.open_fds("wal")?;
        usage.push(ResourceUsage {
            resident_bytes: process.resident_bytes()?,
            fds,
            segments,
        });
    }
    Ok(usage)
}

/// Checks that every node serves writes and reads, and records them in the history.
pub(super) async fn check_serving(world: &World, clients: u64) -> Result<()> {
    for (index, node) in world.fleet.connections.iter().enumerate() {
        let client = load::pinned(node, ClientId(clients + 1 + index as u64), REQUEST_TIMEOUT);
        let start = Instant::now();
        let mut writes = 0;
        let mut reads = 0;
        let mut attempts = 0;
        while writes < REQUESTS_MIN || reads < REQUESTS_MIN {
            attempts += 1;
            let key = Bytes::from_static(KEYS[attempts as usize % KEYS.len()].as_bytes());
            let call = if writes < REQUESTS_MIN {
                Call::Put(kv::put(key, world.recorder.unique_value()))
            } else {
                kv::read(KeyRange::One(key))
            };
            match client.record(&world.recorder, &call).await {
                Ok(_) if call.may_write() => writes += 1,
                Ok(_) => reads += 1,
                Err(code) if start.elapsed() > SERVE_TIMEOUT => {
                    bail!(
                        "n{} served only {writes} writes and {reads} reads in {SERVE_TIMEOUT:?}; \
                         last error: {code}",
                        index + 1
                    );
                }
                Err(_transient) => sleep(POLL_INTERVAL).await,
            }
        }
    }
    Ok(())
}

/// Records a final write to each of `KEYS` and `LEASED_KEYS`, and returns their revisions.
pub(super) async fn write_final_values(
    world: &World,
    client: ClientId,
    connector: &Connector,
) -> Result<Vec<(Bytes, Revision)>> {
    let writer = connector.workload_client()?;
    let start = Instant::now();
    let mut writes = Vec::new();
    for key in KEYS.into_iter().chain(LEASED_KEYS) {
        let key = Bytes::from_static(key.as_bytes());
        loop {
            let call = Call::Put(kv::put(key.clone(), world.recorder.unique_value()));
            let send = grpc::send(&writer, &call);
            match world.recorder.record(client, &call, send).await {
                Ok((revision, _)) => {
                    writes.push((key, revision));
                    break;
                }
                Err(code) if start.elapsed() > SERVE_TIMEOUT => {
                    bail!("a final write failed on the healed cluster; last error: {code}");
                }
                Err(_transient) => sleep(POLL_INTERVAL).await,
            }
        }
    }
    Ok(writes)
}

/// Waits until all nodes have the same applied index, then compares their state hashes.
pub(super) async fn converge(world: &World) -> Result<()> {
    let start = Instant::now();
    loop {
        let statuses = world.fleet.statuses().await;
        let states: Option<Vec<(u64, u64)>> = statuses
            .into_iter()
            .map(|status| {
                let status = status?;
                Some((status.log?.applied_index, status.store?.state_hash))
            })
            .collect();
        if let Some(states) = &states
            && states.iter().all(|(index, _)| *index == states[0].0)
        {
            if states.iter().any(|(_, hash)| *hash != states[0].1) {
                bail!("state hashes differ at the same applied index: {states:x?}");
            }
            return Ok(());
        }
        if start.elapsed() > CONVERGE_TIMEOUT {
            bail!("applied indexes did not converge within {CONVERGE_TIMEOUT:?}: {states:?}");
        }
        sleep(POLL_INTERVAL).await;
    }
}
