//! `cargo xtask bench-isolation`: measures a light client's latency beside a heavy one.
//!
//! Invariants:
//! - Each flood gets a fresh cluster, and runs first alone and then beside the light client.
//! - The light client has its own thread and connections, and sends on schedule.
//! - A run in which any request fails has no figures.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use futures::future::try_join_all;
use hstore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use hstore_proto::etcdserverpb::{CompactionRequest, Compare, DeleteRangeRequest, TxnRequest};

use crate::cluster::Cluster;
use crate::generator::{Load, LoadResult, Pace, REQUEST_TIMEOUT, Servers};
use crate::layout::Layout;
use crate::operation::{Dataset, Operation, key};
use crate::scale::activity::{kv_client, revision};
use crate::setup::Comparison;
use crate::system::System;
use crate::{prepare, watch};

const DATASET: Dataset = Dataset {
    first_key: 0,
    keys: 200_000,
    value_bytes: 512,
};

/// The keys that only the heavy client writes.
const HEAVY_DATASET: Dataset = Dataset {
    first_key: DATASET.keys,
    ..DATASET
};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Flood {
    /// nothing
    None,
    /// 3 clients that compare the values of all keys, then put
    Comparisons,
    /// 2,000 writers of 512 bytes
    SmallWrites,
    /// 128 writers of 256 KiB
    LargeWrites,
    /// a client that writes 200,000 keys and deletes them with one request
    Deletes,
    /// 3 watchers that replay the whole history
    History,
    /// 256 clients that list 1,000 keys
    Lists,
}

/// Options of `bench-isolation`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Run only these floods.
    #[arg(long, value_delimiter = ',', requires = "only")]
    flood: Vec<Flood>,
    #[command(flatten)]
    comparison: Comparison,
}

/// Runs the benchmark and publishes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let task = format!("bench-isolation --seconds {}", options.seconds);
    let floods = match &options.flood[..] {
        [] => Flood::value_variants(),
        selected => selected,
    };
    let measure = async |systems: &[System], binaries: &Path| {
        let mut table = "\n| beside | store | light p50, ms | p99, ms | max, ms | heavy, per s | \
                         heavy alone, per s |\n| --- | --- | ---: | ---: | ---: | ---: | ---: |\n"
            .to_owned();
        for flood in floods {
            let value = flood.to_possible_value().context("the flood is hidden")?;
            let label = value.get_help().context("the flood has no description")?;
            for system in systems {
                let duration = Duration::from_secs(options.seconds);
                let cells = measure(*system, *flood, duration, binaries).await?;
                let row = format!("| {label} | {} | {cells} |", system.name());
                println!("{row}");
                writeln!(table, "{row}")?;
            }
        }
        Ok(table)
    };
    options.comparison.publish("isolation", &task, measure)
}

async fn measure(
    system: System,
    flood: Flood,
    duration: Duration,
    binaries: &Path,
) -> Result<String> {
    let cluster = Cluster::start(system, Layout::local(3), false, binaries).await?;
    let servers = cluster.servers();
    servers.load(DATASET).await?;
    cluster.wait_until_idle().await?;
    let failed = |error: anyhow::Error| {
        eprintln!("{} with {flood:?}: {error:#}", system.name());
        "failed".to_owned()
    };
    let alone = flood.run(&servers, duration / 2).await;
    let alone = alone.map_or_else(failed, format_rate);
    // Otherwise large values would fill etcd's quota.
    let compact = CompactionRequest {
        revision: revision(&servers.addresses[0]).await?,
        physical: false,
    };
    if !matches!(flood, Flood::History) {
        kv_client(&servers.addresses[0])
            .await?
            .compact(compact)
            .await?;
    }
    let (light, heavy) = tokio::join!(
        light_client(&servers, duration),
        flood.run(&servers, duration)
    );
    let latencies = |light: LoadResult| {
        let millis = |quantile| light.latency.value_at_quantile(quantile) as f64 / 1000.0;
        format!(
            "{:.1} | {:.0} | {:.0}",
            millis(0.5),
            millis(0.99),
            millis(1.0)
        )
    };
    let light = light.map_or_else(|error| failed(error) + " | |", latencies);
    Ok(format!(
        "{light} | {} | {alone}",
        heavy.map_or_else(failed, format_rate)
    ))
}

