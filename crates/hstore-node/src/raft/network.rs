//! openraft's network layer: sends Raft messages to peers.
//!
//! Appends are pipelined on a dedicated connection, at the times that `pacer` chooses. Votes,
//! heartbeats and leadership transfers are RPCs on the control connection, so a large append never
//! delays them. Each snapshot transfer has its own connection.
//!
//! Invariants:
//! - Every RPC completes within `soft_ttl`.
//! - An append stream fails if a response takes longer than `append_timeout`, plus the time to
//!   transfer a large entry.
//! - A stream's responses arrive in request order. A connection is never reused after an error or
//!   an unexpected response.
//! - A response never confirms a request sent after it; see `inflight_appends`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use hstore_core::id::NodeId;
use hstore_core::membership::Member;
use openraft::OptionalSend;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::time::{Instant, timeout_at};

use super::followers::Followers;
use super::inflight_appends::{Ack, InflightAppends};
use super::pacer::{Pace, Pacer, entry_bytes};
use super::snapshot::{Snapshot, SnapshotData, SnapshotFiles, send_snapshot};
use super::types::{RpcError, TypeConfig, Vote, network_error, unreachable};
use super::wire;
use crate::env::{Class, Duplex, TransportError};
use crate::peer::{CallError, RpcClient, kind};
use crate::sync::{expired, or_pending};

/// The maximum number of unacknowledged appends. It must be below a connection's buffer capacity,
/// so that responses always fit and the two ends cannot deadlock.
const APPENDS_IN_FLIGHT_MAX: usize = 32;

/// Above this size, an entry extends the timeout by a second per MiB. On a slow link, it would
/// otherwise be sent again forever.
const LARGE_ENTRY_BYTES: usize = 2 << 20;

/// Returns the time that the large entries of `request` may take to arrive.
fn transfer_time(request: &AppendEntriesRequest<TypeConfig>) -> Duration {
    let sizes = request.entries.iter().map(entry_bytes);
    let bytes: usize = sizes.filter(|bytes| *bytes > LARGE_ENTRY_BYTES).sum();
    Duration::from_secs(bytes as u64 >> 20)
}

type StreamItem = Result<wire::AppendResult, RpcError>;

/// Creates openraft's per-peer clients.
#[derive(Clone)]
pub(crate) struct Network {
    pub(super) rpc: RpcClient,
    pub(super) snapshots: SnapshotFiles,
    pub(super) append_timeout: Duration,
    /// Replication progress, available once openraft has started.
    pub(super) progress: Arc<OnceLock<WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>>>,
    /// The membership, available once openraft has started.
    pub(super) server: Arc<OnceLock<WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>>>,
    pub(super) followers: Followers,
}

