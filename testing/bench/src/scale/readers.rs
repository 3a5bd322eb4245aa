//! Measures peak memory and request latency while 100 clients each scan 1 GiB from one node.
//!
//! Invariant: the nodes restart after loading, so the peak excludes the memory used for loading.

use std::time::Duration;

use anyhow::Result;
use hstore_harness::wait::eventually;

use super::activity::{QUANTILES, measure_during};
use super::{Options, Phase, SCANNERS, bulk};
use crate::etcd::revision;
use crate::operation::{Dataset, Operation};
use crate::runner::Runner;
use crate::system::System;
use crate::{connections, markdown};

/// 1 GiB of values.
const DATASET: Dataset = Dataset::new(1 << 18, 1 << 12);

const SCAN_TIME_MAX: Duration = Duration::from_secs(30);

const RESTART_TIMEOUT: Duration = Duration::from_mins(1);

/// Runs the measurement and returns a Markdown table.
pub(super) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let mut cluster = runner.start(System::Hstore, options.nodes).await?;
    let servers = cluster.servers();
    bulk::fill(&servers, DATASET, 0).await?;
    cluster.restart().await?;
    // A cluster can accept writes while a node is still starting.
    for address in &servers.addresses {
        eventually(RESTART_TIMEOUT, || revision(address)).await?;
    }
    let load = options.load(Operation::Mix(50), DATASET);
    let address = &servers.addresses[options.nodes - 1];
    let scans = connections::scan_all(address, SCANNERS, SCAN_TIME_MAX);
    let result = measure_during(&servers, load, Phase::Readers, scans).await?;
    let row = format!("{} | {result}", cluster.peak_bytes()? >> 20);
    Ok(format!(
        "\n{SCANNERS} clients scan 1 GiB from one node for up to {} s: peak memory of the largest \
         node, and latency of {} gets and puts per second, in milliseconds\n\n{}",
        SCAN_TIME_MAX.as_secs(),
        options.rate,
        markdown::table(&format!("peak MiB | duration s | {QUANTILES}"), [row])
    ))
}
