//! Implements each fault: selects a target, applies the fault and reverts it.
//!
//! Invariant: when an injection returns, its network rules are removed, paused processes are
//! resumed, disk space is freed and killed nodes are restarted. An error aborts the run.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use hstore_harness::disk::cut_power;
use hstore_harness::fleet::{Fleet, Node, POLL_INTERVAL};
use hstore_links::{Break, LinkFault, between};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep};

use super::fault::Fault;
use super::nemesis::{Outcome, World};
use super::schedule::Injection;
use super::{demotion, progress};

/// How long an injection holds a restarted node while waiting for it to rejoin.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(3);
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take to exit after a disk failure.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node keeps a peer connection on which nothing arrives.
const PEER_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a node that no other injection holds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

type NodeGuard = OwnedMutexGuard<Node>;

/// Applies a fault and reverts it after its duration.
pub(super) async fn run(world: &World, injection: &Injection) -> Result<Outcome> {
    let shared = world.exclusion.read().await;
    match injection.fault {
        Fault::KillLeader | Fault::KillFollower => kill_one(world, injection).await,
        Fault::KillAll => kill_all(world, injection).await,
        Fault::PauseLeader | Fault::PauseFollower => pause(world, injection).await,
        Fault::RestartRolling => rolling_restart(world).await,
        Fault::MoveLeader => transfer(world, injection).await,
        Fault::PowerOne => power_one(world, injection).await,
        Fault::PowerAll => power_all(world, injection).await,
        Fault::DiskFull => disk_full(world, injection).await,
        Fault::SyncSlow => sync_slow(world, injection).await,
        Fault::SyncFails => sync_fails(world, injection).await,
        Fault::NetCut
        | Fault::NetOneWay
        | Fault::NetDelay
        | Fault::NetReset
        | Fault::NetHalfOpen
        | Fault::NetIsolate => network(world, injection).await,
        Fault::Replace => replace(world, injection).await,
        Fault::Clock => clock(world, injection).await,
        Fault::HangLeader | Fault::HangFollower | Fault::SlowLeader | Fault::FreezeLeader => {
            drop(shared);
            let _alone = world.exclusion.write().await;
            progress::inject(world, injection).await
        }
        Fault::Demote => {
            drop(shared);
            let _alone = world.exclusion.write().await;
            Box::pin(demotion::inject(world, injection)).await
        }
    }
}

/// Returns the node's index in `Fleet::nodes`.
pub(super) fn index_of(node: &Node) -> usize {
    node.number() as usize - 1
}

/// Returns the advertised client addresses of the other nodes, responsive nodes first.
pub(super) async fn join_addresses(fleet: &Fleet, number: u32) -> Vec<SocketAddr> {
    let statuses = fleet.statuses().await;
    let mut others: Vec<(bool, SocketAddr)> = Vec::new();
    for (index, status) in statuses.iter().enumerate() {
        if index + 1 != number as usize {
            others.push((status.is_none(), fleet.endpoints[index]));
        }
    }
    others.sort_unstable();
    others.into_iter().map(|(_, address)| address).collect()
}

fn skipped(reason: &str) -> Outcome {
    Outcome::Skipped(reason.to_owned())
}

