//! `cargo xtask bench apiserver`: measures etcd and hstore as the store of a real kube-apiserver.
//!
//! Invariants:
//! - Both stores run with their default settings, and get the same requests at the same times.
//! - A run counts only if every response, list and watch event matches the acknowledged writes.
//! - Every process listens on loopback only.

mod history;
mod load;
mod objects;
mod wire;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hstore_harness::apiserver::{ApiServer, Client};
use hstore_harness::{http, process, shell, tools};
use hyper::Method;
use tokio::time::sleep_until;

use self::load::{INITIAL_EVENTS, INITIAL_PODS, Load, PERIOD_SECONDS, RATES};
use self::objects::{NAMESPACES, NODES, Resource};
use crate::chart::{CPU_ROW, LATENCY_ROW, MEMORY_ROW};
use crate::cluster::Cluster;
use crate::etcd::{self, in_time};
use crate::list::PAGE_KEYS;
use crate::prepare::OVERWRITE_DIVISOR;
use crate::rounds::{Figure, Rounds, figure};
use crate::runner::Runner;
use crate::security::Security;
use crate::statistics::{mib, millis, sample_during};

const STORE_NODES: usize = 3;
const MEMORY_INTERVAL: Duration = Duration::from_millis(250);
/// A run compacts after each of this number of parts but the last.
const COMPACTION_PARTS: u32 = 3;
const LABELS: &str = "median over the rounds | etcd | hstore | ratio";

pub(crate) async fn measure(runner: &Runner, (): &()) -> Result<String> {
    let program = tools::find("kubernetes", "kube-apiserver")?;
    let version = shell::read(Command::new(&program).arg("--version"))?;
    let log = shell::target()?.join("bench-apiserver.log");
    let mut object_bytes = [0; 3];
    let run = async |system| {
        let cluster = runner.start(system, STORE_NODES).await?;
        let server = start_server(&cluster, runner.security, &program, &log).await?;
        let load = Load::prepare(&server.client).await?;
        let figures = measure_load(&cluster, &server, &load, runner.duration).await?;
        object_bytes = Resource::ALL.map(|resource| load.history(resource).mean_bytes());
        Ok(figures)
    };
    let rounds = Rounds::alternate(runner.rounds, runner.systems.clone(), run).await;
    let rounds = rounds.with_context(|| format!("a run failed (log: {})", log.display()))?;
    let [pod, lease, event] = object_bytes;
    let rates = RATES.map(|(_, rate, description)| format!("{rate} {description}"));
    Ok(format!(
        "- API server: {}\n\
         - initial objects: {NODES} node leases, and {INITIAL_PODS} pods and {INITIAL_EVENTS} \
         events in {NAMESPACES} namespaces, created in random order; then one pod in \
         {OVERWRITE_DIVISOR} patched\n\
         - mean sizes: pod {pod} bytes, lease {lease} bytes, event {event} bytes\n\
         - every {PERIOD_SECONDS} s: {}\n\
         - compaction: by root every {:.0} s, with `--etcd-compaction-interval=0`\n\
         - lists have pages of {PAGE_KEYS} objects, and one client watches each resource\n\n{}",
        version.trim(),
        rates.join(", "),
        (runner.duration / COMPACTION_PARTS).as_secs_f64(),
        rounds.comparison(LABELS),
    ))
}

async fn start_server(
    cluster: &Cluster,
    security: Security,
    program: &Path,
    log: &Path,
) -> Result<ApiServer> {
    let urls: Vec<_> = cluster.addresses.iter().map(|it| cluster.url(it)).collect();
    let store = format!("--etcd-servers={}", urls.join(","));
    let tls = cluster.user_flags(["--etcd-cafile", "--etcd-certfile", "--etcd-keyfile"]);
    // Only root may compact, so `compact_periodically` replaces the API server's compactor.
    let mut flags = vec![store.as_str(), "--etcd-compaction-interval=0"];
    flags.extend(tls.iter().map(String::as_str));
    let starting = Box::pin(ApiServer::start(program, &flags, log));
    if security != Security::Authenticated {
        return starting.await;
    }
    // A starting API server asks for the store's version, which etcd tells only root. Without the
    // version, it would list pods from etcd instead of from its watch cache.
    cluster.with_root_role(starting).await
}

