//! Triggers failover events and measures the resulting gaps between acknowledged writes.
//!
//! Invariant: each scenario starts only when all nodes are healthy and writes are succeeding.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use hstore_harness::fleet::{Fleet, FleetConfig};
use hstore_links::{LinkFault, between};
use hstore_proto::etcdserverpb::MoveLeaderRequest;
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::{sleep, timeout};

use super::load::{Load, WRITE_INTERVAL};

pub(super) const NODES: u32 = 3;

/// Minimum observation time after an event.
const WINDOW: Duration = Duration::from_millis(1_500);
/// How long a node stays paused or partitioned after writes have recovered.
const DOWNTIME: Duration = Duration::from_secs(1);
/// Writes have recovered when half of those sent in this period are acknowledged.
const RATE_WINDOW: Duration = Duration::from_millis(300);
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(1);

macro_rules! events {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        /// An event that may interrupt writes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Event { $($(#[$doc])* $name,)* }

        impl Event {
            /// All events, in table order.
            pub(super) const ALL: &'static [Event] = &[$(Event::$name,)*];

            /// Returns the row label.
            pub(super) fn name(self) -> &'static str {
                match self { $(Event::$name => $text,)* }
            }
        }
    };
}

events! {
    /// The noise floor of the measurement.
    Baseline = "baseline (no fault)";
    Killed = "leader killed (kill -9)";
    Restarted = "killed node restarted";
    Paused = "leader paused (SIGSTOP)";
    Unpaused = "paused node resumed (SIGCONT)";
    Partitioned = "leader partitioned";
    Healed = "partition healed";
    Transferred = "leadership transfer";
    Rolling = "rolling restart of all three nodes";
}

/// The measured gaps of each event, one per round.
pub(super) type Gaps = BTreeMap<Event, Vec<Duration>>;

/// Measures each event once per round, and adds the results to `gaps`.
pub(super) async fn measure(
    name: &str,
    mut config: FleetConfig,
    rounds: RangeInclusive<usize>,
    kills_only: bool,
    gaps: &mut Gaps,
) -> Result<()> {
    let mut cluster = Fleet::start(&config).await?;
    let mut load = Load::start(&cluster.connections);
    wait_for_writes(&load).await?;
    for round in rounds.clone() {
        let start = Instant::now();
        sleep(RATE_WINDOW).await;
        record_gap(gaps, Event::Baseline, &load, start);
        kill_leader(&cluster, &load, gaps).await?;
        if !kills_only {
            pause_leader(&cluster, &load, gaps).await?;
            transfer_leader(&cluster, &load, gaps).await?;
            rolling_restart(&cluster, &load, gaps).await?;
        }
        load.forget_before(start);
        println!("{name}: round {round}");
    }
    if kills_only {
        return Ok(());
    }
    // Partitions need the proxy. A separate cluster keeps its latency out of the other results.
    drop(load);
    drop(cluster);
    config.proxied = true;
    cluster = Fleet::start(&config).await?;
    load = Load::start(&cluster.connections);
    wait_for_writes(&load).await?;
    for round in rounds {
        let start = Instant::now();
        partition_leader(&cluster, &load, gaps).await?;
        load.forget_before(start);
        println!("{name}: partition {round}");
    }
    Ok(())
}

async fn kill_leader(cluster: &Fleet, load: &Load, gaps: &mut Gaps) -> Result<()> {
    let leader = cluster.healthy_leader(RECOVERY_TIMEOUT).await?;
    let start = Instant::now();
    cluster.node(leader).kill();
    recover(load, start).await?;
    record_gap(gaps, Event::Killed, load, start);
    let start = Instant::now();
    cluster.node(leader).resume(&[])?;
    cluster.wait_until_healthy(NODES as usize).await?;
    recover(load, start).await?;
    record_gap(gaps, Event::Restarted, load, start);
    Ok(())
}

async fn pause_leader(cluster: &Fleet, load: &Load, gaps: &mut Gaps) -> Result<()> {
    let leader = cluster.healthy_leader(RECOVERY_TIMEOUT).await?;
    let start = Instant::now();
    cluster.node(leader).pause()?;
    let recovered = recover(load, start).await;
    record_gap(gaps, Event::Paused, load, start);
    sleep(DOWNTIME).await;
    let start = Instant::now();
    cluster.node(leader).unpause()?;
    recovered?;
    cluster.wait_until_healthy(NODES as usize).await?;
    recover(load, start).await?;
    record_gap(gaps, Event::Unpaused, load, start);
    Ok(())
}

async fn partition_leader(cluster: &Fleet, load: &Load, gaps: &mut Gaps) -> Result<()> {
    let leader = cluster.healthy_leader(RECOVERY_TIMEOUT).await? as u32 + 1;
    let all: Vec<u32> = (1..=NODES).collect();
    let start = Instant::now();
    let rule = cluster
        .proxy
        .links()
        .add_rule(between(&[leader], &all), LinkFault::Cut);
    recover(load, start).await?;
    record_gap(gaps, Event::Partitioned, load, start);
    sleep(DOWNTIME).await;
    let start = Instant::now();
    cluster.proxy.links().remove_rule(rule);
    cluster.wait_until_healthy(NODES as usize).await?;
    recover(load, start).await?;
    record_gap(gaps, Event::Healed, load, start);
    Ok(())
}

async fn transfer_leader(cluster: &Fleet, load: &Load, gaps: &mut Gaps) -> Result<()> {
    let leader = cluster.healthy_leader(RECOVERY_TIMEOUT).await?;
    let start = Instant::now();
    let next = &cluster.connections[(leader + 1) % NODES as usize];
    let header = next.etcd_status().await.and_then(|status| status.header);
    let target_id = header.context("the next leader is unreachable")?.member_id;
    let mut client = MaintenanceClient::new(cluster.connections[leader].channel());
    timeout(
        RECOVERY_TIMEOUT,
        client.move_leader(MoveLeaderRequest { target_id }),
    )
    .await??;
    recover(load, start).await?;
    record_gap(gaps, Event::Transferred, load, start);
    Ok(())
}

async fn rolling_restart(cluster: &Fleet, load: &Load, gaps: &mut Gaps) -> Result<()> {
    let start = Instant::now();
    for index in 0..NODES as usize {
        cluster.node(index).stop_within(RECOVERY_TIMEOUT).await?;
        cluster.node(index).resume(&[])?;
        cluster.wait_until_healthy(NODES as usize).await?;
        wait_for_writes(load).await?;
    }
    recover(load, start).await?;
    record_gap(gaps, Event::Rolling, load, start);
    Ok(())
}

fn record_gap(gaps: &mut Gaps, event: Event, load: &Load, start: Instant) {
    let gap = load.gap(start, Instant::now());
    gaps.entry(event).or_default().push(gap);
}

/// Waits until `WINDOW` has passed since `start` and writes have recovered.
async fn recover(load: &Load, start: Instant) -> Result<()> {
    sleep(WINDOW.saturating_sub(start.elapsed())).await;
    wait_for_writes(load).await
}

async fn wait_for_writes(load: &Load) -> Result<()> {
    let start = Instant::now();
    let required = (RATE_WINDOW.as_micros() / WRITE_INTERVAL.as_micros() / 2) as usize;
    while load.count_within(RATE_WINDOW) < required {
        if start.elapsed() > RECOVERY_TIMEOUT {
            bail!("writes did not recover within {RECOVERY_TIMEOUT:?}");
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
