//! `cargo xtask bench reads`: measures what pages and resumed watches cost below saturation.
//!
//! Invariants:
//! - Both stores get the same data and the same sequence of requests.
//! - One request is in flight at a time, so a slow store gets fewer requests and never a queue.
//! - A wrong response fails the benchmark.

mod prefix;
mod slow_readers;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep_until};
use tonic::transport::Channel;

use self::prefix::Prefix;
use crate::cluster::Cluster;
use crate::etcd::in_time;
use crate::list::PAGE_KEYS;
use crate::prepare::aging;
use crate::rounds::{Figure, Rounds, figure};
use crate::runner::Runner;

const NODES: usize = 3;
const LARGE_BYTES: usize = 4096;
const SMALL_BYTES: usize = 570;

/// Scales the writes outside the quiet prefix, and the list of a slow reader, with `--prefixes`.
const BULK_KEYS_PER_PREFIX: u64 = 50;

/// The factor by which the writes outside the quiet prefix grow.
const GROWTH: u64 = 10;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of prefixes. The other amounts of data are proportional to it.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(2..=250))]
    prefixes: u64,
}

pub(crate) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let bulk_keys = BULK_KEYS_PER_PREFIX * options.prefixes;
    let run = async |system| {
        let cluster = runner.start(system, NODES).await?;
        let servers = cluster.servers();
        let channels = (0..NODES).map(async |index| servers.node(index).connect().await);
        let run = Run {
            channels: try_join_all(channels).await?,
            duration: runner.duration,
            cluster,
        };
        let mut figures = run.aged_data(options.prefixes).await?;
        figures.extend(run.quiet_prefix(bulk_keys).await?);
        drop(run);
        figures.extend(slow_readers::measure(runner, system, bulk_keys).await?);
        Ok(figures)
    };
    let rounds = Rounds::alternate(runner.rounds, runner.systems.clone(), run).await?;
    Ok(format!(
        "- data: {} prefixes of {PAGE_KEYS} keys, with values of {LARGE_BYTES} or {SMALL_BYTES} \
         bytes, {}\n\
         - CPU: that of all {NODES} nodes per operation, including their idle cost\n\
         - writes outside the quiet prefix: {bulk_keys} of {LARGE_BYTES} bytes, then {GROWTH} times as many\n\
         - slow readers: {}\n\n{}",
        options.prefixes,
        aging(),
        slow_readers::describe(bulk_keys),
        rounds.comparison("measure | etcd: | hstore: | ratio:"),
    ))
}

#[derive(Clone, Copy)]
enum Request {
    Nothing,
    Resume,
    LargePage,
    SamePage,
    SmallPage,
    KeysOnly,
    Get,
    Put,
}

/// Each request with its highest rate per second. Puts come last, because they change the revisions
/// that a watch expects.
const ROWS: [(Request, u32, &str); 8] = [
    (Request::Nothing, 1, "idle second, CPU ms"),
    (
        Request::Resume,
        4,
        "watch that resumes on one prefix, CPU ms",
    ),
    (
        Request::LargePage,
        20,
        "page of 500 values of 4 KiB, CPU ms",
    ),
    (Request::SamePage, 20, "the same page again, CPU ms"),
    (
        Request::SmallPage,
        40,
        "page of 500 values of 570 bytes, CPU ms",
    ),
    (Request::KeysOnly, 40, "page of 500 keys only, CPU ms"),
    (Request::Get, 200, "get at 200 a second, CPU ms"),
    (Request::Put, 200, "put at 200 a second, CPU ms"),
];

/// The highest rate of watches on the quiet prefix. etcd serves a resumed watch every 100 ms.
const QUIET_RATE: u32 = 10;

struct Run {
    /// One connection to each node.
    channels: Vec<Channel>,
    duration: Duration,
    cluster: Cluster,
}

