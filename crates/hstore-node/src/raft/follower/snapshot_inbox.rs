//! Receives a snapshot from the leader and passes it to openraft for installation.
//!
//! Invariants:
//! - One partial snapshot outlives its connection, so the leader can resume the transfer. A new
//!   connection for that snapshot takes over from the old one. Others write separate segments.
//! - A transfer starts only if its announced size fits, and ends before the disk is full.
//! - openraft sees a snapshot only after all its checksums are verified.
//! - A snapshot is acknowledged only once this node durably has every entry that it covers.
//! - The sender gets keepalives during verification and installation, so a timeout always indicates
//!   a failed peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use hstore_core::id::{ClusterId, NodeId};
use hstore_storage::store::SnapshotReceiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Follower;
use crate::config::NodeConfig;
use crate::env::Duplex;
use crate::peer::{encode, read_frame};
use crate::raft::codec::VoteWire;
use crate::raft::log::admission::Refused;
use crate::raft::snapshot::{Snapshot, SnapshotData, SnapshotFiles, meta};
use crate::raft::types::{Meta, Vote, raft_log_id};
use crate::raft::wire::{SnapshotAck, SnapshotChunk, decode_snapshot_begin};
use crate::sync::Mutex;

const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// Compaction removes the segments that a transfer has made obsolete within this time.
const CLEANUP_TIME: Duration = Duration::from_secs(3);

const NO_ROOM: &str = "the disk has no room for the snapshot";

struct Transfer {
    meta: Meta,
    len: u64,
    receiver: Box<SnapshotReceiver>,
}

/// The latest connection.
#[derive(Clone)]
struct Session {
    meta: Meta,
    superseded: CancellationToken,
    ended: CancellationToken,
}

#[derive(Clone)]
pub(crate) struct SnapshotInbox {
    cluster: ClusterId,
    snapshots: SnapshotFiles,
    partial: Arc<Mutex<Option<Transfer>>>,
    session: Arc<Mutex<Option<Session>>>,
    progress: Arc<AtomicU64>,
    /// When a transfer last made progress or was discarded.
    active_at: Arc<Mutex<Option<Instant>>>,
    /// The space that a transfer must be expected to leave free. It ends at half of that.
    margin_bytes: u64,
    /// The bytes outstanding when transfers ran out of space, since the last complete one.
    shortfall_bytes: Arc<AtomicU64>,
}

impl SnapshotInbox {
    pub(crate) fn new(
        cluster: ClusterId,
        snapshots: SnapshotFiles,
        config: &NodeConfig,
    ) -> SnapshotInbox {
        SnapshotInbox {
            cluster,
            snapshots,
            partial: Arc::default(),
            session: Arc::default(),
            progress: Arc::default(),
            active_at: Arc::default(),
            margin_bytes: u64::from(config.segment_bytes) / 4,
            shortfall_bytes: Arc::default(),
        }
    }

    /// Returns how far any transfer has come: its received bytes, plus the keepalives of its
    /// installation. A transfer that repeatedly fails at the same point does not increase it.
    pub(crate) fn progress(&self) -> u64 {
        self.progress.load(Ordering::Relaxed)
    }

    fn record_progress(&self, progress: u64) {
        self.progress.fetch_max(progress, Ordering::Relaxed);
        *self.active_at.lock() = Some(Instant::now());
    }

    /// Returns whether a transfer temporarily takes disk space. An interrupted transfer is
    /// discarded, so call this only if the space is needed.
    pub(crate) fn release_space(&self) -> bool {
        let is_active = || {
            self.active_at
                .lock()
                .is_some_and(|at| at.elapsed() < CLEANUP_TIME)
        };
        if !is_active() && self.partial.lock().take().is_some() {
            self.record_progress(0);
        }
        is_active()
    }

