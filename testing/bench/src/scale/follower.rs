//! Measures how a slow follower affects write latency when the other nodes form a quorum.
//!
//! Invariants:
//! - No requests go to the slow node, because they would have to cross its link.
//! - Baseline and delayed runs alternate on the same nodes and proxy.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::{Fleet, FleetConfig};
use hstore_links::{LinkFault, between};

use super::Options;
use crate::generator::{Load, Pace, Servers};
use crate::markdown::{self, compared};
use crate::operation::{Dataset, Operation};
use crate::runner::Runner;
use crate::statistics::{median, millis};
use crate::system::System;

const NODES: u32 = 3;

/// One-way latency of the slow follower's links.
const DELAY: Duration = Duration::from_millis(100);

const ROUNDS: usize = 5;

const WARM_UP: Duration = Duration::from_secs(1);

const KEYS: u64 = 10_000;

/// Runs the measurement and returns a Markdown table.
pub(super) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let config = FleetConfig {
        proxied: true,
        ..FleetConfig::new(System::Hstore.program(&runner.binaries), NODES)
    };
    let fleet = Fleet::start(&config).await?;
    let leader = fleet.leader().await.context("there is no leader")?;
    let slow = (leader + 1) % fleet.nodes.len();
    let mut nodes = fleet.addresses();
    nodes.remove(slow);
    let servers = Servers {
        addresses: nodes.iter().map(|it| it.client.to_string()).collect(),
        tls: None,
        token: None,
    };
    let dataset = Dataset::new(KEYS, runner.dataset.value_bytes);
    let writes = |duration| Load::new(Operation::Put, Pace::Open(options.rate), dataset, duration);
    let all: Vec<u32> = (1..=NODES).collect();
    let links = fleet.proxy.links();
    let mut baseline = Vec::new();
    let mut delayed = Vec::new();
    for _round in 0..ROUNDS {
        for (delay, times) in [(Duration::ZERO, &mut baseline), (DELAY, &mut delayed)] {
            let rule = links.add_rule(between(&[slow as u32 + 1], &all), LinkFault::Delay(delay));
            servers.drive(writes(WARM_UP)).await?;
            let latency = servers.drive(writes(runner.duration)).await?.latency;
            times.push(millis(&latency, 0.99));
            links.remove_rule(rule);
        }
    }
    ensure!(
        fleet.leader().await != Some(slow),
        "the slow follower became leader"
    );
    Ok(table(options.rate, baseline, delayed))
}

/// Renders the median p99 of both cases.
fn table(rate: u32, baseline: Vec<f64>, delayed: Vec<f64>) -> String {
    let delay_ms = DELAY.as_millis();
    let labels = format!("baseline | one follower delayed {delay_ms} ms | ratio");
    format!(
        "\n{rate} puts per second through two of {NODES} nodes; p99 in milliseconds, median of \
         {ROUNDS} rounds\n\n{}",
        markdown::table(&labels, [compared([baseline, delayed].map(median), 2)])
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_compares_medians() {
        let text = table(1000, vec![9.0, 2.0, 1.0], vec![2.2, 1.1, 90.0]);
        let line = "| 2.00 | 2.20 | 1.10 |\n";
        assert!(text.contains(line), "{text}");
    }
}
