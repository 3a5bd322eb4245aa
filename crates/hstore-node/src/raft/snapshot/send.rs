//! Sends a snapshot file to a peer: first the metadata, then the contents in chunks. The peer
//! responds with its vote after installing the file.
//!
//! Invariants:
//! - The number of unacknowledged bytes is bounded.
//! - The peer chooses the starting offset, so a connection failure loses only the chunks in flight.
//! - The transfer fails if the peer is unresponsive for `ttl`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::NodeId;
use hstore_storage::snapshot::SnapshotReader;
use openraft::errors::StreamingError;
use openraft::raft::SnapshotResponse;
use tokio::time::timeout;

use super::files::{SentSnapshot, Snapshot, SnapshotData, SnapshotFiles};
use crate::env::{Class, Duplex, TransportError};
use crate::peer::{Directory, decode, encode};
use crate::raft::types::{TypeConfig, Vote, network_error, unreachable};
use crate::raft::wire::{SnapshotAck, SnapshotChunk, encode_snapshot_begin};

const CHUNK_BYTES: usize = 256 * 1024;

const BYTES_IN_FLIGHT_MAX: u64 = 4 * 1024 * 1024;

const POSTPONED: &str = "the leader is short of space";

type SendError = StreamingError<TypeConfig>;

/// Sends a snapshot and waits until the peer installs or rejects it.
pub(crate) async fn send_snapshot(
    directory: &Directory,
    snapshots: &SnapshotFiles,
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
    let connecting = timeout(ttl, directory.connect(to, Class::Snapshot)).await;
    let mut duplex = match connecting {
        Ok(connected) => connected.map_err(|error| unreachable(&error))?,
        Err(_elapsed) => return Err(network_error("connection timed out").into()),
    };
    // A newer file may just have replaced this one. openraft then retries with the newest.
    let reader = match snapshots.open(path).await {
        Ok(reader) => reader,
        Err(error) => return Err(verify_and_retry(snapshots, &error.to_string()).await),
    };
    let (index, len) = (reader.header().last.index.0, reader.len_bytes());
    let record = |received| {
        snapshots.record_sent(
            to,
            SentSnapshot {
                index,
                len,
                received,
            },
        );
    };
    record(0);
    let first = SnapshotChunk {
        begin: Some(encode_snapshot_begin(&vote, &snapshot.meta, len)),
        ..SnapshotChunk::default()
    };
    send_frame(&duplex, ttl, first).await?;
    let mut received = match recv_ack(&mut duplex, ttl).await? {
        Progress::Received(received) => received,
        Progress::Done(response) => return Ok(response),
        Progress::Rejected(reason) => {
            // Neither the log nor the writers wait for a peer that has no room.
            snapshots.retain_sent(|node, _index| node != to);
            return Err(retry_later(&reason));
        }
    };
    let mut sent = received;
    loop {
        if snapshots.is_postponed(to) {
            return Err(retry_later(POSTPONED));
        }
        record(received);
        while sent < len && sent.saturating_sub(received) < BYTES_IN_FLIGHT_MAX {
            let bytes = read_chunk(snapshots, &reader, sent).await?;
            let end = sent + bytes.len() as u64;
            let message = SnapshotChunk {
                begin: None,
                offset: sent,
                bytes,
            };
            send_frame(&duplex, ttl, message).await?;
            sent = end;
        }
        match recv_ack(&mut duplex, ttl).await? {
            Progress::Received(offset) => received = offset,
            Progress::Rejected(reason) => {
                tracing::warn!(peer = %to, reason, "peer rejected the snapshot");
                return Err(verify_and_retry(snapshots, &reason).await);
            }
            Progress::Done(response) => return Ok(response),
        }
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
        Err(closed) => Err(network_error(&closed.to_string()).into()),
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
