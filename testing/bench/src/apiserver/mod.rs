//! `cargo xtask bench-apiserver`: measures etcd and hstore as the store of a real kube-apiserver.
//!
//! Invariants:
//! - Both stores run with their default settings, and get the same requests at the same times.
//! - A run counts only if every response, list and watch event matches the acknowledged writes.
//! - Every process listens on loopback only.

mod history;
mod load;
mod objects;
pub(crate) mod report;
mod wire;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hstore_harness::apiserver::{ApiServer, Client};
use hstore_harness::{http, process, shell, tools};
use hyper::Method;

use self::load::Load;
use self::objects::Resource;
use crate::cluster::Cluster;
use crate::layout::Layout;
use crate::setup::Comparison;
use crate::system::System;

const NODES: usize = 3;
const MEMORY_INTERVAL: Duration = Duration::from_millis(250);
const MIB: f64 = 1024.0 * 1024.0;

/// Options of `bench-apiserver`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of rounds to take the median of.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of the load in each run, in seconds.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=1200))]
    seconds: u64,
    #[command(flatten)]
    comparison: Comparison,
}

/// The result of one run.
struct Sample {
    system: System,
    store_cores: f64,
    apiserver_cores: f64,
    memory: Memory,
    write_p50_ms: f64,
    write_p99_ms: f64,
    list_p50_ms: f64,
    list_max_ms: f64,
    /// The requests per second that the API server sent to the store, and the lists among them.
    store_requests: f64,
    store_lists: f64,
    /// The mean size of the objects of each resource.
    object_bytes: [usize; 3],
}

/// The highest values of any node.
#[derive(Default)]
struct Memory {
    resident_mib: f64,
    anonymous_mib: f64,
}

/// Runs the benchmark and writes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let apiserver = tools::find("kubernetes", "kube-apiserver")?;
    let Options {
        rounds,
        seconds,
        comparison,
    } = options;
    let task = format!("bench-apiserver --rounds {rounds} --seconds {seconds}");
    let measure = async |systems: &[System], binaries: &Path| {
        let version = shell::read(Command::new(&apiserver).arg("--version"))?;
        let samples = compare(options, systems.to_vec(), binaries, &apiserver).await?;
        report::render(version.trim(), &samples)
    };
    comparison.publish("apiserver", &task, measure)
}

async fn compare(
    options: &Options,
    mut systems: Vec<System>,
    binaries: &Path,
    apiserver: &Path,
) -> Result<Vec<Sample>> {
    let log = shell::target()?.join("bench-apiserver.log");
    let start = Instant::now();
    let mut samples = Vec::new();
    for round in 1..=options.rounds {
        for system in &systems {
            let (name, elapsed) = (system.name(), start.elapsed().as_secs());
            let rounds = options.rounds;
            println!("round {round} of {rounds}: {name} ({elapsed} s so far)");
            let cluster = Cluster::start(*system, Layout::local(NODES), false, binaries).await?;
            let urls: Vec<_> = cluster
                .addresses
                .iter()
                .map(|it| format!("http://{it}"))
                .collect();
            let store = format!("--etcd-servers={}", urls.join(","));
            // This restores the default interval, which the harness shortens.
            let flags = [store.as_str(), "--etcd-compaction-interval=5m"];
            let failure = || format!("the run on {name} failed (log: {})", log.display());
            let server = ApiServer::start(apiserver, &flags, &log)
                .await
                .with_context(failure)?;
            let sample = measure(*system, &cluster, &server, options.seconds).await;
            samples.push(sample.with_context(failure)?);
        }
        systems.reverse();
    }
    Ok(samples)
}

async fn measure(
    system: System,
    cluster: &Cluster,
    server: &ApiServer,
    seconds: u64,
) -> Result<Sample> {
    let load = Load::prepare(&server.client).await?;
    let requests_before = StoreRequests::read(&server.client).await?;
    let (store_before, apiserver_before) = (cluster.cpu_seconds()?, server.process.cpu_seconds()?);
    let start = Instant::now();
    let mut memory = Memory::default();
    let latencies = tokio::select! {
        Err(error) = memory.track(cluster) => return Err(error),
        latencies = load.run(seconds) => latencies?,
    };
    let store_cpu = cluster.cpu_seconds()? - store_before;
    let apiserver_cpu = server.process.cpu_seconds()? - apiserver_before;
    let (elapsed, seconds) = (start.elapsed().as_secs_f64(), seconds as f64);
    ensure!(
        elapsed < seconds + 2.0,
        "the load took {elapsed:.0} s instead of {seconds} s; run it on an idle machine"
    );

    for resource in Resource::ALL {
        load.history(resource)
            .check_lists()
            .context(resource.path())?;
    }
    let requests = StoreRequests::read(&server.client).await?;
    let store_lists = requests.lists - requests_before.lists;
    ensure!(
        store_lists >= load.history(Resource::Events).lists.len() as f64,
        "the lists of events did not reach the store"
    );
    let ms = |latencies: &hdrhistogram::Histogram<u64>, quantile| {
        latencies.value_at_quantile(quantile) as f64 / 1000.0
    };
    Ok(Sample {
        system,
        store_cores: store_cpu / seconds,
        apiserver_cores: apiserver_cpu / seconds,
        memory,
        write_p50_ms: ms(&latencies.writes, 0.5),
        write_p99_ms: ms(&latencies.writes, 0.99),
        list_p50_ms: ms(&latencies.lists, 0.5),
        list_max_ms: ms(&latencies.lists, 1.0),
        store_requests: (requests.all - requests_before.all) / seconds,
        store_lists: store_lists / seconds,
        object_bytes: Resource::ALL.map(|resource| load.history(resource).mean_bytes()),
    })
}

impl Memory {
    /// Samples the nodes until it is canceled or fails.
    async fn track(&mut self, cluster: &Cluster) -> Result<()> {
        loop {
            let resident = cluster.resident_bytes()?;
            let anonymous = cluster.sample(|node| process::memory(node.id(), "RssAnon:"))?;
            let anonymous = anonymous.max().unwrap_or(0);
            self.resident_mib = self.resident_mib.max(resident as f64 / MIB);
            self.anonymous_mib = self.anonymous_mib.max(anonymous as f64 / MIB);
            tokio::time::sleep(MEMORY_INTERVAL).await;
        }
    }
}

/// The API server's own count of its requests to the store.
struct StoreRequests {
    all: f64,
    lists: f64,
}

impl StoreRequests {
    async fn read(client: &Client) -> Result<StoreRequests> {
        let body = client.send(Method::GET, "/metrics", String::new()).await?;
        let body = http::read(body).await?;
        let (mut all, mut lists) = (0.0, 0.0);
        for line in std::str::from_utf8(&body)?.lines() {
            let series = line.strip_prefix("etcd_requests_total{");
            if let Some((labels, count)) = series.and_then(|series| series.rsplit_once(' ')) {
                let count: f64 = count.parse()?;
                all += count;
                if labels.contains("operation=\"list\"") {
                    lists += count;
                }
            }
        }
        Ok(StoreRequests { all, lists })
    }
}