async fn measure_load(
    cluster: &Cluster,
    server: &ApiServer,
    load: &Load<'_>,
    duration: Duration,
) -> Result<Vec<Figure>> {
    let requests_before = StoreRequests::read(&server.client).await?;
    let store_before = cluster.cpu_seconds()?;
    let apiserver_before = server.process.cpu_seconds()?;
    let start = Instant::now();
    let client_before = process::own_cpu_seconds()?;
    // The highest values of any node.
    let mut resident = 0;
    let mut anonymous = 0;
    let mut sample = || {
        let nodes = cluster.sample(|node| process::memory(node.id(), "RssAnon:"))?;
        anonymous = nodes.fold(anonymous, u64::max);
        resident = cluster.resident_bytes()?.max(resident);
        Ok(())
    };
    sample()?;
    let running = sample_during(load.run(duration.as_secs()), MEMORY_INTERVAL, sample);
    let (latencies, ()) = tokio::try_join!(running, compact_periodically(cluster, duration))?;
    let client_cpu = process::own_cpu_seconds()? - client_before;
    let store_cpu = cluster.cpu_seconds()? - store_before;
    let apiserver_cpu = server.process.cpu_seconds()? - apiserver_before;
    let elapsed = start.elapsed().as_secs_f64();
    let seconds = duration.as_secs_f64();
    ensure!(
        elapsed < seconds + 2.0,
        "the load took {elapsed:.0} s instead of {seconds} s; run it on an idle machine"
    );

    let requests = StoreRequests::read(&server.client).await?;
    check_lists(load, &requests_before, &requests)?;
    let lists = requests.lists - requests_before.lists;
    let request_rate = (requests.all - requests_before.all) / seconds;
    Ok(vec![
        figure(CPU_ROW, 3, store_cpu / seconds),
        figure(MEMORY_ROW, 0, mib(resident)),
        figure(
            "anonymous memory of the largest store node, MiB",
            0,
            mib(anonymous),
        ),
        figure(
            "Kubernetes write p50, ms",
            1,
            millis(&latencies.writes, 0.5),
        ),
        figure(LATENCY_ROW, 1, millis(&latencies.writes, 0.99)),
        figure("Kubernetes list p50, ms", 1, millis(&latencies.lists, 0.5)),
        figure(
            "slowest Kubernetes list, ms",
            1,
            millis(&latencies.lists, 1.0),
        ),
        figure("CPU of the API server, cores", 3, apiserver_cpu / seconds),
        figure("CPU of the client, cores", 3, client_cpu / seconds),
        figure("requests to the store per second", 1, request_rate),
        figure(
            "list pages read from the store per second",
            1,
            lists / seconds,
        ),
    ])
}

/// Checks the contents of the lists, and that the API server read them from the intended source.
fn check_lists(load: &Load<'_>, before: &StoreRequests, after: &StoreRequests) -> Result<()> {
    for resource in Resource::ALL {
        let history = load.history(resource);
        history.check_lists().context(resource.path())?;
    }
    let sent = |resource| load.history(resource).lists.len() as f64;
    ensure!(
        after.event_lists - before.event_lists >= sent(Resource::Events),
        "the lists of events did not reach the store"
    );
    ensure!(
        after.pod_lists - before.pod_lists <= sent(Resource::Pods) / 2.0,
        "the lists of pods did not come from the watch cache"
    );
    Ok(())
}

/// Compacts to the revision of one interval earlier, as kube-apiserver does.
async fn compact_periodically(cluster: &Cluster, duration: Duration) -> Result<()> {
    let start = tokio::time::Instant::now();
    for part in 1..COMPACTION_PARTS {
        let revision = in_time(etcd::revision(cluster.as_root(0))).await?;
        sleep_until(start + duration * part / COMPACTION_PARTS).await;
        let compaction = in_time(etcd::compact(cluster.as_root(0), revision));
        compaction.await.context("a compaction failed")?;
    }
    Ok(())
}

/// The API server's own count of its requests to the store.
#[derive(Default)]
struct StoreRequests {
    all: f64,
    lists: f64,
    event_lists: f64,
    pod_lists: f64,
}

impl StoreRequests {
    async fn read(client: &Client) -> Result<StoreRequests> {
        let body = client.send(Method::GET, "/metrics", String::new()).await?;
        let body = http::read(body).await?;
        let mut requests = StoreRequests::default();
        for line in std::str::from_utf8(&body)?.lines() {
            let series = line.strip_prefix("etcd_requests_total{");
            if let Some((labels, count)) = series.and_then(|series| series.rsplit_once(' ')) {
                let count: f64 = count.parse()?;
                requests.all += count;
                if labels.contains("operation=\"list\"") {
                    requests.lists += count;
                    if labels.contains("resource=\"events\"") {
                        requests.event_lists += count;
                    } else if labels.contains("resource=\"pods\"") {
                        requests.pod_lists += count;
                    }
                }
            }
        }
        Ok(requests)
    }
}

#[test]
fn chart_reads_the_section_while_others_are_empty() {
    let mut rounds = Rounds::new(1);
    for (system, scale) in crate::system::System::ALL.into_iter().zip([2.0, 1.0]) {
        let rows = [
            (CPU_ROW, 3, 0.1),
            (MEMORY_ROW, 0, 50.0),
            (LATENCY_ROW, 1, 7.0),
        ];
        rounds.record(system, rows.map(|it| figure(it.0, it.1, it.2 * scale)));
    }
    let empty = "<!-- begin apiserver -->\n<!-- end apiserver -->\n";
    let text = crate::document::replace_section(empty, "apiserver", &rounds.comparison(LABELS));
    let link = crate::chart::draw(&text.unwrap()).unwrap().unwrap().link;
    for figures in [
        "etcd 0.200 cores, hstore 0.100 cores.",
        "etcd 100 MiB, hstore 50 MiB.",
        "etcd 14.0 ms, hstore 7.0 ms.]",
    ] {
        assert!(link.contains(figures), "{link}");
    }
}
