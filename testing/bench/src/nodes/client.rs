//! The storage client of one simulated API server for one resource: one connection that carries the
//! resource's requests and its watch.
//!
//! Invariants:
//! - Requests are sent on schedule, regardless of responses, and are timed from the schedule.
//! - A rejected request counts as a miss. A wrong response fails the benchmark.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use hstore_proto::etcdserverpb::response_op::Response as AnyResponse;
use hstore_proto::etcdserverpb::{
    LeaseGrantResponse, PutRequest, RangeResponse, TxnResponse, WatchResponse,
};
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant as TokioInstant, sleep_until};

use super::model::{
    EVENT_LEASE_REUSE, EVENT_TTL, LIST_INTERVAL, NODES_PER_NAMESPACE, PODS_PER_NAMESPACE,
    PODS_PER_NODE, Resource,
};
use super::run::{API_SERVERS, Latencies, Run};
use super::watcher::{Tally, Watcher};
use crate::etcd::{self, GRANT, RANGE, REQUEST_TIMEOUT, TXN, WATCH, guarded_put, prefix_range};
use crate::grpc::{Connection, Event, StreamId};
use crate::list::Listing;
use crate::operation::value;

/// With an older request, or more requests in flight, the store is overloaded and the run stops.
/// The age is well below the time between two writes of one object.
pub(super) const REQUEST_AGE_MAX: Duration = Duration::from_secs(3);
const IN_FLIGHT_MAX: usize = 4000;

/// The step between the indexes of consecutive writes. A prime above the number of objects visits
/// all of them, and not in key order.
const STRIDE: u64 = 15_485_863;

/// The revision of an object whose last write was not acknowledged. As a guard it fails, and the
/// failure returns the actual revision.
const UNKNOWN: i64 = 0;

#[derive(Clone, Copy, Debug)]
enum Job {
    Write,
    List,
    Grant,
}

/// A request in flight.
enum Request {
    /// An update of the object at `index` of `Client::revisions`.
    Update {
        index: usize,
        guard: i64,
    },
    Create,
    Page(Listing),
    Grant,
}

pub(super) struct Client {
    pub(super) resource: Resource,
    /// This API server writes the objects numbered `server + API_SERVERS * index`.
    pub(super) server: u64,
    /// The revision of each of these objects.
    pub(super) revisions: Vec<i64>,
    pub(super) acknowledged: Tally,
    pub(super) watcher: Watcher,
    pub(super) latencies: Latencies,
    run: Arc<Run>,
    connection: Connection,
    watch: Option<StreamId>,
    /// The scheduled time and state of each request in flight, oldest first.
    calls: BTreeMap<StreamId, (Instant, Request)>,
    events: Vec<Event>,
    rng: StdRng,
    cursor: u64,
    /// The lease of new events.
    lease: i64,
}

impl Client {
    /// Queues the creation of the watch. Like kube-apiserver, the client does not watch events.
    pub(super) fn new(
        run: Arc<Run>,
        mut connection: Connection,
        (resource, server): (Resource, u64),
        revisions: Vec<i64>,
        lease: i64,
    ) -> Client {
        let mut watch = etcd::watch(prefix_range(resource.prefix()), run.revision + 1);
        watch.prev_kv = true;
        watch.progress_notify = true;
        let request = etcd::create_watch(watch);
        let watch = (resource != Resource::Event)
            .then(|| connection.call(WATCH, &request.encode_to_vec(), false));
        let seed = run.nodes << 8 | (resource as u64) << 4 | server;
        let mut rng = StdRng::seed_from_u64(seed);
        Client {
            resource,
            server,
            revisions,
            acknowledged: Tally::default(),
            watcher: Watcher::default(),
            latencies: Latencies::new(),
            cursor: rng.random_range(0..STRIDE),
            run,
            connection,
            watch,
            calls: BTreeMap::new(),
            events: Vec::new(),
            rng,
            lease,
        }
    }

