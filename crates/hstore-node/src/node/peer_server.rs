//! Serves incoming peer connections. Each runs in its own task until the peer disconnects, the peer
//! is removed or the node stops.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hstore_core::id::{LogIndex, NodeId};
use tokio::time::Instant;

use super::Node;
use crate::env::{Class, Duplex, Hello};
use crate::error::AcceptError;
use crate::membership::op::{LeaderOp, OpError, OpReply};
use crate::peer::wire::{ReadIndexRequest, ReadIndexResponse, encode_report};
use crate::peer::{Rejection, RpcRequest, RpcResponse, decode_request, encode, kind, read_frame};
use crate::propose::serve_forwards;
use crate::raft::ReadIndex;
use crate::read::leader_client;
use crate::repair;
use crate::shared::Shared;
use crate::shared::upgrade::UpgradeOp;

/// The maximum number of concurrent control requests per connection. At the limit, the connection
/// is not read.
const REQUESTS_IN_FLIGHT_MAX: usize = 64;

impl Node {
    /// Accepts an incoming peer connection.
    pub fn accept(&self, hello: &Hello, duplex: Duplex) -> Result<(), AcceptError> {
        let shared = &self.shared;
        if shared.shutdown.reason().is_some() || shared.tasks.is_stopping() {
            return Err(AcceptError::Unavailable);
        }
        shared.peers.rpc.directory().admit(hello)?;
        // Each of the leader's attempts would leave another window of entries in memory.
        if matches!(hello.class, Class::Append | Class::Snapshot)
            && (shared.consensus.log.disk().refuses_replication()
                || shared.consensus.election.is_out_of_memory())
        {
            return Err(AcceptError::Unavailable);
        }
        let permit = shared.peers.sessions.clone().try_acquire_owned();
        let permit = permit.map_err(|_full| AcceptError::Unavailable)?;
        let serving = serve(shared.clone(), *hello, duplex);
        shared.tasks.spawn("session", async move {
            serving.await;
            drop(permit);
        });
        Ok(())
    }
}

/// Serves one connection until it ends.
async fn serve(shared: Arc<Shared>, hello: Hello, duplex: Duplex) {
    let from = hello.from;
    let serving = async {
        match hello.class {
            Class::Append => {
                let has_watchers = || shared.hub.has_watchers();
                (shared
                    .consensus
                    .follower
                    .serve_appends(from, duplex, has_watchers))
                .await;
            }
            Class::Control => serve_control(&shared, from, duplex).await,
            Class::Forward => {
                let queue = shared.writes.queue.clone();
                let traces = shared.writes.remote_traces.clone();
                // A client expects to find its own write on the node that it wrote to.
                let on_request = |commits_early| {
                    shared
                        .consensus
                        .replication
                        .announce_next_commit(from, commits_early)
                };
                serve_forwards(queue, traces, duplex, on_request).await;
            }
            Class::Snapshot => {
                shared
                    .peers
                    .snapshot_inbox
                    .serve(from, &shared.consensus.follower, duplex)
                    .await;
            }
        }
    };
    tokio::select! {
        biased;
        () = shared.peers.rpc.directory().admission_revoked(&hello) => {
            tracing::info!(%from, "closing the connection of a removed member");
        }
        () = serving => shared.peers.fast_failover.on_disconnect(from),
    }
}

async fn serve_control(shared: &Shared, from: NodeId, mut duplex: Duplex) {
    let mut responses = FuturesUnordered::new();
    loop {
        tokio::select! {
            // Responses first: they unblock the peer.
            biased;
            Some(response) = responses.next(), if !responses.is_empty() => {
                let response: RpcResponse = response;
                if duplex.tx.send(encode(&response)).await.is_err() {
                    return;
                }
            }
            request = read_frame::<RpcRequest>(&mut duplex.rx),
                if responses.len() < REQUESTS_IN_FLIGHT_MAX =>
            {
                let Some(RpcRequest { id, kind, body }) = request else { return };
                responses.push(async move {
                    let handling = pin!(handle_rpc(shared, from, kind, body));
                    let result = shared.consensus.log.disk().unless_blocked(handling).await;
                    RpcResponse::new(id, result.unwrap_or_else(|| Err(Rejection::disk_hung())))
                });
            }
        }
    }
}

