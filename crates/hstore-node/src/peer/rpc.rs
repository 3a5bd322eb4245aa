//! The peer RPC client. It multiplexes requests over one control connection per peer.
//!
//! Invariants:
//! - Every call returns by its deadline.
//! - When a connection fails, all requests on it fail, and the next request reconnects.
//! - A request whose caller has stopped waiting is not sent.
//! - A connection that receives no frame until a request's deadline is closed, because the
//!   transport is slow to detect a dead connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::directory::Directory;
use super::frame::{Rejection, RpcRequest, RpcResponse, decode, encode};
use super::kind;
use super::round_trips::{RoundTrips, RttHistogram, RttMinimum};
use super::window::Window;
use crate::env::{Class, Duplex, TransportError};
use crate::runtime::Tasks;
use crate::sync::{Mutex, expired};

/// The maximum number of requests queued per peer. Further callers wait, up to their deadline.
const QUEUED_CALLS_MAX: usize = 256;

/// The minimum time to wait for a frame before closing a connection, regardless of the request's
/// deadline. It exceeds any round-trip time at which a leader is stable, so a slow link on which
/// every heartbeat times out is not reopened for each one.
const READ_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The request kind used to measure round-trip time. Heartbeats wait for no disk and no other node.
const TIMED_KIND: u32 = kind::HEARTBEAT;

/// The reason a peer RPC failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// The connection failed after the request was submitted. The peer may have received it.
    #[error("connection lost")]
    Disconnected,
    #[error("the peer rejected the request: {}", .0.reason)]
    Rejected(Rejection),
    #[error("the request timed out")]
    Timeout,
    /// No connection could be opened, so the request was not sent.
    #[error("{0}")]
    Unreachable(String),
}

type Responder = oneshot::Sender<Result<Bytes, CallError>>;

struct Call {
    kind: u32,
    body: Bytes,
    deadline: Instant,
    responder: Responder,
}

/// Sends RPCs to peers. Clones share the connections.
#[derive(Clone)]
pub(crate) struct RpcClient {
    directory: Directory,
    tasks: Tasks,
    channels: Arc<Mutex<BTreeMap<NodeId, Channel>>>,
    pub(crate) failed_heartbeats: Arc<AtomicU64>,
}

/// A handle to the task that owns the connection to one peer.
#[derive(Clone)]
struct Channel {
    calls: mpsc::Sender<Call>,
    meter: Arc<Meter>,
}

/// The measurements of the link to one peer, kept across reconnections.
#[derive(Default)]
struct Meter {
    heartbeats: RttHistogram,
    /// Of all calls since the last one that got no response.
    minimum: Mutex<RttMinimum>,
    /// The round trip of the latest heartbeat, unless it failed.
    last_heartbeat: Mutex<Option<Duration>>,
    /// The bytes of entries and snapshots that the peer has received.
    delivered_bytes: AtomicU64,
    /// When the predecessor of the latest connection failed.
    last_outage: Mutex<Option<Instant>>,
}

impl RpcClient {
    pub(crate) fn new(directory: Directory, tasks: Tasks) -> RpcClient {
        RpcClient {
            directory,
            tasks,
            channels: Arc::default(),
            failed_heartbeats: Arc::default(),
        }
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Sends a request to a peer and waits for the response.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        kind: u32,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        if !matches!(kind, kind::PROBE | kind::STATUS) {
            let checked = self.directory.check_release(to);
            checked.map_err(|error| CallError::Unreachable(error.to_string()))?;
        }
        let (responder, response) = oneshot::channel();
        let channel = self.channel(to);
        let started_at = Instant::now();
        let exchange = async {
            let call = Call {
                kind,
                body,
                deadline,
                responder,
            };
            if channel.calls.send(call).await.is_err() {
                return Err(CallError::Disconnected);
            }
            response.await.unwrap_or(Err(CallError::Disconnected))
        };
        let result = timeout_at(deadline, exchange)
            .await
            .unwrap_or(Err(CallError::Timeout));
        match &result {
            Ok(_) => channel.meter.minimum.lock().record(started_at),
            Err(CallError::Rejected(_)) => {}
            Err(_) => *channel.meter.minimum.lock() = RttMinimum::default(),
        }
        if kind == TIMED_KIND {
            let round_trip = result.is_ok().then(|| started_at.elapsed());
            *channel.meter.last_heartbeat.lock() = round_trip;
            match round_trip {
                Some(round_trip) => channel.meter.heartbeats.record(round_trip),
                None => _ = self.failed_heartbeats.fetch_add(1, Ordering::Relaxed),
            }
        }
        result
    }

