//! Partial failures, during which the other nodes must keep serving.
//!
//! Invariant: no other fault is in place, so that the deadlines apply.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::{Fleet, eventually};
use hstore_harness::http;
use hstore_proto::etcdserverpb::LeaseGrantRequest;
use hstore_proto::etcdserverpb::lease_client::LeaseClient;
use tokio::time::{Instant, sleep, timeout};

use super::fault::Fault;
use super::nemesis::{Outcome, World};
use super::schedule::Injection;

const HEALTHY_TIMEOUT: Duration = Duration::from_secs(20);

/// The 2 s of a handover, and a margin for `strace`, which slows every system call.
const DISK_LIMIT: Duration = Duration::from_secs(3);

/// A frozen leader must be replaced within this multiple of its followers' timeout.
const TIMEOUTS_MAX: u32 = 3;

/// The timeout that applies unless a follower reports a longer one.
const LAN_TIMEOUT: Duration = Duration::from_millis(230);

/// Each follower has missed a heartbeat by this time after a freeze, but none has campaigned.
const HEARTBEAT_OVERDUE: Duration = Duration::from_millis(110);

/// A readiness check that starts before the disk is found unhealthy waits for it.
const READINESS_TIMEOUT: Duration = Duration::from_millis(500);

const WRITE_LIMIT: Duration = Duration::from_secs(2);

pub(super) async fn inject(world: &World, injection: &Injection) -> Result<Outcome> {
    let fleet = &world.fleet;
    let fault = injection.fault;
    let Some(leader) = wait_until_ready(fleet).await else {
        return Ok(Outcome::Skipped("not all nodes are ready".to_owned()));
    };
    let target = (leader + usize::from(fault == Fault::HangFollower)) % fleet.nodes.len();
    let mut node = fleet.nodes[target].lock().await;
    match fault {
        Fault::FreezeLeader => node.pause()?,
        Fault::SlowLeader => node.trace("delay_enter=600ms")?,
        _ => node.trace("delay_enter=600s")?,
    }
    let result = check_progress(fleet, injection, target).await;
    node.untrace();
    node.unpause()?;
    result.with_context(|| format!("no progress during {} on {}", fault.name(), node.name()))?;
    Ok(Outcome::Injected(1))
}

async fn check_progress(fleet: &Fleet, injection: &Injection, target: usize) -> Result<()> {
    let limit = match injection.fault {
        Fault::FreezeLeader => election_limit(fleet, target).await?,
        _ => DISK_LIMIT,
    };
    let others = || (0..fleet.nodes.len()).filter(move |index| *index != target);
    eventually(limit, || async {
        let statuses = others().map(|index| fleet.connections[index].status());
        let mut statuses = futures::future::join_all(statuses)
            .await
            .into_iter()
            .flatten();
        let leads = statuses.any(|it| it.member.is_some_and(|own| own.node_id == it.leader));
        ensure!(leads, "no other node leads after {limit:?}");
        if injection.fault != Fault::FreezeLeader {
            let readiness = timeout(READINESS_TIMEOUT, get(fleet, target, "/readyz")).await??;
            ensure!(
                readiness.contains("unhealthy disk"),
                "/readyz reports {readiness}"
            );
        }
        Ok(())
    })
    .await?;
    let end = Instant::now() + injection.duration;
    for index in others().cycle().take_while(|_| Instant::now() < end) {
        sleep(Duration::from_millis(100)).await;
        // A grant goes through the log, but leaves the recorded history of the keys alone.
        let connection = &fleet.connections[index];
        let request = connection.request(LeaseGrantRequest { ttl: 2, id: 0 });
        timeout(
            WRITE_LIMIT,
            LeaseClient::new(connection.channel()).lease_grant(request),
        )
        .await??;
    }
    Ok(())
}

/// Returns the leader's index once all nodes are ready, or `None` on timeout.
pub(super) async fn wait_until_ready(fleet: &Fleet) -> Option<usize> {
    eventually(HEALTHY_TIMEOUT, || ready_leader(fleet))
        .await
        .ok()
}

async fn ready_leader(fleet: &Fleet) -> Result<usize> {
    for index in 0..fleet.nodes.len() {
        ensure!(get(fleet, index, "/readyz").await? == "ok\n");
        // The alarm of a full disk outlasts that fault by a moment.
        ensure!(!get(fleet, index, "/health").await?.contains("NOSPACE"));
    }
    fleet.healthy_leader(HEALTHY_TIMEOUT).await
}

/// Returns the time that remains to replace a leader that has just been frozen.
async fn election_limit(fleet: &Fleet, leader: usize) -> Result<Duration> {
    let frozen_at = Instant::now();
    // A follower chooses its timeout when it misses a heartbeat. Until then, it can still suspend
    // early elections because the host has become busy.
    sleep(HEARTBEAT_OVERDUE).await;
    let limit = TIMEOUTS_MAX * leader_timeout(fleet, leader).await?;
    Ok(limit.saturating_sub(frozen_at.elapsed()))
}

/// Returns the longest timeout among the followers, which grows on a busy host.
async fn leader_timeout(fleet: &Fleet, leader: usize) -> Result<Duration> {
    let mut longest = LAN_TIMEOUT;
    for index in (0..fleet.nodes.len()).filter(|index| *index != leader) {
        for line in get(fleet, index, "/metrics").await?.lines() {
            if let Some(seconds) = line.strip_prefix("hstore_leader_timeout_seconds ") {
                longest = longest.max(Duration::from_secs_f64(seconds.parse()?));
            }
        }
    }
    Ok(longest)
}

pub(super) async fn get(fleet: &Fleet, index: usize, path: &str) -> Result<String> {
    let address = fleet.endpoints[index].to_string();
    let line = format!("GET {path}");
    let response = timeout(HEALTHY_TIMEOUT, http::fetch(&address, &line, &[], ""));
    Ok(response.await??.into_body())
}
