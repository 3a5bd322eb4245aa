//! A store that holds the objects of a variable number of simulated nodes, and runs their load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use hstore_harness::process;
use hstore_proto::etcdserverpb::LeaseGrantResponse;
use tokio::time::sleep;

use super::client::Client;
use super::model::{EVENT_TTL, NODES_PER_NAMESPACE, Resource};
use super::run::{API_SERVERS, Latencies, Run};
use super::watcher::{Clock, Tally};
use crate::cluster::Cluster;
use crate::etcd::{self, GRANT, in_time, prefix_range};
use crate::generator::Servers;
use crate::operation::value;

const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The result of one run.
pub(super) struct Outcome {
    pub(super) nodes: u64,
    pub(super) has_passed: bool,
    pub(super) latencies: Latencies,
    pub(super) server_cores: f64,
    pub(super) generator_cores: f64,
}

pub(super) struct Simulation {
    pub(super) cluster: Cluster,
    servers: Servers,
    clock: Clock,
    nodes: u64,
    /// The revision of each permanent object, by number.
    revisions: BTreeMap<Resource, Vec<i64>>,
}

impl Simulation {
    pub(super) fn new(cluster: Cluster) -> Simulation {
        Simulation {
            servers: cluster.servers(),
            cluster,
            clock: Clock(Instant::now()),
            nodes: 0,
            revisions: Resource::ALL.map(|it| (it, Vec::new())).into(),
        }
    }

    /// Creates or deletes objects until the store holds those of `nodes` nodes. After an error, a
    /// second call completes the work.
    pub(super) async fn resize(&mut self, nodes: u64) -> Result<()> {
        for (&resource, revisions) in &mut self.revisions {
            let stored = revisions.len() as u64;
            let wanted = nodes * resource.objects_per_node();
            if wanted > stored {
                revisions.extend(create(&self.servers, resource, stored, wanted).await?);
            } else if wanted < stored {
                delete(&self.servers, resource, wanted, stored).await?;
                revisions.truncate(wanted as usize);
            }
        }
        if nodes != self.nodes {
            // Otherwise the next run would pay for compacting the deleted or overwritten objects.
            self.compact(self.revision().await?).await?;
        }
        self.nodes = nodes;
        self.cluster.wait_until_idle().await?;
        let ranges = [Resource::Lease, Resource::Node, Resource::Pod].map(|resource| {
            (0..nodes / NODES_PER_NAMESPACE).map(move |number| resource.namespace_keys(number))
        });
        let ranges: Vec<_> = ranges.into_iter().flatten().collect();
        self.servers.read_all(&ranges).await
    }

    /// Runs the load, with a steady window of `duration`.
    pub(super) async fn run(&mut self, duration: Duration) -> Result<Outcome> {
        let (run, clients) = self.connect(duration).await?;
        let cpu_seconds = || anyhow::Ok((self.cluster.cpu_seconds()?, process::own_cpu_seconds()?));
        let before = cpu_seconds()?;
        let compaction = async {
            while Instant::now() < run.compaction {
                if run.is_stopped() {
                    return Ok(());
                }
                sleep(POLL_INTERVAL).await;
            }
            self.compact(run.revision + 1).await
        };
        let sending = async {
            let clients = join(clients.into_iter().map(Client::send_all)).await?;
            anyhow::Ok((clients, cpu_seconds()?, run.start.elapsed().as_secs_f64()))
        };
        let (compacted, sent) = tokio::join!(compaction, sending);
        let (clients, after, seconds) = sent?;
        let mut acknowledged = BTreeMap::<Resource, Tally>::new();
        for client in &clients {
            let tally = acknowledged.entry(client.resource).or_default();
            *tally = *tally + client.acknowledged;
        }
        let finish = |client: Client| {
            let writes = acknowledged[&client.resource].writes;
            client.finish_watch(writes)
        };
        let clients = join(clients.into_iter().map(finish)).await?;
        let mut latencies = Latencies::new();
        for client in &clients {
            latencies.merge(&client.latencies)?;
            let all = self.revisions.entry(client.resource).or_default();
            let own = all.iter_mut().skip(client.server as usize);
            for (revision, new) in own.step_by(API_SERVERS as usize).zip(&client.revisions) {
                *revision = *new;
            }
        }
        // A rejected write may have been applied, so the tallies can differ after a failure.
        let is_complete = |it: &Client| it.watcher.delivered == acknowledged[&it.resource];
        ensure!(
            latencies.failures > 0 || run.is_stopped() || clients.iter().all(is_complete),
            "a watch did not deliver exactly the acknowledged writes"
        );
        let mut has_passed = !run.is_stopped() && latencies.meet_limit();
        if has_passed && let Err(error) = compacted.and(self.check_expiry().await) {
            println!("the run fails despite its latency: {error:#}");
            has_passed = false;
        }
        Ok(Outcome {
            nodes: self.nodes,
            has_passed,
            latencies,
            server_cores: (after.0 - before.0) / seconds,
            generator_cores: (after.1 - before.1) / seconds,
        })
    }