    /// Passes a peer's receipt to the window of its transfer. Returns false if none was due.
    pub(crate) fn record_receipt(&self, from: NodeId, window: &mut Window) -> bool {
        let meter = self.channel(from).meter;
        let bytes = window.on_receipt(*meter.last_heartbeat.lock());
        meter
            .delivered_bytes
            .fetch_add(bytes.unwrap_or(0) as u64, Ordering::Relaxed);
        bytes.is_some()
    }

    /// Returns the bytes for which a peer has sent receipts.
    pub(crate) fn delivered_bytes(&self, to: NodeId) -> u64 {
        self.channel(to)
            .meter
            .delivered_bytes
            .load(Ordering::Relaxed)
    }

    /// Returns the round trip to a peer without the effects of load, if the peer responds.
    pub(crate) fn round_trip(&self, to: NodeId) -> Option<Duration> {
        self.channels.lock().get(&to)?.meter.minimum.lock().get()
    }

    /// Returns whether the connection to a peer has failed after `time`, and has been replaced.
    pub(crate) fn has_reconnected_since(&self, to: NodeId, time: Instant) -> bool {
        let channels = self.channels.lock();
        channels
            .get(&to)
            .is_some_and(|it| *it.meter.last_outage.lock() > Some(time))
    }

    /// Returns the heartbeat round-trip times of each peer.
    pub(crate) fn round_trips(&self) -> Vec<(NodeId, RoundTrips)> {
        let channels = self.channels.lock();
        let snapshots = channels
            .iter()
            .map(|(node, channel)| (*node, channel.meter.heartbeats.snapshot()));
        snapshots.collect()
    }

    /// Drops the channels of peers for which `keep` returns false, such as removed members.
    pub(crate) fn retain(&self, keep: impl Fn(NodeId) -> bool) {
        let mut channels = self.channels.lock();
        channels.retain(|node, _channel| keep(*node));
    }

    fn channel(&self, to: NodeId) -> Channel {
        let mut channels = self.channels.lock();
        let existing = channels.get(&to);
        if let Some(channel) = existing
            && !channel.calls.is_closed()
        {
            return channel.clone();
        }
        let meter = existing.map(|channel| Arc::clone(&channel.meter));
        let (calls, rx) = mpsc::channel(QUEUED_CALLS_MAX);
        let channel = Channel {
            calls,
            meter: meter.unwrap_or_default(),
        };
        channels.insert(to, channel.clone());
        self.tasks.spawn(
            "control connection",
            run_channel(to, self.directory.clone(), channel.meter.clone(), rx),
        );
        channel
    }
}

/// Runs the calls to one peer, connecting and reconnecting on demand, until the channel closes.
async fn run_channel(
    to: NodeId,
    directory: Directory,
    meter: Arc<Meter>,
    mut calls: mpsc::Receiver<Call>,
) {
    let mut failed_at = None;
    while let Some(first) = calls.recv().await {
        if first.responder.is_closed() {
            continue;
        }
        match directory.connect(to, Class::Control).await {
            Ok(duplex) => {
                *meter.last_outage.lock() = failed_at;
                run_connection(first, &mut calls, duplex).await;
                failed_at = Some(Instant::now());
            }
            Err(error) => {
                let error = match error {
                    TransportError::Refused { code, reason } => {
                        CallError::Rejected(Rejection { code, reason })
                    }
                    TransportError::ConnectionRefused { reason }
                    | TransportError::Unreachable { reason } => CallError::Unreachable(reason),
                };
                let _gone = first.responder.send(Err(error.clone()));
                // Fail the calls queued in the meantime too, so they do not wait for another
                // attempt.
                while let Ok(call) = calls.try_recv() {
                    let _gone = call.responder.send(Err(error.clone()));
                }
            }
        }
    }
}

/// Runs calls over one connection until it fails or times out.
async fn run_connection(first: Call, calls: &mut mpsc::Receiver<Call>, mut duplex: Duplex) {
    let mut waiting: BTreeMap<u64, Responder> = BTreeMap::new();
    // The earliest deadline among the requests sent since the last received frame.
    let mut read_deadline: Option<Instant> = None;
    let mut next_id = 0;
    let mut call = Some(first);
    loop {
        if let Some(call) = call.take().filter(|call| !call.responder.is_closed()) {
            next_id += 1;
            let request = encode(&RpcRequest {
                id: next_id,
                kind: call.kind,
                body: call.body,
            });
            waiting.insert(next_id, call.responder);
            let deadline = call.deadline.max(Instant::now() + READ_TIMEOUT_MIN);
            let until = read_deadline.map_or(deadline, |other| other.min(deadline));
            read_deadline = Some(until);
            // The same deadline applies if the peer stops reading.
            match timeout_at(until, duplex.tx.send(request)).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return,
            }
        }
        tokio::select! {
            // Responses first: they release callers and prove that the peer is alive.
            biased;
            frame = duplex.rx.recv() => {
                read_deadline = None;
                let response: Option<RpcResponse> = frame.as_ref().and_then(decode);
                let Some(response) = response else { return };
                if let Some(responder) = waiting.remove(&response.id) {
                    let _gone = responder.send(response.into_result().map_err(CallError::Rejected));
                }
                waiting.retain(|_id, responder| !responder.is_closed());
            }
            () = expired(read_deadline) => return,
            next = calls.recv() => match next {
                Some(next) => call = Some(next),
                None => return,
            },
        }
    }
}

