//! Streams a backup of this node's applied state.
//!
//! The backup is read from the store's segments, which stay on disk until they are sent. A slow
//! client delays the reclamation of their space, but blocks neither writes nor other compaction.
//!
//! Invariants:
//! - At most [`BACKUPS_MAX`] backups run at a time; further requests wait until their deadline.
//! - An abandoned backup leaves nothing behind.
//! - A segment that cannot be read fails the backup but does not stop the node.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::LogId;
use hstore_storage::backup::{BackupSource, BackupStream, TRAILER_BYTES};
use hstore_storage::snapshot::{SnapshotError, SnapshotHeader, SnapshotReader};
use hstore_storage::store::StoreFault;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Node;
use crate::env::Executor;
use crate::error::NodeError;
use crate::raft::snapshot_code;
use crate::shared::Shared;
use crate::status::Header;

/// The maximum number of restarts caused by a snapshot being installed during the backup.
const RESTARTS_MAX: u32 = 3;

/// Prepares a snapshot for streaming. It runs on an executor and may read all of it.
type Encode = fn(SnapshotReader) -> Result<Box<dyn BackupSource>, SnapshotError>;

/// A backup that is being streamed to a client. Dropping it cancels the backup.
pub struct Backup {
    shared: Arc<Shared>,
    /// `None` while a chunk is being read, and after a failed or canceled read.
    outgoing: Option<Box<dyn BackupSource>>,
    header: Header,
    applied: LogId,
    _permit: OwnedSemaphorePermit,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup")
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

impl Node {
    /// Starts a backup of this node's applied state, which may lag behind the cluster. Returns once
    /// its length is known.
    pub async fn backup(&self, deadline: Instant) -> Result<Backup, NodeError> {
        self.backup_as(|reader| Ok(Box::new(BackupStream::new(reader))), deadline)
            .await
    }

    /// Like [`Node::backup`], in the format that `encode` produces.
    pub async fn backup_as(&self, encode: Encode, deadline: Instant) -> Result<Backup, NodeError> {
        self.shared.check_serving()?;
        self.recovered(deadline).await?;
        let slot = Arc::clone(&self.shared.backups.permits).acquire_owned();
        let Ok(Ok(permit)) = timeout_at(deadline, slot).await else {
            return Err(NodeError::Overloaded);
        };
        let open = || self.shared.env.executors.executor("backup");
        let executor = self.shared.backups.executor.get_or_init(open).clone();
        let (snapshot, outgoing) = self.prepare_backup(&executor, encode, deadline).await?;
        Ok(Backup {
            shared: self.shared.clone(),
            header: self.shared.header(snapshot.revision),
            applied: snapshot.last,
            outgoing: Some(outgoing),
            _permit: permit,
        })
    }

    async fn prepare_backup(
        &self,
        executor: &Executor,
        encode: Encode,
        deadline: Instant,
    ) -> Result<(SnapshotHeader, Box<dyn BackupSource>), NodeError> {
        let mut restarts = 0;
        loop {
            let abandoned = CancellationToken::new();
            let _guard = abandoned.clone().drop_guard();
            let shared = self.shared.clone();
            let job = move || {
                let keep_going = || !abandoned.is_cancelled() && shared.check_serving().is_ok();
                let reader = shared.store().spool_snapshot(&keep_going)?;
                Ok::<_, StoreFault>((reader.header().clone(), encode(reader)?))
            };
            match timeout_at(deadline, executor.run(job)).await {
                Ok(Ok(Ok(prepared))) => return Ok(prepared),
                Ok(Ok(Err(StoreFault::Replaced))) if restarts < RESTARTS_MAX => restarts += 1,
                Ok(Ok(Err(fault))) => return Err(self.backup_error(&fault)),
                Ok(Err(_closed)) => return Err(self.shared.stop_error()),
                Err(_elapsed) => return Err(NodeError::Timeout),
            }
        }
    }

    /// Converts a failure during a backup. Only failures of the store itself stop the node.
    fn backup_error(&self, fault: &StoreFault) -> NodeError {
        match fault {
            _ if fault.is_damage() => self.shared.read_failed(fault),
            StoreFault::Snapshot(error) => snapshot_error(error),
            StoreFault::NothingApplied => NodeError::NoQuorum,
            StoreFault::Replaced => NodeError::Overloaded,
            StoreFault::Unwanted | StoreFault::Closed => NodeError::ShuttingDown,
            StoreFault::Damaged { .. }
            | StoreFault::Engine(_)
            | StoreFault::Failed
            | StoreFault::OutOfOrder { .. } => self.shared.read_failed(fault),
        }
    }
}

fn snapshot_error(error: &SnapshotError) -> NodeError {
    NodeError::Refused {
        code: snapshot_code(error),
        reason: error.to_string(),
    }
}

impl Backup {
    /// Returns the header that identifies the backup's source and revision.
    pub fn header(&self) -> Header {
        self.header
    }

    /// Returns the last log entry included in the backup.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// Returns the number of bytes left, excluding the trailer.
    pub fn remaining_bytes(&self) -> u64 {
        self.outgoing
            .as_ref()
            .map_or(0, |outgoing| outgoing.remaining_bytes())
    }

    /// Reads the next chunk, or returns `None` when only the trailer is left. The backup cannot
    /// continue after an error or after this future is dropped.
    pub async fn next(
        &mut self,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<Option<Bytes>, NodeError> {
        self.shared.check_serving()?;
        let Some(mut outgoing) = self.outgoing.take() else {
            return Err(NodeError::Invalid("the backup was aborted"));
        };
        let reading = self.shared.reads.pool.run_long(move || {
            let chunk = outgoing.next(bytes_max);
            chunk.map(|chunk| (chunk, outgoing))
        });
        match timeout_at(deadline, reading).await {
            Ok(Ok(Ok((chunk, outgoing)))) => {
                self.outgoing = Some(outgoing);
                Ok(chunk)
            }
            Ok(Ok(Err(error))) => Err(snapshot_error(&error)),
            Ok(Err(_closed)) => Err(self.shared.stop_error()),
            Err(_elapsed) => Err(NodeError::Timeout),
        }
    }

    /// Returns the SHA-256 of the backup once all chunks have been read.
    pub fn trailer(&self) -> Option<[u8; TRAILER_BYTES as usize]> {
        self.outgoing.as_ref()?.trailer()
    }
}
