//! `cargo xtask kubernetes`: a real kube-apiserver on three hstore nodes, under load and faults.
//!
//! The run fails on a lost object, a stale read, a missed or reordered watch event, or if requests
//! stop succeeding while a majority of the nodes is connected. It also checks kubeadm's command
//! line, a rolling takeover from etcd, and an API server that uses only a replica.

mod checker;
mod kubeadm;
mod load;
mod manifest;
mod replica;
mod takeover;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hstore_harness::apiserver::{ApiServer, Client};
use hstore_harness::fleet::{Fleet, FleetConfig, StartMode, eventually};
use hstore_harness::{interrupt, shell, tools};
use hstore_links::{LinkFault, between};
use tokio::time::sleep;

use self::load::Workload;

const NODES: [u32; 3] = [1, 2, 3];
const RESOURCES: [&str; 2] = ["configmaps", "secrets"];
/// Secrets bypass the watch cache, which could hide a stale read from the store.
const UNCACHED_SECRETS: &str = "--watch-cache-sizes=secrets#0";
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(150);
/// Progress counts only after a fault has lasted this long. Before that, requests may succeed on a
/// leader lease that predates the fault.
const SETTLE: Duration = Duration::from_secs(4);
const DEADLINE: Duration = Duration::from_secs(30);

/// Options of `kubernetes`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// How often to repeat the sequence of faults. A round takes about a minute.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=20))]
    rounds: u32,
    /// The server to test [default: a debug build of this tree].
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Run the part that needs a network namespace, inside it.
    #[arg(long, hide = true)]
    kubeadm_child: bool,
}

/// Runs the test and keeps the logs of all processes.
pub(crate) fn run(options: &Options) -> Result<()> {
    let program = tools::find("kubernetes", "kube-apiserver")?;
    let server = shell::server_or_debug_build(options.server.as_deref())?;
    let logs = shell::target()?.join("kubernetes");
    std::fs::create_dir_all(&logs)?;
    let failure = || format!("the Kubernetes test failed (logs: {})", logs.display());
    if options.kubeadm_child {
        return hstore_harness::runtime()?.block_on(interrupt::cancel_on_signal(async {
            kubeadm::test(&server, &program, &logs).await?;
            takeover::test(&server, &program, &logs).await
        }));
    }
    let config = FleetConfig {
        proxied: true,
        ..FleetConfig::new(server, NODES.len() as u32)
    };
    let faults = interrupt::cancel_on_signal(async {
        let fleet = Fleet::start(&config).await?;
        let mut result = test(&fleet, &program, &logs, options).await;
        if result.is_ok() {
            result = replica::test(&fleet, &config, &program, &logs).await;
        }
        fleet.save_logs(&logs).await?;
        result
    });
    // Both parts spend most of their time waiting.
    std::thread::scope(|scope| {
        let child = scope.spawn(|| kubeadm::run_in_namespace(&config.server));
        hstore_harness::runtime()?.block_on(faults)?;
        child.join().expect("the kubeadm test can run here")
    })
    .with_context(failure)?;
    println!("kubernetes: passed");
    Ok(())
}

async fn test(fleet: &Fleet, program: &Path, logs: &Path, options: &Options) -> Result<()> {
    let urls = fleet.endpoints.iter().map(|node| format!("http://{node}"));
    let store = format!("--etcd-servers={}", urls.collect::<Vec<_>>().join(","));
    let log = logs.join("apiserver.log");
    let server = ApiServer::start(program, &[&store, UNCACHED_SECRETS], &log).await?;
    manifest::validate(&server.client).await?;
    let workloads = RESOURCES.map(Workload::new);
    let faults = async {
        check_progress(&workloads, "no fault").await?;
        for _ in 0..options.rounds {
            inject_faults(fleet, &workloads).await?;
        }
        Ok(())
    };
    run_under_load(&workloads, &server.client, faults).await?;

    // Only an API server without a cache proves that every object is still in the store.
    drop(server);
    let log = logs.join("apiserver-uncached.log");
    let server = ApiServer::start(program, &[&store, "--watch-cache=false"], &log).await?;
    for workload in &workloads {
        let list = eventually(DEADLINE, || workload.list(&server.client)).await?;
        list.check(&workload.checker().acknowledged)?;
        println!("kubernetes: {workload}");
    }
    Ok(())
}

/// Runs the workloads until `scenario` has ended and the watches have delivered its writes.
async fn run_under_load<T>(
    workloads: &[Workload],
    client: &Client,
    scenario: impl Future<Output = Result<T>>,
) -> Result<T> {
    let load = workloads.iter().map(|workload| workload.run(client));
    let watched = async {
        let value = scenario.await?;
        for workload in workloads {
            let version = workload.checker().newest_version();
            eventually(DEADLINE, || async {
                workload.checker().check_watched(version)
            })
            .await?;
        }
        Ok(value)
    };
    tokio::select! {
        // The load ends only on a violation.
        Err(violation) = futures::future::try_join_all(load) => Err(violation),
        result = watched => result,
    }
}

async fn kill_leader(fleet: &Fleet, workloads: &[Workload]) -> Result<()> {
    let leader = &fleet.nodes[fleet.healthy_leader(DEADLINE).await?];
    leader.lock().await.kill();
    check_progress(workloads, "leader killed").await?;
    leader.lock().await.start(&StartMode::Start)
}

async fn inject_faults(fleet: &Fleet, workloads: &[Workload]) -> Result<()> {
    let links = fleet.proxy.links();
    kill_leader(fleet, workloads).await?;

    // The third node stays connected to both sides.
    let leader = fleet.healthy_leader(DEADLINE).await?;
    let follower = (leader + 1) % NODES.len();
    links.add_rule(
        between(&[NODES[leader]], &[NODES[follower]]),
        LinkFault::Cut,
    );
    sleep(SETTLE).await;
    check_progress(workloads, "partial partition").await?;
    links.clear_rules();

    fleet.healthy_leader(DEADLINE).await?;
    links.add_rule(
        between(&NODES, &NODES),
        LinkFault::Delay(SLOW_ROUND_TRIP / 2),
    );
    sleep(SETTLE).await;
    check_progress(workloads, "slow links").await?;
    // Under load, replication responses renew the leader's lease. An idle leader has only heartbeats.
    for workload in workloads {
        workload.paused.set(true);
    }
    sleep(SETTLE).await;
    check_progress(workloads, "slow links, after an idle period").await?;
    links.clear_rules();

    for node in &fleet.nodes {
        node.lock().await.kill();
    }
    // The first node runs without a quorum for a while, and must not serve rolled-back state.
    fleet.nodes[0].lock().await.start(&StartMode::Start)?;
    sleep(SETTLE).await;
    for node in &fleet.nodes[1..] {
        node.lock().await.start(&StartMode::Start)?;
    }
    fleet.healthy_leader(DEADLINE).await?;
    check_progress(workloads, "restart after killing all nodes").await
}

/// Waits until every kind of request has succeeded repeatedly from now on.
async fn check_progress(workloads: &[Workload], phase: &str) -> Result<()> {
    let start = Instant::now();
    workloads.iter().for_each(Workload::begin_phase);
    eventually(DEADLINE, || async {
        workloads.iter().try_for_each(Workload::check_progress)
    })
    .await
    .with_context(|| format!("no progress in phase `{phase}`"))?;
    println!(
        "kubernetes: {phase}: required requests succeeded in {:.1?}",
        start.elapsed()
    );
    Ok(())
}