#[cfg(test)]
mod tests {

    use hstore_core::membership::Member;
    use tokio::time::sleep;

    use super::*;
    use crate::runtime::Shutdown;
    use crate::testing::{DialFn, first_node};

    const PEER: NodeId = NodeId(2);

    /// The request kind that makes the mock peer stop reading.
    const STALL: u32 = 9;

    /// Returns the mock peer's response delay, or `None` to drop the request.
    type DelayFn = fn(connection: usize, kind: u32) -> Option<Duration>;

    /// Responds to requests with the connection's sequence number.
    async fn peer(tasks: Tasks, mut far: Duplex, connection: usize, delay_fn: DelayFn) {
        while let Some(frame) = far.rx.recv().await {
            let request: RpcRequest = decode(&frame).expect("valid request");
            if request.kind == STALL {
                return std::future::pending().await;
            }
            let Some(delay) = delay_fn(connection, request.kind) else {
                continue;
            };
            let tx = far.tx.clone();
            tasks.spawn("response", async move {
                sleep(delay).await;
                let body = Bytes::from(vec![connection as u8]);
                let response = encode(&RpcResponse::new(request.id, Ok(body)));
                let _closed = tx.send(response).await;
            });
        }
    }

    fn setup(delay_fn: DelayFn) -> (RpcClient, Arc<Mutex<usize>>) {
        let tasks = Tasks::new(Shutdown::default(), 1, None);
        let opened = Arc::new(Mutex::new(0));
        let peers = tasks.clone();
        let count = opened.clone();
        let transport = DialFn(move || {
            let (near, far) = Duplex::pair();
            *count.lock() += 1;
            peers.spawn("peer", peer(peers.clone(), far, *count.lock(), delay_fn));
            Ok(near)
        });
        let directory = Directory::new(first_node(), Arc::new(transport), Shutdown::default());
        directory.set_member(PEER, &Member::default());
        (RpcClient::new(directory, tasks), opened)
    }

    async fn call(client: &RpcClient, kind: u32, millis: u64) -> Result<u8, CallError> {
        let deadline = Instant::now() + Duration::from_millis(millis);
        let response = client.call(PEER, kind, Bytes::new(), deadline).await?;
        Ok(response[0])
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_connection_is_replaced_after_one_timeout() {
        let (client, _opened) =
            setup(|connection, _kind| (connection > 1).then_some(Duration::ZERO));
        assert_eq!(call(&client, 1, 1000).await, Err(CallError::Timeout));
        assert_eq!(call(&client, 1, 1000).await, Ok(2));
    }

    #[tokio::test(start_paused = true)]
    async fn single_timeout_does_not_close_responsive_connection() {
        let (client, opened) = setup(|_connection, kind| (kind != 7).then_some(Duration::ZERO));
        let silent = call(&client, 7, 1000);
        let others = async {
            sleep(Duration::from_millis(10)).await;
            call(&client, 1, 1000).await
        };
        assert_eq!(
            tokio::join!(silent, others),
            (Err(CallError::Timeout), Ok(1))
        );
        assert_eq!(call(&client, 1, 1000).await, Ok(1));
        assert_eq!(*opened.lock(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_connection_is_not_reopened_after_each_timeout() {
        let (client, opened) = setup(|_connection, _kind| Some(Duration::from_millis(300)));
        for _ in 0..20 {
            assert_eq!(call(&client, 1, 75).await, Err(CallError::Timeout));
        }
        assert_eq!(call(&client, 1, 400).await, Ok(1));
        assert_eq!(*opened.lock(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_replaced_when_peer_stops_reading() {
        let (client, _opened) = setup(|_connection, _kind| Some(Duration::ZERO));
        assert_eq!(call(&client, STALL, 1000).await, Err(CallError::Timeout));
        assert_eq!(call(&client, 1, 1000).await, Ok(2));
        let too_many = (0..200).map(|_| call(&client, STALL, 2000));
        for response in futures::future::join_all(too_many).await {
            assert!(response.is_err());
        }
        // The last requests may have stalled the next connection too. Let it time out.
        sleep(READ_TIMEOUT_MIN * 2).await;
        assert!(call(&client, 1, 1000).await.is_ok());
    }
}
