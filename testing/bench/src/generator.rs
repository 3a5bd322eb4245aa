//! The load generator. Clients share a few connections per node, like a pooled application.
//!
//! In a closed loop, each client sends its next request when it receives a response. An open loop
//! sends at a fixed rate and measures latency from the scheduled send time, which avoids
//! coordinated omission.
//!
//! Invariants:
//! - Any failed operation fails the phase, except that a load with a `Progress` counts rejections.
//! - For every system, the load is spread evenly over all nodes and connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use hdrhistogram::Histogram;
use hstore_client::Tls;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::etcd::{Endpoint, REQUEST_TIMEOUT, in_time};
use super::grpc::{Connection, Event, StreamId};
use super::operation::{Client, Dataset, Expected, Operation};
use super::statistics::histogram;
use super::ticker;

const CONNECTIONS_PER_NODE: usize = 4;

/// With more requests in flight on one connection, the server is considered overloaded.
const IN_FLIGHT_MAX: usize = 10_000;

/// How long a closed loop waits after a rejection. Immediate retries would take the CPU from an
/// overloaded server.
const BACKOFF: Duration = Duration::from_millis(50);

/// How requests are paced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pace {
    /// A closed loop with this number of clients.
    Closed(usize),
    /// An open loop with this number of requests per second.
    Open(u32),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) operation: Operation,
    pub(super) pace: Pace,
    pub(super) dataset: Dataset,
    pub(super) duration: Duration,
}

impl Load {
    pub(super) fn new(
        operation: Operation,
        pace: Pace,
        dataset: Dataset,
        duration: Duration,
    ) -> Load {
        Load {
            operation,
            pace,
            dataset,
            duration,
        }
    }
}

pub(super) struct LoadResult {
    pub(super) seconds: f64,
    pub(super) operations: u64,
    /// Latencies in microseconds.
    pub(super) latency: Histogram<u64>,
}

impl LoadResult {
    /// Describes a load that began at `start`, with one operation for each latency.
    pub(super) fn new(start: Instant, latency: Histogram<u64>) -> LoadResult {
        LoadResult {
            seconds: start.elapsed().as_secs_f64(),
            operations: latency.len(),
            latency,
        }
    }

    /// Returns the operations per second.
    pub(super) fn rate(&self) -> f64 {
        self.operations as f64 / self.seconds
    }
}

/// The results of a load that is still running.
#[derive(Clone)]
pub(super) struct Progress(Arc<Mutex<Counts>>);

pub(super) struct Counts {
    /// Successful operations since the start.
    pub(super) completed: u64,
    /// Errors and latencies since the last `take_recent`.
    pub(super) errors: u64,
    latency: Histogram<u64>,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress(Arc::new(Mutex::new(Counts {
            completed: 0,
            errors: 0,
            latency: histogram(),
        })))
    }
}

impl Progress {
    pub(super) fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().expect("counting does not panic")
    }

    /// Returns the latencies and the number of errors since the last call.
    pub(super) fn take_recent(&self) -> (Histogram<u64>, u64) {
        let mut counts = self.lock();
        let latency = std::mem::replace(&mut counts.latency, histogram());
        (latency, std::mem::take(&mut counts.errors))
    }
}

/// The client addresses of the cluster under test.
#[derive(Clone, Debug)]
pub(super) struct Servers {
    pub(super) addresses: Vec<String>,
    pub(super) tls: Option<Tls>,
    /// The login that every request carries.
    pub(super) token: Option<String>,
}

impl Servers {
    pub(super) async fn connect(&self, address: &str) -> Result<Connection> {
        let connection = Connection::with_tls(address, self.tls.as_ref()).await?;
        Ok(connection.with_token(self.token.clone()))
    }

    pub(super) fn node(&self, index: usize) -> Endpoint {
        Endpoint {
            address: self.addresses[index].clone(),
            tls: self.tls.clone(),
        }
    }

    /// Returns one address per connection, cycling through the nodes.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &String> {
        let count = CONNECTIONS_PER_NODE * self.addresses.len();
        self.addresses.iter().cycle().take(count)
    }

    /// Runs a load to completion.
    pub(super) async fn drive(&self, load: Load) -> Result<LoadResult> {
        self.prepare(load).await?.run().await
    }

    /// Creates and connects the clients of a load.
    pub(super) async fn prepare(&self, load: Load) -> Result<PreparedLoad> {
        let connections = self.endpoints().count();
        let count = match load.pace {
            Pace::Closed(clients) => clients,
            Pace::Open(_) => connections,
        };
        let client = |number| Client::new(number, load.operation, load.dataset);
        let mut clients: Vec<_> = (0..count as u64).map(client).collect();
        match load.operation {
            Operation::CompareAndSwap => {
                ensure!(load.dataset.keys >= count as u64, "each client needs a key");
                for (number, revision) in (0..).zip(self.revisions(load.dataset).await?) {
                    let owner = &mut clients[number as usize % count];
                    owner.own_keys.push((number, revision));
                }
            }
            Operation::KeepAlive(leases) => {
                for (index, id) in self.leases(leases).await?.into_iter().enumerate() {
                    clients[index % count].own_leases.push(id);
                }
            }
            Operation::List(None) => {
                for (number, client) in (0..).zip(&mut clients) {
                    client.stagger_list(number, count as u64);
                }
            }
            _ => {}
        }
        let mut workers = Vec::new();
        for address in self.endpoints().take(count) {
            workers.push(Worker::new(self.connect(address).await?, Vec::new()));
        }
        for (index, client) in clients.into_iter().enumerate() {
            workers[index % connections].clients.push(client);
        }
        Ok(PreparedLoad { load, workers })
    }
}