    /// Serves one snapshot connection.
    pub(crate) async fn serve(&self, from: NodeId, follower: &Follower, mut duplex: Duplex) {
        if follower.replica.is_fenced() {
            return;
        }
        let first: Option<SnapshotChunk> = read_frame(&mut duplex.rx).await;
        let Some(begin) = first.and_then(|request| request.begin) else {
            return;
        };
        let Some((vote, meta)) = decode_snapshot_begin(&begin) else {
            return;
        };
        follower.check_leader_lineage(vote, &begin.lineage);
        if follower.replica.is_fenced() {
            return;
        }
        let session = Session {
            meta,
            superseded: CancellationToken::new(),
            ended: CancellationToken::new(),
        };
        let _ends = session.ended.clone().drop_guard();
        // The leader may notice a failed connection before this node does.
        let previous = self.session.lock().replace(session.clone());
        if let Some(previous) = previous.filter(|it| it.meta == session.meta) {
            previous.superseded.cancel();
            previous.ended.cancelled().await;
        }
        let receiving = self.receive(from, vote, session, begin.len, follower, &mut duplex);
        if let Err(error) = receiving.await {
            // The leader keeps retrying, and the disk's health already reports a refusal.
            if follower.log.disk.admission.refused().is_none() {
                tracing::warn!(%from, "failed to receive a snapshot: {error}");
            }
            let message = SnapshotAck {
                error,
                ..SnapshotAck::default()
            };
            // If the sender is still connected, it restarts the transfer.
            let _gone = duplex.tx.send(encode(&message)).await;
        }
    }

    async fn receive(
        &self,
        from: NodeId,
        vote: Vote,
        Session {
            meta, superseded, ..
        }: Session,
        len: u64,
        follower: &Follower,
        duplex: &mut Duplex,
    ) -> Result<(), String> {
        if follower.apply.applied.borrow().last.map(raft_log_id) >= meta.last_log_id {
            // The leader missed an acknowledgment. openraft does not read a redundant snapshot.
            let snapshot = SnapshotData::Empty;
            let installing = install(follower, vote, Snapshot { meta, snapshot });
            return self.acknowledge(installing, len, duplex).await;
        }
        let mut partial = self.resume(meta, len);
        self.admit(len, partial.receiver.received_bytes(), follower)
            .await?;
        let last = partial.meta.last_log_id;
        let index = last.map(|id| id.index);
        tracing::info!(%from, index, ?last, bytes = len, "receiving a snapshot");
        loop {
            let received = partial.receiver.received_bytes();
            self.record_progress(received);
            if follower.election.is_out_of_memory() {
                return Err("this member has too little memory for it".to_owned());
            }
            if received >= partial.len {
                break;
            }
            let next = async {
                send_ack(duplex, received, None).await.ok()?;
                read_frame(&mut duplex.rx).await
            };
            let next = tokio::select! {
                // Chunks that have arrived need not be sent again.
                biased;
                next = next => next,
                () = superseded.cancelled() => None,
            };
            let Some(request) = next else {
                // Keep the transfer for the next connection.
                *self.partial.lock() = Some(partial);
                return Err("connection lost".to_owned());
            };
            partial = self.write(partial, request).await?;
        }
        self.shortfall_bytes.store(0, Ordering::Relaxed);
        let installing = async { install(follower, vote, self.verify(partial).await?).await };
        self.acknowledge(installing, len, duplex).await
    }

    /// Fails unless the rest of a snapshot fits beside this node's data.
    async fn admit(&self, len: u64, received: u64, follower: &Follower) -> Result<(), String> {
        let files = self.snapshots.clone();
        let free = self.snapshots.executor().run(move || files.free_bytes());
        let free = free.await.map_err(|closed| closed.to_string())?;
        // Segments also have outlines, whose size is not announced.
        let outlines = (len / 32).saturating_add(self.shortfall_bytes.load(Ordering::Relaxed));
        let needed_bytes = len
            .saturating_add(outlines.min(len))
            .saturating_add(self.margin_bytes);
        let fits = needed_bytes.saturating_sub(received) <= free;
        let refused = (!fits).then_some(Refused::Snapshot { needed_bytes });
        follower.log.disk.admission.record(refused);
        fits.then_some(()).ok_or_else(|| NO_ROOM.to_owned())
    }

