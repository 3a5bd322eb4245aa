//! `cargo xtask bench catch-up`: measures how a restarted follower uses a slow link.

use std::time::{Duration, Instant};

use anyhow::Result;
use hstore_harness::fleet::StartMode;
use hstore_links::{LinkFault, between};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::etcd;
use crate::generator::Servers;
use crate::layout::{LINK_DELAY, Layout};
use crate::markdown::LiveTable;
use crate::operation::Dataset;
use crate::runner::Runner;
use crate::system::System;

/// The bandwidth in Mbit/s, the round trip in ms, and the size of the values.
const LINKS: [(u64, u64, usize); 5] = [
    (1, 200, 4096),
    (10, 10, 800_000),
    (10, 200, 4096),
    (100, 200, 4096),
    (1000, 10, 65_536),
];

const BACKLOG_BYTES_MAX: u64 = 500_000_000;

/// A store has failed if it needs this multiple of `--seconds`.
const TIMEOUT_FACTOR: u32 = 2;

pub(crate) async fn measure(runner: &Runner, (): &()) -> Result<String> {
    let mut table = LiveTable::new(
        "link | backlog | store | time | share of the bandwidth | sent / backlog | elections",
    );
    for (megabits, round_trip_ms, value_bytes) in LINKS {
        let rate = megabits * 125_000;
        let round_trip = Duration::from_millis(round_trip_ms);
        let backlog = BACKLOG_BYTES_MAX.min(rate * runner.duration.as_secs());
        let dataset = Dataset::new(backlog / value_bytes as u64, value_bytes);
        for &system in &runner.systems {
            let result = catch_up(runner, system, dataset, rate, round_trip).await?;
            table.push(&format!(
                "{megabits} Mbit/s, {round_trip_ms} ms | {} × {value_bytes} B | {} | {result}",
                dataset.keys,
                system.name()
            ));
        }
    }
    Ok(table.text)
}

/// Returns the measured cells of one row.
async fn catch_up(
    runner: &Runner,
    system: System,
    dataset: Dataset,
    rate: u64,
    round_trip: Duration,
) -> Result<String> {
    let layout = Layout {
        nodes: 3,
        is_delayed: true,
    };
    let cluster = Cluster::start(system, layout, runner.security, &[], &runner.binaries).await?;
    let fleet = &cluster.fleet;
    let leader = cluster.leader().await?;
    let slow = (leader + 1) % layout.nodes;
    fleet.node(slow).kill();
    let addresses = vec![cluster.addresses[leader].clone()];
    Servers {
        addresses,
        ..cluster.servers()
    }
    .load(dataset)
    .await?;
    let target = etcd::revision(&cluster.addresses[leader]).await?;
    let status = async |index: usize| {
        fleet.connections[index]
            .etcd_status()
            .await
            .unwrap_or_default()
    };
    let term = status(leader).await.raft_term;

    // etcd's followers open the connections on which they receive.
    fleet.node(slow).show_origin(&fleet.proxy);
    let links = fleet.proxy.links();
    let number = fleet.node(slow).number();
    let delay = LinkFault::Delay((round_trip / 2).saturating_sub(LINK_DELAY));
    links.add_rule(between(&[number], &[0, 1, 2, 3]), delay);
    let bandwidth = links.limit(number, rate);
    let start = Instant::now();
    let limit = TIMEOUT_FACTOR * runner.duration;
    fleet.node(slow).start(&StartMode::Start)?;
    while status(slow)
        .await
        .header
        .is_none_or(|it| it.revision < target)
        && start.elapsed() < limit
    {
        sleep(Duration::from_millis(50)).await;
    }

    let seconds = start.elapsed().as_secs_f64();
    let backlog = dataset.keys as f64 * dataset.value_bytes as f64;
    let time = if seconds < limit.as_secs_f64() {
        format!(
            "{seconds:.1} s | {:.0}%",
            100.0 * backlog / seconds / rate as f64
        )
    } else {
        format!("over {} s | -", limit.as_secs())
    };
    let elections = status(leader).await.raft_term.saturating_sub(term);
    Ok(format!(
        "{time} | {:.2} | {elections}",
        bandwidth.sent_bytes() as f64 / backlog
    ))
}
