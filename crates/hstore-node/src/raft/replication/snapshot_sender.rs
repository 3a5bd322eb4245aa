//! Sends a snapshot file to a peer: first the metadata, then the contents in chunks. The peer
//! responds with its vote after installing the file.
//!
//! Invariants:
//! - The unacknowledged bytes stay within a [`Window`].
//! - The peer chooses the starting offset, so a connection failure loses only the chunks in flight.
//! - A connection fails if the peer is unresponsive for `ttl`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::NodeId;
use hstore_storage::snapshot::SnapshotReader;
use openraft::errors::StreamingError;
use openraft::raft::SnapshotResponse;
use tokio::time::{Instant, timeout};

use crate::env::{Class, Duplex, TransportError};
use crate::peer::{RpcClient, Window, decode, encode, kind};
use crate::raft::lineage::Lineage;
use crate::raft::snapshot::{SentSnapshot, Snapshot, SnapshotData, SnapshotFiles};
use crate::raft::types::{TypeConfig, Vote, network_error, unreachable};
use crate::raft::wire::{SnapshotAck, SnapshotBegin, SnapshotChunk, encode_snapshot_begin};

const CHUNK_BYTES: usize = 256 * 1024;

const POSTPONED: &str = "the leader is short of space";

type SendError = StreamingError<TypeConfig>;

/// Sends a snapshot and waits until the peer installs or rejects it.
pub(crate) async fn send_snapshot(
    rpc: &RpcClient,
    snapshots: &SnapshotFiles,
    lineage: &Lineage,
    to: NodeId,
    vote: Vote,
    snapshot: Snapshot,
    ttl: Duration,
) -> Result<SnapshotResponse<TypeConfig>, SendError> {
    let SnapshotData::File(path) = snapshot.snapshot else {
        return Err(network_error("cannot send a snapshot that has no file").into());
    };
    if snapshots.is_damaged() {
        return Err(retry_later("the snapshot is being rebuilt"));
    }
    if snapshots.is_postponed(to) {
        return Err(retry_later(POSTPONED));
    }
    // Connect first: a reader that waits for an unreachable peer would hold up compaction.
    let connect = || rpc.directory().connect(to, Class::Snapshot);
    let mut duplex = connect().await.map_err(|error| unreachable(&error))?;
    let mut offer = Bytes::new();
    // Only the initial snapshot of a cluster is in term 0.
    if snapshot
        .meta
        .last_log_id
        .is_some_and(|id| id.leader_id.term == 0)
    {
        let call = rpc.call(to, kind::SEGMENT_OFFER, Bytes::new(), Instant::now() + ttl);
        offer = call.await.unwrap_or_default();
    }
    // A newer file may just have replaced this one. openraft then retries with the newest.
    let reader = match snapshots.open(path, offer).await {
        Ok(reader) => reader,
        Err(error) => return Err(verify_and_retry(snapshots, &error.to_string()).await),
    };
    let mut transfer = Transfer {
        rpc,
        snapshots,
        to,
        ttl,
        begin: encode_snapshot_begin(
            &vote,
            &snapshot.meta,
            reader.len_bytes(),
            lineage.chain(vote.leader_id),
        ),
        reader,
        chunks: VecDeque::new(),
        received: 0,
    };
    loop {
        let before = transfer.received;
        match transfer.run(duplex).await {
            Err(StreamingError::Network(_)) if transfer.received > before => {}
            result => return result,
        }
        // openraft would start over with the newest snapshot. There is only one attempt, because
        // holding this one for a peer that is down would delay compaction.
        duplex = connect().await.map_err(|error| unreachable(&error))?;
    }
}

/// The state of a transfer that outlives its connections.
struct Transfer<'a> {
    rpc: &'a RpcClient,
    snapshots: &'a SnapshotFiles,
    to: NodeId,
    ttl: Duration,
    begin: SnapshotBegin,
    reader: Arc<SnapshotReader>,
    /// The unacknowledged chunks with their offsets, because the reader cannot go back.
    chunks: VecDeque<(u64, Bytes)>,
    received: u64,
}