/// A load whose clients are ready to send.
pub(super) struct PreparedLoad {
    load: Load,
    workers: Vec<Worker>,
}

impl PreparedLoad {
    /// Reports each response to `progress`, and continues after a rejected request.
    pub(super) fn with_progress(mut self, progress: &Progress) -> PreparedLoad {
        for worker in &mut self.workers {
            worker.progress = Some(progress.clone());
        }
        self
    }

    /// Runs the load to completion.
    pub(super) async fn run(self) -> Result<LoadResult> {
        let PreparedLoad { load, workers } = self;
        let start = Instant::now();
        let end = start + load.duration;
        let mut tasks = JoinSet::new();
        match load.pace {
            Pace::Closed(_) => {
                for worker in workers {
                    tasks.spawn(worker.closed_loop(end));
                }
            }
            Pace::Open(rate) => {
                let ticks = ticker::start(rate, start, end, workers.len())?;
                for (worker, ticks) in workers.into_iter().zip(ticks) {
                    tasks.spawn(worker.open_loop(ticks));
                }
            }
        }
        let mut latency = histogram();
        while let Some(result) = tasks.join_next().await {
            latency.add(result??)?;
        }
        Ok(LoadResult::new(start, latency))
    }
}

/// One connection and its clients.
struct Worker {
    connection: Connection,
    clients: Vec<Client>,
    calls: BTreeMap<StreamId, Call>,
    events: Vec<Event>,
    progress: Option<Progress>,
    was_rejected: bool,
    latency: Histogram<u64>,
}

/// An RPC in flight.
struct Call {
    client: usize,
    expected: Expected,
    started_at: Instant,
    has_response: bool,
    unary: bool,
}

impl Worker {
    fn new(connection: Connection, clients: Vec<Client>) -> Worker {
        Worker {
            connection,
            clients,
            calls: BTreeMap::new(),
            events: Vec::new(),
            progress: None,
            was_rejected: false,
            latency: histogram(),
        }
    }

    /// Keeps one request in flight per client until `end`.
    async fn closed_loop(mut self, end: Instant) -> Result<Histogram<u64>> {
        let start = Instant::now();
        for client in 0..self.clients.len() {
            self.send(client, start);
        }
        let mut ready = Vec::new();
        while !self.calls.is_empty() {
            let events = in_time(self.connection.exchange()).await?;
            let mut now = Instant::now();
            for event in events {
                ready.extend(self.handle(event)?);
            }
            if std::mem::take(&mut self.was_rejected) {
                sleep(BACKOFF).await;
                now = Instant::now();
            }
            for client in ready.drain(..).filter(|_| now < end) {
                self.send(client, now);
            }
            if now >= end {
                // Streaming RPCs never end on their own.
                self.calls
                    .retain(|_, call| call.unary || !call.has_response);
            }
        }
        Ok(self.latency)
    }

    /// Sends one request per tick, then waits for the outstanding responses.
    async fn open_loop(mut self, mut ticks: UnboundedReceiver<Instant>) -> Result<Histogram<u64>> {
        let mut batch = Vec::new();
        let mut is_done = false;
        while !is_done || !self.calls.is_empty() {
            if self.calls.len() > IN_FLIGHT_MAX {
                bail!("the server cannot sustain the request rate");
            }
            self.connection.flush().await?;
            let has_pending = !self.calls.is_empty();
            let responses = timeout(REQUEST_TIMEOUT, self.connection.receive(&mut self.events));
            // Both branches are cancel safe: unread ticks stay in the channel, and received bytes
            // stay in the connection's buffer.
            tokio::select! {
                // Prefer due requests, because their latency is already accumulating.
                biased;
                count = ticks.recv_many(&mut batch, IN_FLIGHT_MAX), if !is_done => {
                    is_done = count == 0;
                    for due in batch.drain(..) {
                        self.send(0, due);
                    }
                }
                received = responses, if has_pending => {
                    received.context("request timed out")??;
                }
            }
            for event in std::mem::take(&mut self.events) {
                self.handle(event)?;
            }
        }
        Ok(self.latency)
    }

