//! Measures small lists at a node that sends large ones over slow links.
//!
//! Invariant: a list that is rejected or late is a result. Only a wrong response is an error.

use std::time::Duration;

use anyhow::Result;
use futures::future::try_join_all;
use hstore_harness::wait::{TIMEOUT, eventually};
use hstore_links::{Addresses, Proxy};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use super::NODES;
use super::prefix::{Prefix, read};
use crate::cluster::Cluster;
use crate::etcd::Endpoint;
use crate::layout::Layout;
use crate::rounds::{Figure, figure};
use crate::runner::Runner;
use crate::statistics::median;
use crate::system::System;

const READERS: usize = 4;
const LINK_BYTES_PER_SECOND: u64 = 2_000_000;
const MEMORY_FLAG: &str = "--memory-bytes=1GiB";

const VALUE_BYTES: usize = 5000;
const SMALL: Prefix = Prefix::new("small", 200, VALUE_BYTES);
const SMALL_LISTS: u32 = 5;

/// The default timeout of etcdctl.
const SMALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A large list may take this much longer than its link needs.
const LARGE_GRACE: Duration = Duration::from_secs(10);

pub(super) fn describe(keys: u64) -> String {
    format!(
        "{READERS} clients of the leader each list {} MB over a link of {} Mbit/s, within {} s; \
         hstore has `{MEMORY_FLAG}`; a failed 1 MB list counts as its timeout of {} s",
        keys as f64 * VALUE_BYTES as f64 / 1e6,
        LINK_BYTES_PER_SECOND * 8 / 1_000_000,
        (transfer_time(keys) + LARGE_GRACE).as_secs(),
        SMALL_TIMEOUT.as_secs(),
    )
}

/// Runs on a cluster of its own, whose large list has `keys` keys.
pub(super) async fn measure(runner: &Runner, system: System, keys: u64) -> Result<[Figure; 3]> {
    let flags = Vec::from_iter((system == System::Hstore).then(|| MEMORY_FLAG.to_owned()));
    let layout = Layout::local(NODES);
    let cluster = Cluster::start(system, layout, runner.security, &flags, &runner.binaries).await?;
    let servers = cluster.servers();
    let large = Prefix::new("large", keys, VALUE_BYTES);
    for prefix in [large, SMALL] {
        let put = |index| prefix.put(index);
        servers.put_aged(prefix.keys, VALUE_BYTES, put).await?;
    }
    cluster.wait_until_idle().await?;
    let node = servers.node(cluster.leader().await?);
    let links = try_join_all((0..READERS).map(|_| slow_link(&node))).await?;
    let direct = node.connect().await?;
    SMALL.list(direct.clone(), false).await?;

    let limit = transfer_time(keys) + LARGE_GRACE;
    let readers = links
        .iter()
        .map(|(_, channel)| timed_list(large, channel, limit));
    let small_lists = async {
        let mut times = Vec::new();
        for _ in 0..SMALL_LISTS {
            // The pauses add up to half of the time that a large list needs.
            sleep(transfer_time(keys) / (2 * SMALL_LISTS)).await;
            times.push(timed_list(SMALL, &direct, SMALL_TIMEOUT).await?);
        }
        Ok(times)
    };
    let (large_times, small_times) = tokio::try_join!(try_join_all(readers), small_lists)?;
    let failures =
        |times: &[Option<Duration>]| times.iter().filter(|it| it.is_none()).count() as f64;
    let millis = |time: &Option<Duration>| time.unwrap_or(SMALL_TIMEOUT).as_secs_f64() * 1000.0;
    Ok([
        figure(
            "1 MB list beside slow readers, median ms",
            1,
            median(small_times.iter().map(millis)),
        ),
        figure(
            "those lists that failed or timed out, of 5",
            0,
            failures(&small_times),
        ),
        figure(
            "slow readers that failed or timed out, of 4",
            0,
            failures(&large_times),
        ),
    ])
}

fn transfer_time(keys: u64) -> Duration {
    Duration::from_secs_f64(keys as f64 * VALUE_BYTES as f64 / LINK_BYTES_PER_SECOND as f64)
}

/// Connects to `node` through a proxy that limits the traffic to the client.
async fn slow_link(node: &Endpoint) -> Result<(Proxy, Channel)> {
    let mut addresses = Addresses::take(1, true)?;
    (addresses.client, addresses.peer_told) = (node.address.parse()?, addresses.peer);
    let mut proxy = Proxy::new();
    proxy.add_node(1, &addresses)?;
    // The proxy regards every client as node 0.
    proxy.links().limit(0, LINK_BYTES_PER_SECOND);
    let proxied = Endpoint {
        address: addresses.client_told.to_string(),
        tls: node.tls.clone(),
    };
    Ok((proxy, eventually(TIMEOUT, || proxied.connect()).await?))
}

/// Returns the latency of a list, or `None` if it is rejected or exceeds `limit`.
async fn timed_list(
    prefix: Prefix,
    channel: &Channel,
    limit: Duration,
) -> Result<Option<Duration>> {
    let start = Instant::now();
    let response = timeout(limit, read(channel.clone(), prefix.list_request(false))).await;
    let time = start.elapsed();
    match response.map_err(Into::into).flatten() {
        Ok(page) => prefix.check_list(&page, false).map(|()| Some(time)),
        Err(error) => {
            eprintln!("a {} list failed after {time:.1?}: {error:#}", prefix.kind);
            Ok(None)
        }
    }
}

#[tokio::test]
async fn unanswered_list_is_a_result() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = Endpoint::from(&silent.local_addr().unwrap().to_string());
    let channel = node.connect().await.unwrap();
    let time = timed_list(SMALL, &channel, Duration::from_millis(1)).await;
    assert_eq!(time.unwrap(), None);
}