async fn handle_rpc(
    shared: &Shared,
    from: NodeId,
    kind: u32,
    body: Bytes,
) -> Result<Bytes, Rejection> {
    let consensus = &shared.consensus;
    match kind {
        kind::VOTE | kind::PRE_VOTE => consensus.election.handle_vote(kind, &body).await,
        kind::TRANSFER => consensus.election.handle_transfer(&body).await,
        kind::HEARTBEAT => consensus.follower.handle_heartbeat(&body).await,
        kind::READ_INDEX => respond_with_read_index(shared, from, decode_request(&body)?).await,
        kind::STATE_HASH => Box::pin(leader_client::respond_with_hash(consensus, &body)).await,
        kind::SCRUB => {
            shared.shutdown.needs_scrub.store(true, Ordering::Relaxed);
            Ok(Bytes::new())
        }
        kind::RENEW_LEASES => shared.leases.renewer.serve_renew(from, &body).await,
        kind::LEASE_AGE => shared.leases.renewer.serve_age(&body),
        kind::FOLLOWER_TERM => Ok(shared.reads.queue.confirmer.report_leader(from)),
        kind::LEADER_DOWN | kind::LEADER_SILENT => {
            let response = shared.peers.fast_failover.handle_poll(kind, &body).await;
            response.ok_or_else(Rejection::malformed)
        }
        kind::PING => Ok(Bytes::new()),
        kind::TEST_DISK => {
            let grade = consensus
                .test_disk()
                .await
                .ok_or_else(Rejection::disk_hung)?;
            Ok(encode(&(grade as u32)))
        }
        kind::TEST_LINKS => {
            let testing = shared
                .members
                .transfers
                .examiner
                .could_lead(from, decode_request(&body)?);
            Ok(encode(&Box::pin(testing).await))
        }
        kind::PROBE => Ok(shared.respond_to_probe(from, &body)),
        kind::PROBE_NOW => {
            shared.peers.monitor.demand.requested.notify_one();
            Ok(Bytes::new())
        }
        kind::LEARNER_LAGS => Ok(super::learner::encode_lags(&shared.consensus)),
        kind::STATUS => Ok(encode_report(&shared.member_report())),
        kind::ARCHIVE => Ok(shared.backups.archive.respond(from, &body)),
        kind::IN_SERVICE => {
            shared.check_serving()?;
            shared.members.confirm_service()
        }
        // Boxed to keep the future of every other request small.
        kind::SEGMENT_OFFER => Ok(Box::pin(consensus.log.snapshot_files().segment_offer()).await),
        kind::RECORDS => Box::pin(repair::respond_with_records(&shared.repair, &body)).await,
        kind::DIGEST => Box::pin(repair::respond_with_digest(&shared.repair, &body)).await,
        kind::UPGRADE_STATUS => Box::pin(shared.respond_to_upgrade(UpgradeOp::Status)).await,
        kind::FINISH_UPGRADE => Box::pin(shared.respond_to_upgrade(UpgradeOp::Finish)).await,
        _ => {
            let (op, is_own_report) = LeaderOp::decode(kind, &body)?;
            if is_own_report && let LeaderOp::Update(node, member) = &op {
                shared.peers.prober.check_moved(*node, member).await?;
            }
            let reply = shared.members.execute(op).await;
            reply.map(OpReply::encode).map_err(OpError::into_rejection)
        }
    }
}

async fn respond_with_read_index(
    shared: &Shared,
    from: NodeId,
    request: ReadIndexRequest,
) -> Result<Bytes, Rejection> {
    let consensus = &shared.consensus;
    let unverified = request
        .last_index
        .filter(|_| request.verified_process != Some(shared.peers.prober.process));
    // Read before the leadership is confirmed, because a former leader may truncate its log.
    let common = unverified
        .map(|it| LogIndex(it).min(consensus.log.last_log_id().unwrap_or_default().index));
    let witnessed = shared
        .reads
        .queue
        .confirmer
        .index_for(from, request.term, &request.witnesses);
    let ReadIndex {
        index,
        uncommitted_of,
    } = if let Some(index) = witnessed.await {
        index
    } else {
        let deadline = Instant::now() + consensus.timing().read_round;
        shared.reads.queue.index(deadline).await?
    };
    let history = match common {
        Some(common) => Some(
            Box::pin(leader_client::describe(
                consensus,
                shared.peers.prober.process,
                common.max(index),
            ))
            .await?,
        ),
        None => None,
    };
    consensus
        .replication
        .announce_commit(from, history.map_or(index, |it| LogIndex(it.index)));
    Ok(encode(&ReadIndexResponse {
        index: index.0,
        history,
        uncommitted_of: uncommitted_of.map(Into::into),
    }))
}
