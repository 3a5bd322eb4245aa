//! Tracks and retains snapshot files. All file I/O runs on the snapshot executor.
//!
//! Invariants:
//! - `SnapshotFiles` refers only to complete, synced files.
//! - The newest file and files that are being sent are never deleted.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::{LogId, NodeId};
use hstore_core::membership::Membership;
use hstore_storage::disk::{Disk, OpenMode, lacks_descriptors};
use hstore_storage::snapshot::{self, SnapshotError, SnapshotHeader, SnapshotReader};
use hstore_storage::store::{Store, UnpackedSnapshot};
use tokio::time::Instant;

use crate::env::Executor;
use crate::raft::types::{LeaderId, Meta, RaftMembership, raft_log_id, stored_membership};
use crate::runtime::{Shutdown, io_error};
use crate::sync::Mutex;

pub(crate) type Snapshot = openraft::storage::Snapshot<LeaderId, RaftMembership, SnapshotData>;

/// The snapshot contents passed through openraft.
pub(crate) enum SnapshotData {
    /// A local snapshot file.
    File(PathBuf),
    /// No file, because nothing has been applied.
    Empty,
    /// A complete, verified snapshot from a peer, to which no file refers yet.
    Received(Box<UnpackedSnapshot>),
}

/// A file that is being sent. It is retained while its reader exists.
type Transfer = (PathBuf, Weak<SnapshotReader>);

/// A snapshot that a follower is receiving or has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SentSnapshot {
    /// The last entry that it covers.
    pub(crate) index: u64,
    pub(crate) len: u64,
    pub(crate) received: u64,
}

/// A node's snapshot files. Clones share the state.
#[derive(Clone)]
pub(crate) struct SnapshotFiles {
    newest: Arc<Mutex<Option<(PathBuf, SnapshotHeader)>>>,
    /// The files being sent. Accessed only on the executor.
    sending: Arc<Mutex<Vec<Transfer>>>,
    /// Whether the newest file failed verification. A new file clears it.
    is_damaged: Arc<AtomicBool>,
    sent: Arc<Mutex<BTreeMap<NodeId, SentSnapshot>>>,
    /// The time before which a follower is sent no snapshot.
    postponed: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
    pub(in crate::raft) store: Arc<Store>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    executor: Executor,
    pub(in crate::raft) shutdown: Shutdown,
}

impl SnapshotFiles {
    pub(crate) fn new(
        store: Arc<Store>,
        newest: Option<(PathBuf, SnapshotHeader)>,
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        executor: Executor,
        shutdown: Shutdown,
    ) -> SnapshotFiles {
        SnapshotFiles {
            newest: Arc::new(Mutex::new(newest)),
            sending: Arc::default(),
            sent: Arc::default(),
            postponed: Arc::default(),
            store,
            is_damaged: Arc::default(),
            disk,
            dir,
            executor,
            shutdown,
        }
    }

    pub(crate) fn newest(&self) -> Option<(PathBuf, SnapshotHeader)> {
        self.newest.lock().clone()
    }

