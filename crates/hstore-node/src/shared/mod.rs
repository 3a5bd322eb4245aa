//! The state that a node's tasks and its public API share, and the operations that both need.
//!
//! Operations that `Node` exposes under the same name are documented there.

pub(crate) mod archive;
mod injected_bugs;
mod membership;
mod needed_values;
mod probe;
mod read;
mod recovery;
mod scans;
pub(crate) mod settings;
mod status;
pub(crate) mod upgrade;
mod write;

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_storage::disk::{Disk, OpenMode, lacks_descriptors};
use hstore_storage::store::{Store, StoreFault};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use crate::config::NodeOptions;
use crate::damage::History;
use crate::env::{Env, Executor, ReadPool};
use crate::error::NodeError;
use crate::identity::{Identity, IdentityError};
use crate::lease::{RenewalQueue, Renewer};
use crate::membership::leader::Members;
use crate::peer::{Directory, Monitor, RpcClient};
use crate::propose::Queue;
use crate::raft::{Consensus, FastFailover, SnapshotInbox};
use crate::read::linearizable::ReadQueue;
use crate::read::response_budget::ResponsePool;
use crate::repair::RepairState;
use crate::runtime::{Shutdown, Tasks};
use crate::status::{LeaderState, Recovered, SlowLink};
use crate::sync::Mutex;
use crate::trace::RemoteTraces;
use crate::watch::Hub;

/// State shared by all tasks of a node.
pub(crate) struct Shared {
    pub(crate) config: NodeOptions,
    /// The configured name, or its replacement if another member already had it.
    pub(crate) own_name: Mutex<Arc<str>>,
    pub(crate) env: Env,
    pub(crate) identity: Identity,
    pub(crate) shutdown: Shutdown,
    pub(crate) tasks: Tasks,
    pub(crate) directory: Directory,
    pub(crate) rpc: RpcClient,
    pub(crate) monitor: Monitor,
    /// A random ID that distinguishes this process from another one with the same identity.
    pub(crate) process: u64,
    pub(crate) recovered: watch::Sender<Recovered>,
    /// Whether this node is a learner that is catching up or cut off.
    pub(crate) is_behind: watch::Sender<bool>,
    pub(crate) slow_links: Mutex<Vec<SlowLink>>,
    pub(crate) consensus: Consensus,
    pub(crate) snapshot_inbox: SnapshotInbox,
    pub(crate) members: Members,
    pub(crate) fast_failover: FastFailover,
    pub(crate) queue: Queue,
    pub(crate) reads: ReadQueue,
    pub(crate) renewals: RenewalQueue,
    pub(crate) renewer: Arc<Renewer>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) remote_traces: RemoteTraces,
    pub(crate) leader_state: watch::Receiver<LeaderState>,
    pub(crate) started: Instant,
    pub(crate) stopping: AtomicBool,
    /// See `NodeOptions::strict_quota_below_bytes`.
    pub(crate) has_strict_quota: AtomicBool,
    /// See `background::index_budget`.
    pub(crate) is_index_full: AtomicBool,
    pub(crate) failed_read_indexes: AtomicU64,
    /// Limits the number of incoming peer connections.
    pub(crate) sessions: Arc<Semaphore>,
    pub(crate) closed: watch::Receiver<bool>,
    pub(crate) readers: ReadPool,
    pub(crate) responses: Arc<ResponsePool>,
    /// Limits the number of concurrent backups.
    pub(crate) backups: Arc<Semaphore>,
    /// Created on first use, since most nodes never serve a backup.
    pub(crate) backup_executor: OnceLock<Executor>,
    /// Limits the number of waiting lock and election claims.
    pub(crate) claims: Arc<Semaphore>,
    pub(crate) identity_executor: Executor,
    /// Allows one hash computation at a time; others wait.
    pub(crate) hashes: Arc<Semaphore>,
    /// The latest compaction revision whose disk space has been reclaimed.
    pub(crate) reclaimed: watch::Sender<Revision>,
    /// Wakes the compaction task.
    pub(crate) wake_compaction: Notify,
    /// Opaque status data set by the host program.
    pub(crate) note: Mutex<Bytes>,
    /// The state of continuous backup, set by the host program.
    pub(crate) archive: archive::ArchiveReports,
    pub(crate) repair: RepairState,
    pub(crate) history: Arc<Mutex<History>>,
}

impl Shared {
    pub(crate) fn store(&self) -> &Arc<Store> {
        self.consensus.store()
    }

    pub(crate) fn own_name(&self) -> Arc<str> {
        self.own_name.lock().clone()
    }

    pub(crate) fn set_strict_quota(&self, is_strict: bool) {
        self.has_strict_quota.store(is_strict, Ordering::Relaxed);
        self.store().set_compression(!is_strict);
    }

    /// Changes identity files in the data directory. On failure, stops the node and returns false.
    pub(crate) async fn write_files(
        &self,
        write: impl FnOnce(&dyn Disk, &Path) -> Result<(), IdentityError> + Send + 'static,
    ) -> bool {
        let disk = self.env.disk.clone();
        let dir = self.config.data_dir.clone();
        let writing = self.identity_executor.run(move || {
            let error = write(&*disk, &dir).err()?;
            // `IdentityError` keeps only the text of its cause.
            let code = match disk.open(&dir, OpenMode::Read) {
                Err(cause) if lacks_descriptors(&cause) => ErrorCode::DataUnusable,
                _ => ErrorCode::DiskFailed,
            };
            Some((code, error))
        });
        match writing.await {
            Ok(None) => return true,
            Ok(Some((code, error))) => self.shutdown.fail(code, &error),
            Err(closed) => self.shutdown.fail(ErrorCode::DiskFailed, &closed),
        };
        false
    }

    /// Stops the node because of a store failure, and returns the error for the caller.
    pub(crate) fn fail_stop(&self, fault: &StoreFault) -> NodeError {
        self.shutdown.store_failed(self.store(), fault);
        self.stop_error()
    }

    pub(crate) fn read_failed(&self, fault: &StoreFault) -> NodeError {
        self.shutdown.read_failed(self.store(), fault)
    }

    pub(crate) fn stop_error(&self) -> NodeError {
        self.shutdown.stop_error()
    }

    /// Fails if the node has stopped.
    pub(crate) fn check_alive(&self) -> Result<(), NodeError> {
        match self.shutdown.reason() {
            None => Ok(()),
            Some(_reason) => Err(self.stop_error()),
        }
    }

    /// Fails if the node has stopped or is shutting down.
    pub(crate) fn check_serving(&self) -> Result<(), NodeError> {
        self.check_alive()?;
        if self.stopping.load(Ordering::SeqCst) {
            return Err(NodeError::ShuttingDown);
        }
        Ok(())
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("node", &self.identity.node)
            .finish_non_exhaustive()
    }
}