    /// Sends requests until the run ends or stops, and waits for their responses.
    pub(super) async fn send_all(mut self) -> Result<Client> {
        let jobs: &[Job] = match self.resource {
            Resource::Lease | Resource::Node => &[Job::Write],
            Resource::Pod => &[Job::Write, Job::List],
            Resource::Event => &[Job::Write, Job::Grant],
        };
        let start = self.run.start;
        let first = |job: &Job| (start + self.gap(*job), *job);
        let mut schedule: Vec<_> = jobs.iter().map(first).collect();
        loop {
            let now = Instant::now();
            let oldest = self.calls.first_key_value().map_or(now, |(_, call)| call.0);
            if now - oldest > REQUEST_AGE_MAX || self.calls.len() > IN_FLIGHT_MAX {
                self.run.stop();
            }
            if now >= self.run.end || self.run.is_stopped() {
                break;
            }
            let mut wake = self.run.end.min(now + Duration::from_millis(100));
            for (due, job) in &mut schedule {
                while *due <= now {
                    self.run.record(&mut self.latencies.send_delays, *due);
                    self.start(*job, *due);
                    *due += self.gap(*job);
                }
                wake = wake.min(*due);
            }
            self.exchange(wake).await?;
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while !self.calls.is_empty() && Instant::now() < deadline {
            self.exchange(deadline).await?;
        }
        for (due, _) in std::mem::take(&mut self.calls).into_values() {
            self.run.record_failure(&mut self.latencies, due);
        }
        Ok(self)
    }

    /// Waits until the watch has delivered `writes` writes. Stops the run if it does not.
    pub(super) async fn finish_watch(mut self, writes: u64) -> Result<Client> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while self.watch.is_some() && self.watcher.delivered.writes < writes {
            if Instant::now() >= deadline {
                self.run.stop();
                break;
            }
            self.exchange(deadline).await?;
        }
        Ok(self)
    }

    /// Returns the time until a job's next request. Independent nodes form a Poisson process.
    fn gap(&mut self, job: Job) -> Duration {
        let nodes = self.run.nodes;
        let rate = match job {
            Job::Write => self.resource.write_rate(nodes),
            Job::List => (nodes / NODES_PER_NAMESPACE) as f64 / LIST_INTERVAL.as_secs_f64(),
            Job::Grant => return EVENT_LEASE_REUSE,
        };
        let exponential = -(1.0 - self.rng.random::<f64>()).ln();
        Duration::from_secs_f64(exponential * API_SERVERS as f64 / rate)
    }

    fn start(&mut self, job: Job, due: Instant) {
        let nodes = self.run.nodes;
        match job {
            Job::Write if self.resource == Resource::Event => {
                let pod = self.rng.random_range(0..nodes * PODS_PER_NODE);
                let name = self.resource.key(pod);
                let stamp = self.run.clock.stamp(due);
                let put = self.put(format!("{name}.{}{stamp:015x}", self.server), due);
                self.call(TXN, &guarded_put(put, 0), due, Request::Create);
            }
            Job::Write => {
                self.cursor = (self.cursor + STRIDE) % self.revisions.len() as u64;
                self.update(self.cursor as usize, due);
            }
            Job::List => {
                let namespace = self.rng.random_range(0..nodes / NODES_PER_NAMESPACE);
                let (start, end) = self.resource.namespace_keys(namespace);
                self.read_page(Listing::new(start, end, PODS_PER_NAMESPACE), due);
            }
            Job::Grant => self.call(GRANT, &etcd::grant(EVENT_TTL, 0), due, Request::Grant),
        }
    }

    fn update(&mut self, index: usize, due: Instant) {
        let guard = std::mem::replace(&mut self.revisions[index], UNKNOWN);
        let key = self.resource.key(self.server + API_SERVERS * index as u64);
        let txn = guarded_put(self.put(key, due), guard);
        self.call(TXN, &txn, due, Request::Update { index, guard });
    }

