//! Simulated client hosts. They run the workload during the faults, and one of them verifies the
//! cluster after recovery.
//!
//! Invariants:
//! - Each client has at most one request in flight.
//! - Verification contacts each node directly, so that failover cannot hide a broken node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::future::join_all;
use hstore_check::history::{Call, ClientId, Consistency};
use hstore_client::{Client, ErrorCode};
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_workload::grpc::watcher::{self, FinalWrites};
use hstore_workload::grpc::{NodeClient, log_entries, send};
use hstore_workload::kv::{self, KvClient, KvWorkload};
use hstore_workload::{Response, SharedRecorder, Worker};
use rand::RngExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::metadata::MetadataMap;

use crate::host::{CLIENT_PORT, NODES, channel};
use crate::net::Net;

/// Each client host's name, number of clients, and number of initially known nodes. Clients
/// discover the remaining nodes.
pub(crate) const HOSTS: [(&str, u64, usize); 3] = [("c1", 2, 3), ("c2", 2, 3), ("c3", 1, 1)];

/// The stages of a run, in order.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Stage {
    Startup,
    Faults,
    Recovery,
    Verify,
    Verified,
}

/// Range of request timeouts. Only some are long enough to cover a failover.
const TIMEOUT_MS: std::ops::Range<u64> = 200..3_000;

const KEYS: [&str; 6] = ["k0", "k1", "k2", "k3", "k4", "k5"];

const WORKLOAD: KvWorkload = KvWorkload {
    keys: &KEYS,
    // Larger than one HTTP/2 frame.
    padding_bytes_max: 40_000,
    pause_ms_max: 100,
};

const WATCHER: ClientId = ClientId(100);

/// Allowed deadline overrun, covering the response's transit time and clock granularity.
const MARGIN: Duration = Duration::from_millis(150);

/// Timeout of each verification request.
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of write-read pairs during verification, sent to the nodes in turn.
const VERIFY_ROUNDS: usize = 9;

/// A deliberately injected bug that the checkers must detect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ClientBug {
    #[default]
    None,
    /// Resends a write with an unknown outcome as a new request.
    BlindRetries,
    /// Sends serializable reads but records them as linearizable.
    StaleReads,
}

/// State shared by all clients of a run.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) net: Net,
    pub(crate) recorder: SharedRecorder,
    stage: watch::Sender<Stage>,
    stop: watch::Sender<bool>,
    final_writes: watch::Sender<FinalWrites>,
    bug: ClientBug,
    /// The node that each client host preferred after its latest request.
    pub(crate) preferred: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

impl Shared {
    pub(crate) fn new(net: Net, bug: ClientBug) -> Shared {
        let clock = || turmoil::sim_elapsed().expect("called inside the simulation");
        Shared {
            net,
            recorder: SharedRecorder::new(clock),
            stage: watch::Sender::new(Stage::Startup),
            stop: watch::Sender::default(),
            final_writes: watch::Sender::default(),
            bug,
            preferred: Arc::default(),
        }
    }

    pub(crate) fn enter(&self, stage: Stage) {
        self.stage.send_replace(stage);
        self.stop.send_replace(stage >= Stage::Recovery);
    }

    pub(crate) fn has_reached(&self, stage: Stage) -> bool {
        *self.stage.borrow() >= stage
    }

