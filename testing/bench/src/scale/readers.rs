//! Measures peak memory and request latency while 100 clients each scan 1 GiB from one node.
//!
//! Invariant: the nodes restart after loading, so the peak excludes the memory used for loading.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use hstore_harness::wait::eventually;

use super::activity::{measure_during, revision};
use super::table::{QUANTILES, quantiles};
use super::{Options, Phase, SCANNERS, bulk};
use crate::cluster::Cluster;
use crate::connections;
use crate::generator::{Load, Pace};
use crate::operation::{Dataset, Operation};

/// 1 GiB of values.
const DATASET: Dataset = Dataset {
    first_key: 0,
    keys: 1 << 18,
    value_bytes: 1 << 12,
};

const SCAN_TIME_MAX: Duration = Duration::from_secs(30);

const RESTART_TIMEOUT: Duration = Duration::from_mins(1);

/// Runs the measurement and returns a Markdown table.
pub(super) async fn measure(options: &Options, binaries: &Path) -> Result<String> {
    let mut cluster = Cluster::start_hstore(options.nodes, binaries).await?;
    let servers = cluster.servers();
    bulk::fill(&servers, DATASET, 0).await?;
    cluster.restart().await?;
    // A cluster can accept writes while a node is still starting.
    for address in &servers.addresses {
        eventually(RESTART_TIMEOUT, || revision(address)).await?;
    }
    let load = Load {
        operation: Operation::Mix(50),
        pace: Pace::Open(options.rate),
        dataset: DATASET,
        duration: Duration::from_secs(1),
    };
    let address = &servers.addresses[options.nodes - 1];
    let scans = connections::scan_all(address, SCANNERS, SCAN_TIME_MAX);
    let result = measure_during(&servers, load, Phase::Readers, scans).await?;
    Ok(format!(
        "\n\
         {SCANNERS} clients scan 1 GiB from one node for up to {} s: peak memory of the largest \
         node, and latency of {} gets and puts per second, in milliseconds\n\
         \n| peak MiB | duration s | {QUANTILES} |\n\
         | --- | --- | --- | --- | --- | --- |\n\
         | {} | {:.1} | {} |\n",
        SCAN_TIME_MAX.as_secs(),
        options.rate,
        cluster.peak_bytes()? >> 20,
        result.duration.as_secs_f64(),
        quantiles(&result.latency)
    ))
}