    /// Queues the client's next request. Its latency is measured from `started_at`.
    fn send(&mut self, client: usize, started_at: Instant) {
        let request = self.clients[client].next_request();
        let stream =
            |(id, call): (&StreamId, &Call)| (!call.unary && call.client == client).then_some(*id);
        // Only streaming requests search for their stream, since there may be thousands of calls.
        let id = if !request.unary
            && let Some(id) = self.calls.iter().find_map(stream)
        {
            self.connection.send(id, &request.message, false);
            id
        } else {
            let path = request.path;
            self.connection.call(path, &request.message, request.unary)
        };
        let call = Call {
            client,
            expected: request.expected,
            started_at,
            has_response: false,
            unary: request.unary,
        };
        self.calls.insert(id, call);
    }

    /// Handles an event and returns the client, if any, that can send its next request.
    fn handle(&mut self, event: Event) -> Result<Option<usize>> {
        match event {
            Event::Message(id, message) => {
                let Some(call) = self.calls.get_mut(&id) else {
                    return Ok(None);
                };
                if self.clients[call.client].on_response(call.expected, message)? {
                    let time = call.started_at.elapsed().as_micros();
                    self.latency.saturating_record(time as u64);
                    if let Some(mut counts) = self.progress.as_ref().map(Progress::lock) {
                        counts.completed += 1;
                        counts.latency.saturating_record(time as u64);
                    }
                }
                call.has_response = true;
                Ok((!call.unary).then_some(call.client))
            }
            Event::Ended(id) => {
                let Some(call) = self.calls.remove(&id) else {
                    return Ok(None);
                };
                if !call.has_response {
                    let Some(progress) = &self.progress else {
                        bail!("a request was rejected; expected {:?}", call.expected);
                    };
                    progress.lock().errors += 1;
                    self.was_rejected = true;
                }
                Ok(Some(call.client))
            }
        }
    }
}

/// Runs `client` on a thread of its own, so that the work of other clients does not count as its
/// latency.
pub(super) fn on_own_thread<T: Send + 'static>(
    client: impl Future<Output = Result<T>> + Send + 'static,
) -> JoinHandle<Result<T>> {
    tokio::task::spawn_blocking(|| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build()?.block_on(client)
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    /// The only key that the client writes.
    const KEY: &[u8] = b"0000000000000000";

    async fn connect() -> (TcpListener, Worker) {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap().to_string();
        let client = Client::new(0, Operation::Put, Dataset::new(1, 8));
        let worker = Worker::new(Connection::open(&address).await.unwrap(), vec![client]);
        (server, worker)
    }

    /// Returns the number of completed writes when all are due at once and the server responds only
    /// after receiving all of them.
    async fn run_open_loop(requests: u8) -> u64 {
        let (server, worker) = connect().await;
        let (sender, ticks) = unbounded_channel();
        for _request in 0..requests {
            sender.send(Instant::now()).unwrap();
        }
        drop(sender);
        let serve = async {
            let (mut stream, _) = server.accept().await.unwrap();
            let mut received = Vec::new();
            let is_key = |bytes: &&[u8]| *bytes == KEY;
            while received.windows(KEY.len()).filter(is_key).count() < usize::from(requests) {
                let read = stream.read_buf(&mut received).await.unwrap();
                assert!(read > 0, "the client disconnected");
            }
            for number in 0..requests {
                // A DATA frame with END_STREAM that holds a `PutResponse` with an empty header.
                let header = [0, 0, 7, 0, 1, 0, 0, 0, 2 * number + 1];
                let message = [0, 0, 0, 0, 2, 10, 0];
                let frame = [&header[..], &message[..]].concat();
                stream.write_all(&frame).await.unwrap();
            }
            // Keep the connection open until the client has read every response.
            stream
        };
        let (latency, _stream) = tokio::join!(worker.open_loop(ticks), serve);
        latency.unwrap().len()
    }

    #[tokio::test]
    async fn rejection_fails_the_load_unless_it_is_counted() {
        let (_server, mut worker) = connect().await;
        let respond = |worker: &mut Worker, event: fn(StreamId) -> Event| {
            worker.send(0, Instant::now());
            let id = *worker.calls.last_key_value().unwrap().0;
            worker.handle(event(id))
        };
        respond(&mut worker, Event::Ended).unwrap_err();
        let progress = Progress::default();
        worker.progress = Some(progress.clone());
        assert_eq!(respond(&mut worker, Event::Ended).unwrap(), Some(0));
        respond(&mut worker, |id| Event::Message(id, vec![10, 0].into())).unwrap();
        for expected in [(1, 1), (0, 0)] {
            let (latency, errors) = progress.take_recent();
            assert_eq!((latency.len(), errors), expected);
            assert_eq!(progress.lock().completed, 1);
        }
    }

    #[tokio::test]
    async fn open_loop_sends_on_every_tick_and_waits_for_all_responses() {
        assert_eq!(run_open_loop(0).await, 0);
        assert_eq!(run_open_loop(3).await, 3);
    }
}