    /// Connects one client per API server and resource, and starts the clock of a run.
    async fn connect(&self, duration: Duration) -> Result<(Arc<Run>, Vec<Client>)> {
        let mut parts = Vec::new();
        for (server, address) in (0..API_SERVERS).zip(&self.servers.addresses) {
            for (&resource, all) in &self.revisions {
                let own = all.iter().skip(server as usize);
                let own = own.step_by(API_SERVERS as usize).copied().collect();
                let mut lease = LeaseGrantResponse::default();
                if resource == Resource::Event {
                    lease = self.servers.call(GRANT, etcd::grant(EVENT_TTL, 0)).await?;
                }
                let connection = self.servers.connect(address).await?;
                parts.push((connection, (resource, server), own, lease.id));
            }
        }
        let revision = self.revision().await?;
        let run = Arc::new(Run::new(self.nodes, duration, revision, self.clock));
        let clients = parts.into_iter().map(|(connection, role, own, lease)| {
            Client::new(Arc::clone(&run), connection, role, own, lease)
        });
        let clients = clients.collect();
        Ok((run, clients))
    }

    /// Checks that the store did not pass by postponing the expiry of events.
    async fn check_expiry(&self) -> Result<()> {
        let keys = prefix_range(Resource::Event.prefix());
        let events = in_time(etcd::count(self.servers.node(0), keys)).await?;
        let events_max = 2.0 * Resource::Event.write_rate(self.nodes) * EVENT_TTL.as_secs_f64();
        ensure!(
            events as f64 <= events_max,
            "{events} events remain, more than are created in twice their TTL"
        );
        Ok(())
    }

    async fn revision(&self) -> Result<i64> {
        in_time(etcd::revision(self.servers.node(0))).await
    }

    async fn compact(&self, revision: i64) -> Result<()> {
        in_time(etcd::compact(self.cluster.as_root(0), revision)).await
    }
}

/// Runs each future as a task.
async fn join(
    futures: impl Iterator<Item = impl Future<Output = Result<Client>> + Send + 'static>,
) -> Result<Vec<Client>> {
    let results = try_join_all(futures.map(tokio::spawn)).await?;
    results.into_iter().collect()
}

/// Creates the objects numbered `first..end`, and returns their revisions.
async fn create(servers: &Servers, resource: Resource, first: u64, end: u64) -> Result<Vec<i64>> {
    let keys = end - first;
    let value_bytes = resource.value_bytes();
    let put = |index: u64| {
        let value = value(value_bytes, index * value_bytes as u64);
        etcd::put(resource.key(first + index), value)
    };
    servers.put_aged(keys, value_bytes, put).await
}

/// Deletes the objects numbered `first..end`, those of one namespace per request.
async fn delete(servers: &Servers, resource: Resource, first: u64, end: u64) -> Result<()> {
    let batch = NODES_PER_NAMESPACE * resource.objects_per_node();
    let request = |index: u64| etcd::delete(resource.namespace_keys(first / batch + index));
    let count = (end - first) / batch;
    let _: Vec<()> = servers.call_all(DELETE_RANGE, count, 1, request).await?;
    Ok(())
}