    /// Writes a chunk on the snapshot executor. Discards the transfer on failure.
    async fn write(
        &self,
        mut partial: Transfer,
        request: SnapshotChunk,
    ) -> Result<Transfer, String> {
        let inbox = self.clone();
        let writing = self.snapshots.executor().run(move || {
            if inbox.snapshots.free_bytes() < request.bytes.len() as u64 + inbox.margin_bytes / 2 {
                let outstanding = partial.len.saturating_sub(request.offset);
                inbox
                    .shortfall_bytes
                    .fetch_add(outstanding, Ordering::Relaxed);
                return Err(NO_ROOM.to_owned());
            }
            let written = partial.receiver.write_at(request.offset, &request.bytes);
            written.map(|()| partial).map_err(|error| error.to_string())
        });
        writing.await.map_err(|closed| closed.to_string())?
    }

    /// Completes the snapshot on the snapshot executor, and checks it against its announcement.
    async fn verify(&self, partial: Transfer) -> Result<Snapshot, String> {
        let finishing = self
            .snapshots
            .executor()
            .run(move || partial.receiver.finish());
        let finished = finishing.await.map_err(|closed| closed.to_string())?;
        let received = finished.map_err(|error| error.to_string())?;
        let header = received.header();
        let is_expected = meta(header.last, &header.membership)
            .is_ok_and(|meta| meta == partial.meta && header.cluster_id == self.cluster);
        if !is_expected {
            return Err("the snapshot does not match its announced metadata".to_owned());
        }
        Ok(Snapshot {
            meta: partial.meta,
            snapshot: SnapshotData::Received(Box::new(received)),
        })
    }

    /// Returns the saved transfer if it is of the same snapshot, or starts a new one.
    fn resume(&self, meta: Meta, len: u64) -> Transfer {
        let previous = self.partial.lock().take();
        let previous = previous.filter(|it| it.meta == meta && it.len == len);
        previous.unwrap_or_else(|| Transfer {
            meta,
            len,
            receiver: Box::new(self.snapshots.store.receive_snapshot()),
        })
    }

    /// Sends keepalives until `installing` completes, and then its vote.
    async fn acknowledge(
        &self,
        installing: impl Future<Output = Result<Vote, String>>,
        received: u64,
        duplex: &Duplex,
    ) -> Result<(), String> {
        tokio::pin!(installing);
        let mut progress = received;
        loop {
            progress += 1;
            self.record_progress(progress);
            // A complete snapshot is installed even if its connection fails.
            let _lost = send_ack(duplex, received, None).now_or_never();
            tokio::select! {
                biased;
                installed = &mut installing => {
                    return send_ack(duplex, received, Some(VoteWire::new(&installed?))).await;
                }
                () = tokio::time::sleep(KEEPALIVE_INTERVAL) => {}
            }
        }
    }
}

/// Passes a snapshot to openraft, and returns this node's vote once the result is durable.
///
/// For a redundant snapshot, openraft waits only for the log's sync, which must therefore not stay
/// deferred. See `redundant_snapshot_is_acknowledged_only_once_the_log_is_synced`.
async fn install(follower: &Follower, vote: Vote, snapshot: Snapshot) -> Result<Vote, String> {
    let last = snapshot.meta.last_log_id;
    follower.check_leader_ids(vote, last.iter());
    if let Some(reason) = follower.replica.fence.reason() {
        return Err(reason.to_owned());
    }
    follower.log.sync_deferred();
    let response = follower
        .replica
        .raft
        .install_full_snapshot(vote, snapshot)
        .await;
    let own_vote = response.map_err(|fatal| fatal.to_string())?.vote;
    if own_vote == vote {
        let mut applied = follower.apply.applied();
        let covered = applied.wait_for(|applied| applied.last.map(raft_log_id) >= last);
        covered
            .await
            .map(drop)
            .map_err(|closed| closed.to_string())?;
        let synced = follower.log.entries.writer().durable().await;
        synced.map_err(|error| error.to_string())?;
    }
    Ok(own_vote)
}

async fn send_ack(duplex: &Duplex, received: u64, done: Option<VoteWire>) -> Result<(), String> {
    let message = SnapshotAck {
        received,
        done,
        error: String::new(),
    };
    let sent = duplex.tx.send(encode(&message)).await;
    sent.map_err(|_closed| "connection lost".to_owned())
}