/// Locks any running member that no other injection holds, waiting up to `LOCK_TIMEOUT`.
async fn lock_any(world: &World, seed: u64) -> Option<NodeGuard> {
    let slots = &world.fleet.nodes;
    let count = slots.len() as u64;
    let start = Instant::now();
    loop {
        let locked = (0..count).find_map(|step| {
            let slot = &slots[((seed.wrapping_add(step)) % count) as usize];
            running_member(slot.clone().try_lock_owned().ok()?)
        });
        if locked.is_some() || start.elapsed() > LOCK_TIMEOUT {
            return locked;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn running_member(mut node: NodeGuard) -> Option<NodeGuard> {
    (node.is_running() && node.joined).then_some(node)
}

/// Locks the leader or a follower, waiting up to `LOCK_TIMEOUT`.
async fn lock_by_role(world: &World, want_leader: bool, seed: u64) -> Result<NodeGuard, Outcome> {
    let start = Instant::now();
    loop {
        let locked = try_lock_by_role(world, want_leader, seed).await;
        if locked.is_ok() || start.elapsed() > LOCK_TIMEOUT {
            return locked;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn try_lock_by_role(
    world: &World,
    want_leader: bool,
    seed: u64,
) -> Result<NodeGuard, Outcome> {
    let Some(leader) = wait_for_leader(world).await else {
        return Err(skipped("no leader"));
    };
    let slots = &world.fleet.nodes;
    let count = slots.len();
    let steps: Vec<usize> = if want_leader {
        vec![0]
    } else {
        let others = count - 1;
        let first = (seed % others as u64) as usize;
        (0..others).map(|n| 1 + (first + n) % others).collect()
    };
    let locked = steps.into_iter().find_map(|step| {
        let slot = slots[(leader + step) % count].clone();
        running_member(slot.try_lock_owned().ok()?)
    });
    locked.ok_or_else(|| skipped("target unavailable"))
}

/// Returns the leader's index, waiting up to `LEADER_TIMEOUT`.
async fn wait_for_leader(world: &World) -> Option<usize> {
    let start = Instant::now();
    loop {
        let leader = world.fleet.leader().await;
        if leader.is_some() || start.elapsed() > LEADER_TIMEOUT {
            return leader;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn lock_all(world: &World) -> Vec<NodeGuard> {
    let mut locked = Vec::new();
    for slot in &world.fleet.nodes {
        locked.push(slot.clone().lock_owned().await);
    }
    locked
}

/// Returns whether the node becomes a voter with a known leader in time. Its peers may be down.
async fn wait_for_join(world: &World, node: &mut Node, timeout: Duration) -> bool {
    let start = Instant::now();
    let connection = &world.fleet.connections[index_of(node)];
    while start.elapsed() < timeout {
        let status = connection.status().await;
        if status.is_some_and(|status| status.voter && status.leader != 0) {
            return true;
        }
        if !node.is_running() {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}

async fn kill_one(world: &World, injection: &Injection) -> Result<Outcome> {
    let want_leader = injection.fault == Fault::KillLeader;
    let mut node = match lock_by_role(world, want_leader, injection.seed).await {
        Ok(node) => node,
        Err(skip) => return Ok(skip),
    };
    node.kill();
    sleep(injection.duration).await;
    node.resume(&[])?;
    wait_for_join(world, &mut node, REJOIN_TIMEOUT).await;
    Ok(Outcome::Injected(1))
}

async fn kill_all(world: &World, injection: &Injection) -> Result<Outcome> {
    let mut nodes = lock_all(world).await;
    for node in &mut nodes {
        node.kill();
    }
    sleep(injection.duration).await;
    resume_all(world, nodes).await
}

async fn resume_all(world: &World, mut nodes: Vec<NodeGuard>) -> Result<Outcome> {
    let mut count = 0;
    for node in &mut nodes {
        if node.joined {
            node.resume(&[])?;
        } else {
            let peers = join_addresses(&world.fleet, node.number()).await;
            node.resume(&peers)?;
        }
        count += 1;
    }
    for node in &mut nodes {
        wait_for_join(world, node, REJOIN_TIMEOUT).await;
    }
    Ok(Outcome::Injected(count))
}

async fn pause(world: &World, injection: &Injection) -> Result<Outcome> {
    let want_leader = injection.fault == Fault::PauseLeader;
    let node = match lock_by_role(world, want_leader, injection.seed).await {
        Ok(node) => node,
        Err(skip) => return Ok(skip),
    };
    node.pause()?;
    sleep(injection.duration).await;
    node.unpause()?;
    Ok(Outcome::Injected(1))
}

async fn rolling_restart(world: &World) -> Result<Outcome> {
    let mut count = 0;
    for slot in &world.fleet.nodes {
        let Some(mut node) = running_member(slot.clone().lock_owned().await) else {
            continue;
        };
        if let Err(error) = node.stop().await {
            world
                .stats()
                .exits
                .push(format!("{error:#}\n{}", node.log_tail()));
        }
        node.resume(&[])?;
        wait_for_join(world, &mut node, REJOIN_TIMEOUT).await;
        count += 1;
    }
    Ok(Outcome::Injected(count))
}

async fn transfer(world: &World, injection: &Injection) -> Result<Outcome> {
    let Some(leader) = wait_for_leader(world).await else {
        return Ok(skipped("no leader"));
    };
    let count = world.fleet.nodes.len();
    let target = (leader + 1 + (injection.seed % (count as u64 - 1)) as usize) % count;
    let Some(to) = node_id(world, target).await else {
        return Ok(skipped("follower unreachable"));
    };
    match world.fleet.connections[leader].transfer(to).await {
        Ok(()) => Ok(Outcome::Injected(1)),
        Err(_error) => Ok(skipped("transfer rejected")),
    }
}

pub(super) async fn node_id(world: &World, index: usize) -> Option<u64> {
    let status = world.fleet.connections[index].status().await?;
    Some(status.member?.node_id)
}

async fn power_one(world: &World, injection: &Injection) -> Result<Outcome> {
    let Some(mut node) = lock_any(world, injection.seed).await else {
        return Ok(skipped("no node available"));
    };
    lose_power(&mut [&mut node])?;
    sleep(injection.duration).await;
    node.resume(&[])?;
    wait_for_join(world, &mut node, REJOIN_TIMEOUT).await;
    Ok(Outcome::Injected(1))
}

async fn power_all(world: &World, injection: &Injection) -> Result<Outcome> {
    let mut nodes = lock_all(world).await;
    lose_power(&mut nodes.iter_mut().map(|node| &mut **node).collect::<Vec<_>>())?;
    sleep(injection.duration).await;
    resume_all(world, nodes).await
}

/// Shuts down the file systems while the processes are still writing, then kills the processes.
fn lose_power(nodes: &mut [&mut Node]) -> Result<()> {
    tokio::task::block_in_place(|| {
        let disks: Vec<_> = nodes.iter().map(|node| &node.disk).collect();
        cut_power(&disks)?;
        for node in &mut *nodes {
            node.kill();
        }
        for node in nodes {
            node.disk.unmount()?;
            node.disk.mount()?;
        }
        Ok(())
    })
}

async fn disk_full(world: &World, injection: &Injection) -> Result<Outcome> {
    let Some(mut node) = lock_any(world, injection.seed).await else {
        return Ok(skipped("no node available"));
    };
    tokio::task::block_in_place(|| node.disk.fill())?;
    sleep(injection.duration / 2).await;
    // WAL files are preallocated, so restart the node to make it allocate space.
    node.kill();
    node.resume(&[])?;
    sleep(injection.duration / 2).await;
    node.disk.free_space()?;
    if !node.is_running() {
        node.resume(&[])?;
    }
    wait_for_join(world, &mut node, REJOIN_TIMEOUT).await;
    if !node.is_running() {
        // The node hit the full disk but exited only after space was freed.
        node.resume(&[])?;
    }
    Ok(Outcome::Injected(1))
}

async fn sync_slow(world: &World, injection: &Injection) -> Result<Outcome> {
    let Some(mut node) = lock_any(world, injection.seed).await else {
        return Ok(skipped("no node available"));
    };
    let micros = 20_000 + injection.seed % 480_000;
    node.trace(&format!("delay_enter={micros}"))?;
    sleep(injection.duration).await;
    node.untrace();
    Ok(Outcome::Injected(1))
}

async fn sync_fails(world: &World, injection: &Injection) -> Result<Outcome> {
    let Some(mut node) = lock_any(world, injection.seed).await else {
        return Ok(skipped("no node available"));
    };
    node.trace("error=EIO")?;
    let mut exited = node
        .exits_within(injection.duration.max(EXIT_TIMEOUT))
        .await;
    if !exited && node.saw_injected_error() {
        // The fsync may have failed only just now.
        exited = node.exits_within(3 * EXIT_TIMEOUT).await;
        ensure!(exited, "{} kept running after a failed fsync", node.name());
    }
    node.kill();
    node.resume(&[])?;
    wait_for_join(world, &mut node, REJOIN_TIMEOUT).await;
    Ok(if exited {
        Outcome::Injected(1)
    } else {
        skipped("no fsync during the fault")
    })
}

async fn network(world: &World, injection: &Injection) -> Result<Outcome> {
    let links = world.fleet.proxy.links();
    let count = world.fleet.nodes.len() as u32;
    let a = 1 + (injection.seed % u64::from(count)) as u32;
    let b = 1 + (a - 1 + 1 + (injection.seed / 64 % u64::from(count - 1)) as u32) % count;
    let rule = match injection.fault {
        Fault::NetReset | Fault::NetHalfOpen => {
            let half_open = injection.fault == Fault::NetHalfOpen;
            links.break_now(Break { a, b, half_open });
            if half_open {
                // The fault lasts until the node has closed its sockets.
                sleep(PEER_READ_TIMEOUT).await;
            }
            return Ok(Outcome::Injected(1));
        }
        Fault::NetIsolate => {
            let Some(leader) = wait_for_leader(world).await else {
                return Ok(skipped("no leader"));
            };
            let all: Vec<u32> = (1..=count).collect();
            links.add_rule(between(&[leader as u32 + 1], &all), LinkFault::Cut)
        }
        Fault::NetOneWay => links.add_rule(vec![(a, b)], LinkFault::Cut),
        Fault::NetDelay => {
            let delay = Duration::from_millis(10 + injection.seed / 4096 % 290);
            links.add_rule(between(&[a], &[b]), LinkFault::Delay(delay))
        }
        _ => links.add_rule(between(&[a], &[b]), LinkFault::Cut),
    };
    sleep(injection.duration).await;
    links.remove_rule(rule);
    Ok(Outcome::Injected(1))
}

async fn replace(world: &World, injection: &Injection) -> Result<Outcome> {
    let mut node = match lock_by_role(world, false, injection.seed).await {
        Ok(node) => node,
        Err(skip) => return Ok(skip),
    };
    let Some(old) = node_id(world, index_of(&node)).await else {
        return Ok(skipped("follower unreachable"));
    };
    node.kill();
    node.maybe_removed = true;
    let start = Instant::now();
    let mut removed = false;
    while !removed && start.elapsed() < REMOVE_TIMEOUT {
        for (index, connection) in world.fleet.connections.iter().enumerate() {
            if index != index_of(&node) && connection.remove(old).await.is_ok() {
                removed = true;
                break;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    if !removed {
        // If the removal was applied anyway, the node exits and `World::restart_exited` wipes it.
        node.resume(&[])?;
        return Ok(skipped("member removal timed out"));
    }
    node.wipe()?;
    node.maybe_removed = false;
    sleep(injection.duration / 4).await;
    let peers = join_addresses(&world.fleet, node.number()).await;
    node.resume(&peers)?;
    node.joined = wait_for_join(world, &mut node, JOIN_TIMEOUT).await;
    Ok(Outcome::Injected(1))
}

async fn clock(world: &World, injection: &Injection) -> Result<Outcome> {
    let Some(mut node) = lock_any(world, injection.seed).await else {
        return Ok(skipped("no node available"));
    };
    let shift = (injection.seed % 7_200) as i64 - 3_600;
    node.shift_clock(shift)?;
    sleep(injection.duration).await;
    node.shift_clock(0)?;
    Ok(Outcome::Injected(1))
}