impl Network {
    /// Returns the index of the last entry that a follower acknowledged to this leader.
    fn acknowledged(&self, follower: NodeId) -> Option<u64> {
        let progress = self.progress.get()?.borrow_watched();
        let matched = progress.replication.as_ref()?.get(&follower.0)?;
        matched.map(|id| id.index)
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Member) -> Client {
        let target = NodeId(target);
        self.rpc.directory().set_member(target, node);
        Client {
            network: self.clone(),
            target,
            heartbeats: false,
            idle_connection: None,
            has_timed_out: false,
            has_logged_loss: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Client {
        Client {
            heartbeats: true,
            ..self.new_client(target, node).await
        }
    }
}

/// The Raft client for one peer.
pub(crate) struct Client {
    network: Network,
    target: NodeId,
    /// Whether this client sends heartbeats, which use the control connection to bypass appends.
    heartbeats: bool,
    /// The append connection between two streams.
    idle_connection: Option<Duplex>,
    /// Whether the previous stream timed out while connecting.
    has_timed_out: bool,
    has_logged_loss: bool,
}

impl Client {
    async fn call(&self, kind: u32, body: Bytes, option: &RPCOption) -> Result<Bytes, RpcError> {
        let ttl = option.soft_ttl();
        let deadline = Instant::now() + ttl;
        let response = self.network.rpc.call(self.target, kind, body, deadline);
        response.await.map_err(|error| match error {
            CallError::Unreachable(_) | CallError::Rejected(_) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
            CallError::Disconnected => RPCError::Network(NetworkError::new(&error)),
            CallError::Timeout => self.timeout(ttl),
        })
    }

    async fn request_vote(
        &self,
        kind: u32,
        request: &VoteRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let body = wire::encode_vote_request(request);
        let response = wire::decode_vote_response(&self.call(kind, body, option).await?);
        response.ok_or_else(|| network_error("malformed vote response"))
    }

    /// Sends each heartbeat as a separate RPC.
    fn stream_heartbeats<S>(&mut self, input: S, option: RPCOption) -> BoxStream<'_, StreamItem>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let results = futures::stream::unfold(Some((self, input, option)), |state| async move {
            let (client, mut input, option) = state?;
            let request = input.next().await?;
            let mut frames = wire::encode_append(&request, false);
            let body = frames.swap_remove(0);
            let response = match client.call(kind::HEARTBEAT, body, &option).await {
                Ok(response) => wire::decode_append_result(&response)
                    .ok_or_else(|| network_error("malformed heartbeat response"))
                    .and_then(|(result, _is_unwatched)| client.check_conflict(result)),
                Err(error) => Err(error),
            };
            let next = matches!(response, Ok(Ok(_))).then_some((client, input, option));
            Some((response, next))
        });
        results.boxed()
    }

    /// Reports a follower that rejects an entry it has acknowledged as unreachable. Given the
    /// conflict, openraft would retry without backoff and count the follower towards its quorum.
    fn check_conflict(
        &mut self,
        result: wire::AppendResult,
    ) -> Result<wire::AppendResult, RpcError> {
        if let Err(AppendError::Conflict { log_id: entry, .. }) = &result
            && (self.heartbeats || Some(entry.index) <= self.network.acknowledged(self.target))
        {
            let reason = "follower lost acknowledged log entries and must be replaced".to_owned();
            if !std::mem::replace(&mut self.has_logged_loss, true) {
                tracing::warn!(peer = %self.target, index = entry.index, "{reason}");
            }
            return Err(unreachable(&TransportError::Unreachable { reason }));
        }
        Ok(result)
    }

    fn timeout(&self, after: Duration) -> RpcError {
        RPCError::Timeout(Timeout {
            action: RPCTypes::AppendEntries,
            id: self.network.rpc.directory().node().0,
            target: self.target.0,
            timeout: after,
        })
    }

    /// Reuses the previous stream's connection if that stream ended cleanly, or opens a new one.
    async fn connect(&mut self) -> Result<Duplex, RpcError> {
        let ttl = self.network.append_timeout;
        if let Some(connection) = self.idle_connection.take()
            && !connection.tx.is_closed()
        {
            return Ok(connection);
        }
        let directory = self.network.rpc.directory();
        let connecting = directory.connect(self.target, Class::Append);
        match timeout_at(Instant::now() + ttl, connecting).await {
            Ok(Ok(duplex)) => Ok(duplex),
            Ok(Err(error)) => Err(unreachable(&error)),
            Err(_elapsed) => {
                self.has_timed_out = true;
                Err(self.timeout(ttl))
            }
        }
    }
}

struct AppendStream<'s, S> {
    client: &'s mut Client,
    connection: Duplex,
    /// The remaining requests, or `None` once they are exhausted.
    input: Option<S>,
    in_flight: InflightAppends,
    pacer: Pacer,
    /// The time allowed for the large entries in flight. No request is read until they are
    /// acknowledged, which bounds the memory at both ends.
    transfer_time: Duration,
}

enum Step {
    Request(AppendEntriesRequest<TypeConfig>),
    /// The pacer may have a request that is due.
    Wake,
    InputEnded,
    Response(Option<Bytes>),
    Timeout,
}