impl Transfer<'_> {
    /// Sends the rest of the snapshot. Fails with `Network` if the connection does.
    async fn run(&mut self, mut duplex: Duplex) -> Result<SnapshotResponse<TypeConfig>, SendError> {
        let snapshots = self.snapshots;
        let to = self.to;
        let ttl = self.ttl;
        self.record(self.received);
        let first = SnapshotChunk {
            begin: Some(self.begin.clone()),
            ..SnapshotChunk::default()
        };
        send_frame(&duplex, ttl, first).await?;
        match recv_ack(&mut duplex, ttl).await? {
            Progress::Received(offset) if offset >= self.received => self.record(offset),
            Progress::Received(_) => {
                return Err(retry_later("the peer has discarded the transfer"));
            }
            Progress::Done(response) => return Ok(response),
            Progress::Rejected(reason) => {
                // Neither the log nor the writers wait for a peer that has no room.
                snapshots.retain_sent(|node, _index| node != to);
                return Err(retry_later(&reason));
            }
        }
        let mut window = Window::new();
        let mut offset = self.received;
        while !snapshots.is_postponed(to) {
            while offset < self.begin.len && window.has_room() {
                let mut bytes = self.read_from(offset).await?;
                bytes.truncate(window.fragment_bytes());
                window.on_fragment(bytes.len());
                let end = offset + bytes.len() as u64;
                send_frame(
                    &duplex,
                    ttl,
                    SnapshotChunk {
                        begin: None,
                        offset,
                        bytes,
                    },
                )
                .await?;
                offset = end;
            }
            match recv_ack(&mut duplex, ttl).await? {
                Progress::Received(received) => {
                    // The keepalives after the last chunk are not receipts.
                    self.rpc.record_receipt(to, &mut window);
                    self.record(received);
                }
                Progress::Rejected(reason) => {
                    tracing::warn!(peer = %to, reason, "peer rejected the snapshot");
                    return Err(verify_and_retry(snapshots, &reason).await);
                }
                Progress::Done(response) => return Ok(response),
            }
        }
        Err(retry_later(POSTPONED))
    }

    fn record(&mut self, received: u64) {
        self.received = received;
        self.chunks
            .retain(|(start, chunk)| start + chunk.len() as u64 > received);
        let index = self.reader.header().last.index.0;
        let len = self.begin.len;
        if !self.snapshots.is_postponed(self.to) {
            self.snapshots.record_sent(
                self.to,
                SentSnapshot {
                    index,
                    len,
                    received,
                },
            );
        }
    }

    /// Returns the bytes from `offset` to the end of its chunk.
    async fn read_from(&mut self, offset: u64) -> Result<Bytes, SendError> {
        for (start, chunk) in &self.chunks {
            if (*start..start + chunk.len() as u64).contains(&offset) {
                return Ok(chunk.slice((offset - start) as usize..));
            }
        }
        let chunk = read_chunk(self.snapshots, &self.reader, offset).await?;
        self.chunks.push_back((offset, chunk.clone()));
        Ok(chunk)
    }
}

/// Returns an error after which openraft backs off.
fn retry_later(reason: &str) -> SendError {
    let reason = reason.to_owned();
    unreachable(&TransportError::Unreachable { reason }).into()
}

/// Handles a failure that damage to the local file would explain.
async fn verify_and_retry(snapshots: &SnapshotFiles, reason: &str) -> SendError {
    snapshots.verify_newest().await;
    retry_later(reason)
}

async fn read_chunk(
    snapshots: &SnapshotFiles,
    reader: &Arc<SnapshotReader>,
    offset: u64,
) -> Result<Bytes, SendError> {
    let reader = reader.clone();
    let read = move || reader.read_raw(offset, CHUNK_BYTES);
    match snapshots.executor().run(read).await {
        Ok(Ok(bytes)) if !bytes.is_empty() => Ok(bytes),
        Ok(Ok(_empty)) => Err(verify_and_retry(snapshots, "the snapshot file was truncated").await),
        Ok(Err(error)) => Err(verify_and_retry(snapshots, &error.to_string()).await),
        Err(closed) => Err(retry_later(&closed.to_string())),
    }
}

async fn send_frame(
    duplex: &Duplex,
    ttl: Duration,
    message: SnapshotChunk,
) -> Result<(), SendError> {
    match timeout(ttl, duplex.tx.send(encode(&message))).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_closed)) => Err(network_error("connection lost").into()),
        Err(_elapsed) => Err(network_error("timed out sending to the peer").into()),
    }
}

enum Progress {
    Received(u64),
    Rejected(String),
    Done(SnapshotResponse<TypeConfig>),
}

async fn recv_ack(duplex: &mut Duplex, ttl: Duration) -> Result<Progress, SendError> {
    let frame = match timeout(ttl, duplex.rx.recv()).await {
        Ok(Some(frame)) => frame,
        Ok(None) => return Err(network_error("connection lost").into()),
        Err(_elapsed) => return Err(network_error("timed out waiting for the peer").into()),
    };
    let message: SnapshotAck =
        decode(&frame).ok_or_else(|| network_error("malformed snapshot response"))?;
    if !message.error.is_empty() {
        return Ok(Progress::Rejected(message.error));
    }
    Ok(match message.done {
        Some(vote) => Progress::Done(SnapshotResponse::new(vote.vote())),
        None => Progress::Received(message.received),
    })
}
