//! `failover --starve`: counts failed requests and elections while busy threads take the CPUs.
//!
//! Invariant: the clusters run at the same time, so that both see the same starvation.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::{join_all, try_join_all};
use hstore_harness::fleet::{Fleet, FleetConfig, NodeConnection, eventually};
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::{PutRequest, RangeRequest};
use tokio::time::{sleep, timeout};

use super::events::NODES;

const CLIENTS_PER_NODE: usize = 4;
const CLIENT_PAUSE: Duration = Duration::from_millis(10);

/// The default of `etcdctl`. A request is never retried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The quiet time before the starvation, in which the nodes reach their shortest timeouts.
const SETTLE: Duration = Duration::from_secs(12);

#[derive(Default)]
struct Counts {
    requests: u64,
    failed: u64,
    slowest: Duration,
}

/// Prints a row for each server. Fails if the first one fails more requests than another.
pub(super) async fn run(servers: &[PathBuf], duration: Duration, threads: usize) -> Result<()> {
    let mut fleets = Vec::new();
    for server in servers {
        let config = FleetConfig::new(server.clone(), NODES);
        fleets.push(
            Fleet::start(&config)
                .await
                .with_context(|| server.display().to_string())?,
        );
    }
    sleep(SETTLE).await;
    let terms = try_join_all(fleets.iter().map(term)).await?;
    let running = Arc::new(());
    let end = Instant::now() + duration;
    let threads = threads * std::thread::available_parallelism()?.get();
    // Each thread parks first, or the early ones would delay the start of the others.
    let spawn = |_| {
        let running = Arc::downgrade(&running);
        std::thread::Builder::new().spawn(move || {
            std::thread::park_timeout(Duration::from_millis(200));
            while running.strong_count() > 0 && Instant::now() < end {}
        })
    };
    (0..threads)
        .map(spawn)
        .try_for_each(|thread| thread.map(drop))?;
    let results = join_all(fleets.iter().map(|fleet| {
        let clients = fleet
            .connections
            .iter()
            .flat_map(|node| [node; CLIENTS_PER_NODE]);
        join_all(clients.map(|node| send_requests(node, end)))
    }))
    .await;
    println!("{NODES} nodes per server beside {threads} busy threads for {duration:?}.\n");
    println!("| server | requests | failed | elections | slowest, ms |");
    println!("| --- | ---: | ---: | ---: | ---: |");
    let failed = |clients: &[Counts]| clients.iter().map(|it| it.failed).sum::<u64>();
    for (index, clients) in results.iter().enumerate() {
        println!(
            "| {} | {} | {} | {} | {} |",
            servers[index].display(),
            clients.iter().map(|it| it.requests).sum::<u64>(),
            failed(clients),
            term(&fleets[index]).await? - terms[index],
            clients
                .iter()
                .map(|it| it.slowest.as_millis())
                .max()
                .unwrap_or(0),
        );
    }
    ensure!(
        results
            .iter()
            .all(|other| failed(&results[0]) <= failed(other)),
        "the server failed more requests than the baseline"
    );
    Ok(())
}

async fn term(fleet: &Fleet) -> Result<u64> {
    eventually(Duration::from_mins(1), || async {
        let leader = fleet.leader().await.context("no leader")?;
        Ok(fleet.connections[leader]
            .status()
            .await
            .context("no status")?
            .term)
    })
    .await
}

/// Alternates between puts and linearizable gets.
async fn send_requests(node: &NodeConnection, end: Instant) -> Counts {
    let mut client = KvClient::new(node.channel());
    let mut counts = Counts::default();
    while Instant::now() < end {
        let key = format!("starvation/{}", counts.requests / 2 % 100).into();
        let sent_at = Instant::now();
        let request = async {
            if counts.requests.is_multiple_of(2) {
                let value = vec![b'v'; 256].into();
                client
                    .put(PutRequest {
                        key,
                        value,
                        ..PutRequest::default()
                    })
                    .await
                    .is_ok()
            } else {
                client
                    .range(RangeRequest {
                        key,
                        ..RangeRequest::default()
                    })
                    .await
                    .is_ok()
            }
        };
        let succeeded = timeout(REQUEST_TIMEOUT, request).await == Ok(true);
        counts.requests += 1;
        counts.failed += u64::from(!succeeded);
        counts.slowest = counts.slowest.max(sent_at.elapsed());
        sleep(CLIENT_PAUSE).await;
    }
    counts
}