impl Run {
    async fn aged_data(&self, prefixes: u64) -> Result<Vec<Figure>> {
        let servers = self.cluster.servers();
        let put = |key| aged_prefix(key / PAGE_KEYS).put(key % PAGE_KEYS);
        let revisions = servers
            .put_aged(prefixes * PAGE_KEYS, LARGE_BYTES, put)
            .await?;
        let revisions: Vec<_> = revisions.chunks(PAGE_KEYS as usize).collect();
        let ranges: Vec<_> = (0..prefixes).map(|it| aged_prefix(it).range()).collect();
        servers.read_all(&ranges).await?;
        let mut figures = Vec::new();
        for (seed, (request, rate, label)) in (0..).zip(ROWS) {
            let mut rng = StdRng::seed_from_u64(seed);
            let send = async |channel: Channel| {
                let number = 2 * rng.random_range(0..prefixes / 2);
                let large = aged_prefix(number);
                let small = aged_prefix(number + 1);
                let index = rng.random_range(0..PAGE_KEYS);
                match request {
                    Request::Nothing => Ok(()),
                    Request::Resume => {
                        small
                            .resume(channel, 1, revisions[small.number as usize])
                            .await
                    }
                    Request::LargePage => large.list(channel, false).await,
                    Request::SamePage => aged_prefix(0).list(channel, false).await,
                    Request::SmallPage => small.list(channel, false).await,
                    Request::KeysOnly => large.list(channel, true).await,
                    Request::Get => large.get(channel, index).await,
                    Request::Put => {
                        let response = KvClient::new(channel).put(large.put(index)).await?;
                        ensure!(response.get_ref().header.is_some(), "a put has no header");
                        Ok(())
                    }
                }
            };
            figures.push(figure(
                label,
                2,
                self.cpu_ms(rate, send).await.context(label)?,
            ));
        }
        Ok(figures)
    }

    /// Resumes a watch on a prefix that has one write before and one after each batch of others.
    async fn quiet_prefix(&self, busy_keys: u64) -> Result<[Figure; 3]> {
        let servers = self.cluster.servers();
        let quiet = Prefix::new("quiet", 1, SMALL_BYTES);
        let busy = Prefix::new("busy", busy_keys, LARGE_BYTES);
        let write = async |prefix: Prefix| {
            let put = |index| prefix.put(index);
            servers.put_all(prefix.keys, prefix.value_bytes, put).await
        };
        let start = write(quiet).await?[0];
        let cost_after = async |passes| {
            for _ in 0..passes {
                write(busy).await?;
            }
            let revisions = write(quiet).await?;
            let resume = async |channel| quiet.resume(channel, start, &revisions).await;
            self.cpu_ms(QUIET_RATE, resume)
                .await
                .context("the quiet prefix")
        };
        let before = cost_after(1).await?;
        let after = cost_after(GROWTH - 1).await?;
        Ok([
            figure("watch that resumes on a quiet prefix, CPU ms", 2, before),
            figure(
                "the same after ten times the writes elsewhere, CPU ms",
                2,
                after,
            ),
            figure(
                "growth of that cost",
                1,
                (before > 0.0).then(|| after / before),
            ),
        ])
    }

    /// Calls `send` with each node in turn, at most `rate` times a second. Returns the CPU time of
    /// all nodes per call.
    async fn cpu_ms(
        &self,
        rate: u32,
        mut send: impl AsyncFnMut(Channel) -> Result<()>,
    ) -> Result<f64> {
        self.cluster.wait_until_idle().await?;
        let start = Instant::now();
        let before = self.cluster.cpu_seconds()?;
        let mut calls = 0_u32;
        while start.elapsed() < self.duration {
            in_time(send(self.channels[calls as usize % NODES].clone())).await?;
            calls += 1;
            sleep_until(start + Duration::from_secs(calls.into()) / rate).await;
        }
        Ok((self.cluster.cpu_seconds()? - before) * 1000.0 / f64::from(calls))
    }
}

/// Returns a prefix of the aged data. Even numbers have large values, and odd numbers small ones.
fn aged_prefix(number: u64) -> Prefix {
    let kinds = [("pods", LARGE_BYTES), ("events", SMALL_BYTES)];
    let (kind, value_bytes) = kinds[number as usize % 2];
    Prefix {
        number,
        ..Prefix::new(kind, PAGE_KEYS, value_bytes)
    }
}