fn format_rate(rate: f64) -> String {
    format!("{rate:.*}", usize::from(rate < 100.0))
}

async fn light_client(servers: &Servers, duration: Duration) -> Result<LoadResult> {
    let load = Load {
        operation: Operation::Mix(50),
        pace: Pace::Open(200),
        dataset: DATASET,
        duration,
    };
    let servers = servers.clone();
    let run = move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build()?.block_on(servers.drive(load))
    };
    tokio::task::spawn_blocking(run).await?
}

impl Flood {
    /// Runs for about `duration`, and returns the rate.
    async fn run(self, servers: &Servers, duration: Duration) -> Result<f64> {
        let start = Instant::now();
        let closed_loop = async |operation, clients, dataset| {
            let pace = Pace::Closed(clients);
            let load = Load {
                operation,
                pace,
                dataset,
                duration,
            };
            anyhow::Ok(servers.drive(load).await?.operations)
        };
        let large = Dataset {
            keys: 128,
            value_bytes: 256 << 10,
            ..HEAVY_DATASET
        };
        let (all, end) = (&servers.addresses[..], start + duration);
        let operations = match self {
            Flood::None => 0,
            Flood::Comparisons => {
                repeat(all, end, async |node| compare_all(servers, node).await).await?
            }
            Flood::SmallWrites => closed_loop(Operation::Put, 2000, DATASET).await?,
            Flood::LargeWrites => closed_loop(Operation::Put, 128, large).await?,
            Flood::Deletes => {
                repeat(&all[..1], end, async |node| {
                    fill_and_delete(servers, node).await
                })
                .await?
            }
            Flood::History => {
                repeat(all, end, async |node| {
                    watch::replay(node, DATASET.keys).await
                })
                .await?
            }
            Flood::Lists => closed_loop(Operation::List(Some(1000)), 256, DATASET).await?,
        };
        Ok(operations as f64 / start.elapsed().as_secs_f64())
    }
}

/// Repeats `step` on each node until `end`, and sums its results.
async fn repeat(
    nodes: &[String],
    end: Instant,
    step: impl AsyncFn(&str) -> Result<u64>,
) -> Result<u64> {
    let clients = nodes.iter().map(async |node| {
        let mut total = 0;
        while Instant::now() < end {
            total += tokio::time::timeout(REQUEST_TIMEOUT, step(node)).await??;
        }
        anyhow::Ok(total)
    });
    Ok(try_join_all(clients).await?.into_iter().sum())
}

async fn compare_all(servers: &Servers, node: &str) -> Result<u64> {
    let compare = Compare {
        key: key(0),
        range_end: key(DATASET.keys),
        result: CompareResult::NotEqual.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(Bytes::new())),
    };
    let put = servers.put(DATASET, 0);
    let request = TxnRequest {
        compare: vec![compare],
        ..prepare::txn([put].into_iter())
    };
    let response = kv_client(node).await?.txn(request).await?;
    ensure!(response.get_ref().succeeded, "the comparison failed");
    Ok(1)
}

async fn fill_and_delete(servers: &Servers, node: &str) -> Result<u64> {
    let Dataset {
        first_key, keys, ..
    } = HEAVY_DATASET;
    servers.load(HEAVY_DATASET).await?;
    let request = DeleteRangeRequest {
        key: key(first_key),
        range_end: key(first_key + keys),
        prev_kv: false,
    };
    let response = kv_client(node).await?.delete_range(request).await?;
    ensure!(
        response.get_ref().deleted as u64 == keys,
        "keys were missing"
    );
    Ok(keys)
}