impl<S> AppendStream<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    /// Returns the next response, or `None` after the last. Not cancel safe: it may hold a partly
    /// sent request. Only dropping the stream cancels it, which also closes the connection.
    async fn next(&mut self) -> Option<Result<wire::AppendResult, RpcError>> {
        loop {
            if self.in_flight.len() == 0 {
                self.transfer_time = Duration::ZERO;
            }
            let wake_at = match self.send_due().await {
                Ok(wake_at) => wake_at,
                Err(error) => return Some(Err(error)),
            };
            if self.input.is_none() && self.in_flight.len() == 0 {
                return None;
            }
            let timeout = self.timeout();
            match self.step(wake_at).await {
                Step::Request(request) => self.push(request),
                Step::Wake => {}
                Step::InputEnded => {
                    self.input = None;
                    self.pacer.finish();
                }
                Step::Response(frame) => {
                    let response = frame.as_ref().and_then(wire::decode_append_result);
                    let Some((response, is_unwatched)) = response else {
                        return Some(Err(network_error("connection lost")));
                    };
                    let latency = self.in_flight.sync_latency();
                    self.pacer.on_ack(latency, is_unwatched);
                    match response
                        .as_ref()
                        .map(|matching| self.in_flight.on_ack(*matching))
                    {
                        Ok(Ack::Withhold) => {}
                        Ok(Ack::Unexpected) => {
                            return Some(Err(network_error("unexpected append response")));
                        }
                        // A rejection of any request ends the stream.
                        Ok(Ack::Deliver) | Err(_) => {
                            return Some(self.client.check_conflict(response));
                        }
                    }
                }
                Step::Timeout => return Some(Err(self.client.timeout(timeout))),
            }
        }
    }

    fn timeout(&self) -> Duration {
        self.client.network.append_timeout + self.transfer_time
    }

    fn push(&mut self, request: AppendEntriesRequest<TypeConfig>) {
        let server = self.client.network.server.get();
        let server = server.map(WatchReceiver::borrow_watched);
        let membership = server.as_ref().map(|it| it.membership_config.membership());
        let configs = membership.map_or(&[][..], |it| it.get_joint_config());
        self.pacer.push(request, configs, &self.in_flight);
    }

    /// Sends the requests that are due, and returns when the next one will be.
    async fn send_due(&mut self) -> Result<Option<Instant>, RpcError> {
        loop {
            let (request, must_sync) = match self.pacer.next() {
                Pace::Sync(request) => (request, true),
                Pace::Notify(request) => (request, false),
                Pace::Wait(deadline) => return Ok(deadline),
            };
            self.transfer_time += transfer_time(&request);
            let timeout = self.timeout();
            let is_notice = !self.in_flight.on_send(&request, must_sync);
            for frame in wire::encode_append(&request, is_notice) {
                let sending = self.connection.tx.send(frame);
                match timeout_at(Instant::now() + timeout, sending).await {
                    Ok(Ok(())) => {}
                    Ok(Err(_closed)) => return Err(network_error("connection lost")),
                    Err(_elapsed) => return Err(self.client.timeout(timeout)),
                }
            }
        }
    }

    async fn step(&mut self, wake_at: Option<Instant>) -> Step {
        let oldest = self.in_flight.oldest();
        let deadline = oldest.map(|sent| sent + self.timeout());
        let may_send = self.in_flight.len() < APPENDS_IN_FLIGHT_MAX && self.transfer_time.is_zero();
        let input = self.input.as_mut().filter(|_input| may_send);
        tokio::select! {
            // Responses first: they advance the commit index.
            biased;
            frame = self.connection.rx.recv() => Step::Response(frame),
            request = or_pending(input.map(StreamExt::next)) => {
                request.map_or(Step::InputEnded, Step::Request)
            }
            () = self.pacer.changed(), if wake_at.is_some() => Step::Wake,
            () = expired(wake_at) => Step::Wake,
            () = expired(deadline) => Step::Timeout,
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    /// Used only for heartbeats. Replication uses `stream_append`.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<wire::AppendResult, RpcError> {
        let mut results = self
            .stream_append(futures::stream::iter([request]), option)
            .await?;
        match results.next().await {
            Some(result) => result,
            None => Err(network_error("no response")),
        }
    }

    fn stream_append<S>(
        &mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'_, Result<BoxStream<'_, StreamItem>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.heartbeats {
                return Ok(self.stream_heartbeats(input, option));
            }
            // A connection is opened only once there is something to send.
            let Some(first) = input.next().await else {
                return Ok(futures::stream::empty().boxed());
            };
            // After a failed stream, openraft sends the commit index before it allows a purge.
            // Heartbeats carry that too, so it is not worth a second timeout. See
            // `unreachable_follower_holds_little_log_and_no_segments`.
            if std::mem::take(&mut self.has_timed_out) && first.entries.is_empty() {
                return Err(network_error("the previous connection attempt timed out"));
            }
            // openraft lets a closed stream finish. If it registered after connecting, it could
            // replace its successor.
            let pacer = Pacer::new(self.target, self.network.followers.clone(), first);
            let connection = self.connect().await?;
            let appends = AppendStream {
                pacer,
                client: self,
                connection,
                input: Some(input),
                in_flight: InflightAppends::default(),
                transfer_time: Duration::ZERO,
            };
            let results = futures::stream::unfold(Some(appends), |appends| async move {
                let mut appends = appends?;
                match appends.next().await {
                    Some(Ok(Ok(matching))) => Some((Ok(Ok(matching)), Some(appends))),
                    // The follower closes its stream after an error, so end this one too.
                    Some(result) => Some((result, None)),
                    None => {
                        appends.client.idle_connection = Some(appends.connection);
                        None
                    }
                }
            });
            Ok(results.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(kind::VOTE, &request, &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(kind::PRE_VOTE, &request, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let directory = self.network.rpc.directory();
        let (files, ttl) = (&self.network.snapshots, option.soft_ttl());
        let sending = send_snapshot(directory, files, self.target, vote, snapshot, ttl);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let body = wire::encode_transfer(&request);
        self.call(kind::TRANSFER, body, &option).await?;
        Ok(Ok(()))
    }
}