    async fn await_stage(&self, stage: Stage) {
        while !self.has_reached(stage) {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Runs the clients of one host. The first host also runs a watcher and verifies the cluster.
    pub(crate) async fn run_host(
        self,
        host: &'static str,
        clients: std::ops::Range<u64>,
        known_nodes: usize,
        seed: u64,
    ) -> turmoil::Result {
        self.await_stage(Stage::Faults).await;
        let seed_of = |id: ClientId| seed.wrapping_add(id.0.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let connect = |id: ClientId| {
            let nodes = NODES.iter().cycle().skip(id.0 as usize).take(known_nodes);
            let addresses = nodes.map(|node| format!("{node}:{CLIENT_PORT}").parse().unwrap());
            Client::with_dialer(addresses.collect(), self.net.dialer(host), seed_of(id)).unwrap()
        };
        let workloads = join_all(clients.map(ClientId).map(|id| {
            let worker = Worker::new(&self.recorder, seed_of(id), self.stop.subscribe());
            let client = HostClient {
                shared: self.clone(),
                host,
                id,
                client: connect(id).wait_for_ready(),
            };
            WORKLOAD.run(worker, client)
        }));
        if host != HOSTS[0].0 {
            workloads.await;
            return Ok(());
        }
        let watcher = tokio::spawn(watcher::run(
            WATCHER,
            connect(WATCHER),
            KEYS.to_vec(),
            self.recorder.clone(),
            seed_of(WATCHER),
            self.final_writes.subscribe(),
        ));
        workloads.await;
        self.await_stage(Stage::Verify).await;
        self.verify(host).await?;
        self.enter(Stage::Verified);
        Ok(watcher.await??)
    }

    /// Writes and reads through each node, then reads the log back from each of them.
    async fn verify(&self, host: &str) -> Result<()> {
        let nodes = NODES.map(|node| NodeClient {
            id: ClientId(0),
            channel: channel(&self.net, host, node).unwrap(),
            metadata: MetadataMap::new(),
            timeout: RPC_TIMEOUT,
        });
        let keys = KEYS.map(Bytes::from);
        let mut writes = Vec::new();
        let rounds = NODES.iter().zip(&nodes).cycle().zip(keys.iter().cycle());
        for ((name, node), key) in rounds.take(VERIFY_ROUNDS) {
            let put = Call::Put(kv::put(key.clone(), self.recorder.unique_value()));
            for call in [put, kv::read(KeyRange::all())] {
                match node.record(&self.recorder, &call).await {
                    Ok((revision, Reply::Put { .. })) => writes.push((key.clone(), revision)),
                    Ok(_read) => {}
                    Err(code) => bail!("serve: {name} failed {call:?} with {code}"),
                }
            }
        }
        self.final_writes.send_replace(Some(Arc::new(writes)));
        let (log, _revision) = nodes[0].read_log(&keys).await?;
        for (name, node) in NODES.iter().zip(&nodes).skip(1) {
            if node.read_log(&keys).await?.0 != log {
                let violation = format!("divergence: the logs of {name} and {} differ", NODES[0]);
                self.recorder.report(violation);
            }
        }
        self.recorder.log(log_entries(log));
        Ok(())
    }
}

/// A key-value client that checks its deadlines and may have a [`ClientBug`].
struct HostClient {
    shared: Shared,
    host: &'static str,
    id: ClientId,
    client: Client,
}

impl KvClient for HostClient {
    async fn execute(&mut self, worker: &mut Worker, call: Call) -> Response {
        let id = self.id;
        let recorder = &worker.recorder;
        let started_at = Instant::now();
        let timeout = Duration::from_millis(worker.rng.random_range(TIMEOUT_MS));
        let send = self.send(call.clone(), timeout);
        let response = recorder.record(id, &call, send).await;
        let elapsed = started_at.elapsed();
        if elapsed > timeout + MARGIN {
            let now = recorder.now();
            let call = format!("{call:?}");
            recorder.report(format!(
                "late: client {id} at {now}: took {elapsed:?}, timeout {timeout:?}: {call:.60}"
            ));
        }
        let mut preferred = self.shared.preferred.lock().unwrap();
        preferred.insert(self.host, self.client.address().host().to_owned());
        response
    }
}

impl HostClient {
    async fn send(&self, mut call: Call, timeout: Duration) -> Response {
        let bug = self.shared.bug;
        if let (ClientBug::StaleReads, Call::Range { consistency, .. }) = (bug, &mut call) {
            *consistency = Consistency::Serializable;
        }
        let client = self.client.clone().with_timeout(timeout);
        match send(&client, &call).await {
            Err(ErrorCode::OutcomeUnknown) if bug == ClientBug::BlindRetries => {
                send(&client.with_timeout(Duration::from_mins(1)), &call).await
            }
            response => response,
        }
    }
}
