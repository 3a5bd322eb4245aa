//! openraft's network layer: sends Raft messages to peers.
//!
//! Appends are pipelined on a dedicated connection, at the times that `pacer` chooses. Votes,
//! heartbeats and leadership transfers are RPCs on the control connection, so a large append never
//! delays them. Each snapshot transfer has its own connection.
//!
//! Invariants:
//! - Every RPC has a time limit.
//! - An append stream fails only if it makes no progress, however slow its link is.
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
use hstore_core::injected_bugs::Bug;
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

use super::announcer::{Announcements, Announcer};
use super::append_connection::{AppendConnection, Event};
use super::followers::Followers;
use super::inflight_appends::{InflightAppends, end_of};
use super::pacer::{Pace, Pacer};
use super::snapshot_sender::send_snapshot;
use crate::env::{Class, TransportError};
use crate::peer::{CallError, RpcClient, kind};
use crate::raft::lineage::Lineage;
use crate::raft::snapshot::{Snapshot, SnapshotData, SnapshotFiles};
use crate::raft::types::{RpcError, TypeConfig, Vote, network_error, unreachable};
use crate::raft::wire;
use crate::sync::{expired, or_pending};
use crate::timing::Timing;

/// No request is read while this much is unacknowledged, which bounds the memory at both ends.
const APPENDS_IN_FLIGHT_MAX: usize = 32;
const BYTES_IN_FLIGHT_MAX: usize = 32 << 20;

/// Extends the timeout for each KiB of an append, which the follower must write to its disk.
const SYNC_TIME_PER_KIB: Duration = Duration::from_millis(2);

/// The same for a follower that sends no receipts. It allows for a link of 1 Mbit/s.
const TRANSFER_TIME_PER_KIB: Duration = Duration::from_millis(10);

type StreamItem = Result<wire::AppendResult, RpcError>;

/// Creates openraft's per-peer clients.
#[derive(Clone)]
pub(crate) struct Network {
    pub(in crate::raft) rpc: RpcClient,
    pub(in crate::raft) snapshots: SnapshotFiles,
    pub(in crate::raft) timing: Arc<Timing>,
    /// Replication progress, available once openraft has started.
    pub(in crate::raft) progress:
        Arc<OnceLock<WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>>>,
    /// The membership, available once openraft has started.
    pub(in crate::raft) server:
        Arc<OnceLock<WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>>>,
    pub(in crate::raft) followers: Followers,
    pub(in crate::raft) lineage: Lineage,
    pub(in crate::raft) announcements: Arc<Announcements>,
}

impl Network {
    fn append_timeout(&self) -> Duration {
        self.timing.with_sync(self.timing.append)
    }

    /// Returns the index of the last entry that a follower acknowledged to this leader.
    fn acknowledged(&self, follower: NodeId) -> Option<u64> {
        let progress = self.progress.get()?.borrow_watched();
        let matched = progress.replication.as_ref()?.get(&follower.0)?;
        matched.map(|id| id.index)
    }