    fn read_page(&mut self, listing: Listing, due: Instant) {
        self.call(RANGE, &listing.request(), due, Request::Page(listing));
    }

    /// Builds a put whose value starts with the stamp of `due`.
    fn put(&mut self, key: String, due: Instant) -> PutRequest {
        let stamp = self.run.clock.stamp(due).to_le_bytes();
        let rest = value(self.resource.value_bytes() - stamp.len(), self.rng.random());
        let mut put = etcd::put(key, [&stamp[..], &rest[..]].concat());
        put.lease = self.lease;
        put
    }

    fn call(&mut self, path: &'static str, message: &impl Message, due: Instant, state: Request) {
        let id = self.connection.call(path, &message.encode_to_vec(), true);
        self.calls.insert(id, (due, state));
    }

    /// Sends the queued requests, and handles the responses of one read unless `wake` comes first.
    async fn exchange(&mut self, wake: Instant) -> Result<()> {
        self.connection.flush().await?;
        // Both branches are cancel safe: received bytes stay in the connection's buffer.
        tokio::select! {
            // The caller checks its schedule after every read, so reads cannot starve it.
            biased;
            received = self.connection.receive(&mut self.events) => received?,
            () = sleep_until(TokioInstant::from_std(wake)) => {}
        }
        for event in std::mem::take(&mut self.events) {
            match event {
                Event::Message(id, message) if self.watch == Some(id) => self.on_watch(message)?,
                Event::Ended(id) if self.watch == Some(id) => bail!("a watch stream ended"),
                Event::Message(id, message) => {
                    if let Some((due, request)) = self.calls.remove(&id) {
                        self.on_response(due, request, message)?;
                    }
                }
                Event::Ended(id) => {
                    if let Some((due, _)) = self.calls.remove(&id) {
                        self.run.record_failure(&mut self.latencies, due);
                    }
                }
            }
        }
        Ok(())
    }

    fn on_response(&mut self, due: Instant, request: Request, message: Bytes) -> Result<()> {
        match request {
            Request::Update { index, guard } => {
                let txn = TxnResponse::decode(message)?;
                if !txn.succeeded {
                    ensure!(guard == UNKNOWN, "an acknowledged write was lost");
                    self.revisions[index] = current_revision(&txn).context("an object was lost")?;
                    self.update(index, due);
                    return Ok(());
                }
                let revision = txn.header.context("a transaction has no header")?.revision;
                self.revisions[index] = revision;
                self.acknowledged.record(revision);
            }
            Request::Create => {
                let txn = TxnResponse::decode(message)?;
                ensure!(txn.succeeded, "a new event already exists");
            }
            Request::Page(mut listing) => {
                let page = RangeResponse::decode(message)?;
                listing.on_page(&page, self.resource.value_bytes())?;
                self.run.record(&mut self.latencies.pages, due);
                if !listing.is_complete() {
                    self.read_page(listing, Instant::now());
                }
            }
            Request::Grant => self.lease = LeaseGrantResponse::decode(message)?.id,
        }
        self.run.record_response(&mut self.latencies, due);
        Ok(())
    }

    fn on_watch(&mut self, message: Bytes) -> Result<()> {
        let response = WatchResponse::decode(message)?;
        let reason = &response.cancel_reason;
        ensure!(!response.canceled, "a watch was canceled: {reason}");
        let run = &self.run;
        let size = self.resource.value_bytes();
        for event in &response.events {
            if let Some(due) = self.watcher.on_event(event, size, run.clock, run.start)? {
                run.record(&mut self.latencies.deliveries, due);
            }
        }
        Ok(())
    }
}

/// Returns the revision of the object that a failed update read.
fn current_revision(txn: &TxnResponse) -> Option<i64> {
    match txn.responses.first()?.response.as_ref()? {
        AnyResponse::ResponseRange(range) => Some(range.kvs.first()?.mod_revision),
        _ => None,
    }
}