    /// Returns the last entry that the newest file covers.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.newest().map(|(_path, header)| header.last)
    }

    /// Returns the newest file as an openraft snapshot.
    pub(crate) fn current(&self) -> io::Result<Option<Snapshot>> {
        let newest = self.newest();
        newest
            .map(|(path, header)| file_snapshot(path, &header))
            .transpose()
    }

    pub(in crate::raft) fn record_sent(&self, node: NodeId, snapshot: SentSnapshot) {
        self.sent.lock().insert(node, snapshot);
    }

    pub(crate) fn sent_to(&self, node: NodeId) -> Option<SentSnapshot> {
        self.sent.lock().get(&node).copied()
    }

    /// Forgets the snapshot of each follower, unless it `is_catching_up` from that index.
    pub(crate) fn retain_sent(&self, is_catching_up: impl Fn(NodeId, u64) -> bool) {
        let mut sent = self.sent.lock();
        sent.retain(|node, sent| is_catching_up(*node, sent.index));
    }

    pub(crate) fn postpone(&self, node: NodeId, until: Instant) {
        self.sent.lock().remove(&node);
        self.postponed.lock().insert(node, until);
    }

    pub(in crate::raft) fn is_postponed(&self, node: NodeId) -> bool {
        let mut postponed = self.postponed.lock();
        postponed.retain(|_, until| *until > Instant::now());
        postponed.contains_key(&node)
    }

    /// Returns the list of the segments that the leader need not send.
    pub(crate) async fn segment_offer(&self) -> Bytes {
        let store = Arc::clone(&self.store);
        self.executor
            .run(move || store.segment_offer())
            .await
            .unwrap_or_default()
    }

    /// Opens a file for the peer that made `offer`. It is not deleted while the reader exists.
    pub(crate) async fn open(
        &self,
        path: PathBuf,
        offer: Bytes,
    ) -> io::Result<Arc<SnapshotReader>> {
        let files = self.clone();
        let open = move || {
            let opened = files
                .store
                .open_snapshot_for(&path, &offer)
                .map(SnapshotReader::single_pass);
            let reader = Arc::new(opened.map_err(|error| io_error(snapshot_code(&error), &error))?);
            // The reader of a manifest needs only its segments.
            if !files.store.has_manifest() {
                files.sending.lock().push((path, Arc::downgrade(&reader)));
            }
            Ok(reader)
        };
        self.executor.run(open).await?
    }

    /// Verifies the newest file and flags it for a rebuild if it cannot be read.
    pub(crate) async fn verify_newest(&self) {
        let files = self.clone();
        let verify = move || {
            if let Some((path, _header)) = files.newest()
                && let Err(error) =
                    SnapshotReader::open(&*files.disk, &path).and_then(SnapshotReader::verify)
            {
                tracing::error!(%error, "the newest snapshot is unusable; rebuilding it");
                files.mark_damaged();
            }
        };
        let _stopping = self.executor.run(verify).await;
    }

    /// Rewrites the second copy of the newest file if it differs.
    pub(crate) async fn refresh_copy(&self) -> io::Result<()> {
        let SnapshotFiles { disk, dir, .. } = self.clone();
        let refresh = move || snapshot::repair_from_copy(&*disk, &dir).map(drop);
        self.executor.run(refresh).await?.map_err(io::Error::other)
    }

    /// Flags the newest file for a rebuild.
    pub(crate) fn mark_damaged(&self) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    /// Returns the size of each complete file, oldest first.
    pub(crate) async fn sizes(&self) -> io::Result<BTreeMap<PathBuf, u64>> {
        let SnapshotFiles { disk, dir, .. } = self.clone();
        let list = move || {
            let mut names = disk.list(&dir)?;
            names.retain(|name| snapshot::parse_file_name(name).is_some());
            let paths = names.iter().map(|name| dir.join(name));
            let size = |path: &Path| disk.open(path, OpenMode::Read)?.len();
            paths
                .map(|path| size(&path).map(|size| (path, size)))
                .collect()
        };
        self.executor.run(list).await?
    }

    /// Deletes every file but the newest and those that are being sent.
    pub(crate) async fn remove_old(&self) -> io::Result<()> {
        let files = self.clone();
        Ok(self.executor.run(move || files.remove_unused()).await?)
    }

    /// Returns whether the newest file is waiting for a rebuild.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// Returns the free disk space, or the maximum if it is unknown. Blocks.
    pub(in crate::raft) fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(&self.dir).unwrap_or(u64::MAX)
    }

    pub(crate) fn executor(&self) -> &Executor {
        &self.executor
    }

    pub(in crate::raft) fn set_newest(&self, path: PathBuf, header: SnapshotHeader) {
        *self.newest.lock() = Some((path, header));
        self.is_damaged.store(false, Ordering::Relaxed);
        self.remove_unused();
    }

    /// The newest valid file may precede damaged ones that were skipped at startup.
    fn remove_unused(&self) {
        let newest = self.newest().map(|(path, _header)| path);
        let mut sending = self.sending.lock();
        sending.retain(|(_path, reader)| reader.strong_count() > 0);
        let in_use = || sending.iter().map(|(path, _reader)| path).chain(&newest);
        let is_unused = |file: &Path| in_use().all(|path| path != file);
        // A leftover file is harmless, and the next snapshot retries the deletion.
        let removed = snapshot::remove_older(&*self.disk, &self.dir, 0, is_unused);
        if let Err(error) = removed {
            tracing::warn!("failed to delete old snapshot files: {error}");
        }
    }
}

/// Builds openraft's metadata for a snapshot that ends at `last`.
pub(crate) fn meta(last: LogId, membership: &Membership) -> io::Result<Meta> {
    Ok(Meta {
        last_log_id: Some(raft_log_id(last)),
        last_membership: stored_membership(membership)?,
    })
}

/// Maps a snapshot error to its stable error code.
pub(crate) fn snapshot_code(error: &SnapshotError) -> ErrorCode {
    match error {
        SnapshotError::Io { .. } if error.is_disk_full() => ErrorCode::DiskFull,
        SnapshotError::Io { source, .. } if lacks_descriptors(source) => ErrorCode::Overloaded,
        SnapshotError::Io { .. } => ErrorCode::DiskFailed,
        SnapshotError::Damaged { .. } => ErrorCode::DataCorrupt,
        SnapshotError::Foreign { .. } => ErrorCode::FileUnusable,
        SnapshotError::TooNew { .. } => ErrorCode::FormatTooNew,
        SnapshotError::ChunkTooLarge { .. }
        | SnapshotError::ReservedKind { .. }
        | SnapshotError::Gap { .. } => ErrorCode::Internal,
    }
}

pub(in crate::raft) fn file_snapshot(
    path: PathBuf,
    header: &SnapshotHeader,
) -> io::Result<Snapshot> {
    Ok(Snapshot {
        meta: meta(header.last, &header.membership)?,
        snapshot: SnapshotData::File(path),
    })
}
