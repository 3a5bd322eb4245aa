//! Measures how a slow follower affects write latency when the other nodes form a quorum.
//!
//! Invariants:
//! - No requests go to the slow node, because they would have to cross its link.
//! - Baseline and delayed runs alternate on the same nodes and proxy.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::{Fleet, FleetConfig};
use hstore_links::{LinkFault, between};

use super::Options;
use crate::generator::{Load, Pace, Servers};
use crate::operation::{self, Dataset, Operation};

const NODES: u32 = 3;

/// One-way latency of the slow follower's links.
const DELAY: Duration = Duration::from_millis(100);

const ROUNDS: usize = 5;

const WARM_UP: Duration = Duration::from_secs(1);

const KEYS: u64 = 10_000;

/// Runs the measurement and returns a Markdown table.
pub(super) async fn measure(options: &Options, binaries: &Path) -> Result<String> {
    let config = FleetConfig {
        proxied: true,
        ..FleetConfig::new(binaries.join("hstore-server"), NODES)
    };
    let fleet = Fleet::start(&config).await?;
    let leader = fleet.leader().await.context("there is no leader")?;
    let slow = (leader + 1) % fleet.nodes.len();
    let mut servers = Servers {
        addresses: Vec::new(),
        pool: operation::pool(),
        tls: None,
    };
    for (index, node) in fleet.nodes.iter().enumerate() {
        if index != slow {
            let address = node.lock().await.addresses.client;
            servers.addresses.push(address.to_string());
        }
    }
    let writes = |duration| Load {
        operation: Operation::Put,
        pace: Pace::Open(options.rate),
        dataset: Dataset {
            first_key: 0,
            keys: KEYS,
            value_bytes: options.value_bytes,
        },
        duration,
    };
    let all: Vec<u32> = (1..=NODES).collect();
    let links = fleet.proxy.links();
    let (mut baseline, mut delayed) = (Vec::new(), Vec::new());
    for _round in 0..ROUNDS {
        for (delay, times) in [(Duration::ZERO, &mut baseline), (DELAY, &mut delayed)] {
            let rule = links.add_rule(between(&[slow as u32 + 1], &all), LinkFault::Delay(delay));
            servers.drive(writes(WARM_UP)).await?;
            let duration = Duration::from_secs_f64(options.seconds);
            let latency = servers.drive(writes(duration)).await?.latency;
            times.push(latency.value_at_quantile(0.99));
            links.remove_rule(rule);
        }
    }
    ensure!(
        fleet.leader().await != Some(slow),
        "the slow follower became leader"
    );
    Ok(table(options.rate, baseline, delayed))
}

/// Renders the median p99 of both cases. The inputs are in microseconds.
fn table(rate: u32, baseline: Vec<u64>, delayed: Vec<u64>) -> String {
    let [baseline, delayed] = [baseline, delayed].map(|mut times| {
        times.sort_unstable();
        times[times.len() / 2] as f64 / 1000.0
    });
    format!(
        "\n\
         {rate} puts per second through two of {NODES} nodes; p99 in milliseconds, median of \
         {ROUNDS} rounds\n\
         \n| baseline | one follower delayed {} ms | ratio |\n\
         | --- | --- | --- |\n\
         | {baseline:.2} | {delayed:.2} | {:.2} |\n",
        DELAY.as_millis(),
        delayed / baseline
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_compares_medians() {
        let text = table(1000, vec![9000, 2000, 1000], vec![2200, 1100, 90_000]);
        let line = "| 2.00 | 2.20 | 1.10 |\n";
        assert!(text.contains(line), "{text}");
    }
}