    fn has_newer_vote(&self, vote: Vote) -> bool {
        self.server
            .get()
            .is_some_and(|it| it.borrow_watched().vote > vote)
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
    idle_connection: Option<AppendConnection>,
    /// Whether the previous stream timed out while connecting.
    has_timed_out: bool,
    has_logged_loss: bool,
}

impl Client {
    async fn call(&self, kind: u32, body: Bytes, ttl: Duration) -> Result<Bytes, RpcError> {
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
        ttl: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let body = wire::encode_vote_request(request);
        let response = wire::decode_vote_response(&self.call(kind, body, ttl).await?);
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
            let response = match client.call(kind::HEARTBEAT, body, option.soft_ttl()).await {
                Ok(response) => wire::decode_append_result(&response)
                    .ok_or_else(|| network_error("malformed heartbeat response"))
                    .and_then(|response| client.check_conflict(response.result)),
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

    /// Opens the connection of a stream. Gives up early if that stream keeps the log from being purged.
    async fn connect(&mut self, vote: Vote, pacer: &Pacer) -> Result<AppendConnection, RpcError> {
        let start = Instant::now();
        let directory = self.network.rpc.directory();
        let purge_waits = async {
            while !pacer.delays_purge() {
                pacer.changed().await;
            }
        };
        let result = tokio::select! {
            biased;
            result = directory.connect(self.target, Class::Append) => Some(result),
            _ = timeout_at(start + self.network.timing.connect, purge_waits) => None,
        };
        match result {
            Some(Ok(duplex)) => Ok(AppendConnection::new(
                duplex,
                self.network.rpc.clone(),
                self.target,
                self.network.lineage.chain(vote.leader_id),
            )),
            Some(Err(error)) => Err(unreachable(&error)),
            None => {
                self.has_timed_out = true;
                Err(self.timeout(start.elapsed()))
            }
        }
    }

    /// Sends an empty append on a new connection, and waits for the result.
    async fn probe(
        &mut self,
        connection: &mut AppendConnection,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> StreamItem {
        let ttl = self.network.append_timeout();
        connection.send(request, false);
        let event = timeout_at(Instant::now() + ttl, connection.next_event()).await;
        match event.map_err(|_elapsed| self.timeout(ttl))?? {
            Event::Response(response) => self.check_conflict(response.result),
            Event::Progress => Err(network_error("unexpected append response")),
        }
    }
}

struct AppendStream<'s, S> {
    client: &'s mut Client,
    connection: AppendConnection,
    vote: Vote,
    /// The remaining requests, or `None` once they are exhausted.
    input: Option<S>,
    in_flight: InflightAppends,
    pacer: Pacer,
    announcer: Announcer,
    /// When the stream last made progress, or began to wait for the follower.
    waiting_since: Option<Instant>,
}

enum Step {
    Request(AppendEntriesRequest<TypeConfig>),
    /// A request or an announcement may be due.
    Wake,
    InputEnded,
    Event(Result<Event, RpcError>),
    Timeout,
}

impl<S> AppendStream<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    /// Returns the next response, or `None` after the last.
    async fn next(&mut self) -> Option<StreamItem> {
        let mut has_read = false;
        loop {
            // With nothing unsent, the entries may just not have been read yet.
            if (has_read || self.connection.has_unsent()) && self.pacer.delays_purge() {
                return Some(Err(network_error("the follower needs a snapshot")));
            }
            let wake_at = self.send_due();
            if self.connection.has_unsent() && self.client.network.has_newer_vote(self.vote) {
                return Some(Err(network_error("this node is no longer the leader")));
            }
            if self.in_flight.len() > 0 || self.connection.has_unsent() {
                self.waiting_since.get_or_insert_with(Instant::now);
            } else if self.input.is_none() {
                return None;
            } else {
                self.waiting_since = None;
            }
            let step = self.step(wake_at).await;
            has_read = matches!(step, Step::Request(_));
            match step {
                Step::Request(request) => self.push(request),
                Step::Wake => {}
                Step::InputEnded => {
                    self.input = None;
                    self.pacer.finish();
                }
                Step::Event(Err(error)) => return Some(Err(error)),
                Step::Event(Ok(Event::Progress)) => self.waiting_since = None,
                Step::Event(Ok(Event::Response(wire::AppendResponse {
                    result: response,
                    is_unwatched,
                    commits_early,
                    ..
                }))) => {
                    self.waiting_since = None;
                    let latency = self.in_flight.sync_latency();
                    self.pacer.on_ack(latency, is_unwatched);
                    if let Ok(matching) = response {
                        if !self.in_flight.on_ack(matching) {
                            return Some(Err(network_error("unexpected append response")));
                        }
                        self.announcer
                            .on_ack(matching, || self.connection.round_trip());
                    }
                    self.announcer.on_response(commits_early, !is_unwatched);
                    return Some(self.client.check_conflict(response));
                }
                // The followers may have reported slower syncs meanwhile.
                Step::Timeout if self.deadline() > Some(Instant::now()) => {}
                Step::Timeout => return Some(Err(self.client.timeout(self.timeout()))),
            }
        }
    }

    fn timeout(&self) -> Duration {
        let per_kib = if self.connection.has_receipts() {
            SYNC_TIME_PER_KIB
        } else {
            TRANSFER_TIME_PER_KIB
        };
        self.client.network.append_timeout()
            + per_kib * (self.in_flight.oldest_bytes() >> 10) as u32
    }

    fn deadline(&self) -> Option<Instant> {
        if Bug::AppendsIgnoreBandwidth.is_enabled() {
            return Some(self.in_flight.oldest()? + self.client.network.append_timeout());
        }
        Some(self.waiting_since? + self.timeout())
    }

    fn push(&mut self, request: AppendEntriesRequest<TypeConfig>) {
        let server = self.client.network.server.get();
        let server = server.map(WatchReceiver::borrow_watched);
        let membership = server.as_ref().map(|it| it.membership_config.membership());
        let configs = membership.map_or(&[][..], |it| it.get_joint_config());
        self.pacer.commits_early = self.announcer.update();
        self.pacer.push(request, configs);
    }

    /// Sends the requests that are due, and returns when the next one will be.
    fn send_due(&mut self) -> Option<Instant> {
        self.connection.flush();
        let deadline = loop {
            let (request, is_notice) = match self.pacer.next() {
                Pace::Sync(request) => {
                    self.in_flight.on_send(&request);
                    (request, false)
                }
                Pace::Notify(request) => (request, true),
                Pace::Wait(deadline) => break deadline,
            };
            self.announcer
                .on_send(end_of(&request), request.leader_commit);
            self.connection.send(&request, is_notice);
        };
        if !self.connection.has_unsent()
            && let Some(id) = self.announcer.next()
        {
            self.connection
                .send_optional(wire::encode_synced(&self.vote, &id));
        }
        deadline
    }

    async fn step(&mut self, wake_at: Option<Instant>) -> Step {
        let deadline = self.deadline();
        let may_send = self.in_flight.len() < APPENDS_IN_FLIGHT_MAX
            && self.in_flight.bytes() < BYTES_IN_FLIGHT_MAX
            && !self.connection.has_unsent();
        let input = self.input.as_mut().filter(|_input| may_send);
        tokio::select! {
            // Responses first: they advance the commit index.
            biased;
            event = self.connection.next_event() => Step::Event(event),
            request = or_pending(input.map(StreamExt::next)) => {
                request.map_or(Step::InputEnded, Step::Request)
            }
            () = self.pacer.changed(), if wake_at.is_some() => Step::Wake,
            () = self.announcer.changed() => Step::Wake,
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
            let idle = self.idle_connection.take().filter(|it| !it.is_closed());
            // A follower that rejects this position would receive the entries in vain.
            let needs_probe = idle.is_none() && !AppendConnection::can_open_with(&first);
            let empty = AppendEntriesRequest {
                entries: Vec::new(),
                ..first
            };
            // openraft lets a closed stream finish. If it registered after connecting, it could
            // replace its successor.
            let pacer = Pacer::new(self.target, self.network.followers.clone(), first);
            let mut connection = match idle {
                Some(connection) => connection,
                None => self.connect(empty.vote, &pacer).await?,
            };
            if needs_probe && let Err(rejection) = self.probe(&mut connection, &empty).await? {
                return Ok(futures::stream::iter([Ok(Err(rejection))]).boxed());
            }
            let appends = AppendStream {
                pacer,
                announcer: Announcer::new(
                    self.network.announcements.clone(),
                    self.target,
                    empty.vote,
                ),
                client: self,
                connection,
                input: Some(input),
                in_flight: InflightAppends::default(),
                vote: empty.vote,
                waiting_since: None,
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
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // A voter responds only after its sync.
        let ttl = self.network.timing.vote;
        self.request_vote(kind::VOTE, &request, ttl).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(kind::PRE_VOTE, &request, option.soft_ttl())
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sending = send_snapshot(
            &self.network.rpc,
            &self.network.snapshots,
            &self.network.lineage,
            self.target,
            vote,
            snapshot,
            // An installation takes about as many syncs as an election.
            self.network.timing.with_election(option.soft_ttl()),
        );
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
        self.call(kind::TRANSFER, body, option.soft_ttl()).await?;
        Ok(Ok(()))
    }
}
