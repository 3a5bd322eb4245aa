//! The parts of a node, and the operations that several kinds of requests need.
//!
//! Operations that `Node` exposes under the same name are documented there.

pub(crate) mod archive;
mod injected_bugs;
mod membership;
mod needed_values;
mod probe;
mod read;
mod scans;
mod status;
pub(crate) mod upgrade;
mod write;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hstore_core::id::NodeId;
use hstore_storage::store::{Store, StoreFault};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::capacity::Capacity;
use crate::config::NodeConfig;
use crate::env::{Env, Executor, ReadPool};
use crate::error::NodeError;
use crate::identity::Identity;
use crate::lease::{RenewalQueue, Renewer};
use crate::local_member::LocalMember;
use crate::membership::leader::Members;
use crate::membership::prober::Prober;
use crate::membership::router::LeaderRouter;
use crate::membership::transfer::Transfers;
use crate::metadata_files::MetadataFiles;
use crate::peer::{Directory, Monitor, RpcClient};
use crate::propose::{InternalProposer, Queue};
use crate::raft::{Consensus, FastFailover, SnapshotInbox};
use crate::read::barrier::ReadBarrier;
use crate::read::linearizable::ReadQueue;
use crate::read::response_budget::ResponsePool;
use crate::repair;
use crate::runtime::{Shutdown, Tasks};
use crate::status::SlowLink;
use crate::sync::Mutex;
use crate::trace::RemoteTraces;
use crate::watch::Hub;

/// The parts of a node, for the requests of clients and peers.
pub(crate) struct Shared {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) env: Env,
    pub(crate) identity: Identity,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) shutdown: Shutdown,
    pub(crate) tasks: Tasks,
    pub(crate) started: Instant,
    pub(crate) closed: watch::Receiver<bool>,
    /// Opaque status data set by the host program.
    pub(crate) note: Mutex<Bytes>,

    // Peers and consensus.
    pub(crate) directory: Directory,
    pub(crate) rpc: RpcClient,
    pub(crate) monitor: Monitor,
    pub(crate) prober: Arc<Prober>,
    pub(crate) slow_links: Arc<Mutex<Vec<SlowLink>>>,
    /// The voters whose stalled replication keeps this leader from committing.
    pub(crate) blocking_voters: Arc<Mutex<BTreeSet<NodeId>>>,
    /// Limits the number of incoming peer connections.
    pub(crate) sessions: Arc<Semaphore>,
    pub(crate) consensus: Consensus,
    pub(crate) snapshot_inbox: SnapshotInbox,
    pub(crate) fast_failover: FastFailover,
    pub(crate) members: Arc<Members>,
    pub(crate) transfers: Transfers,
    pub(crate) router: Arc<LeaderRouter>,

    // Requests.
    pub(crate) queue: Queue,
    pub(crate) proposer: InternalProposer,
    pub(crate) reads: ReadQueue,
    pub(crate) barrier: Arc<ReadBarrier>,
    /// Whether this node is a learner that is catching up or cut off, or is out of memory.
    pub(crate) is_behind: watch::Sender<bool>,
    pub(crate) readers: ReadPool,
    pub(crate) responses: Arc<ResponsePool>,
    pub(crate) renewals: RenewalQueue,
    pub(crate) renewer: Arc<Renewer>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) remote_traces: RemoteTraces,
    /// Limits the number of waiting lock and election claims.
    pub(crate) claims: Arc<Semaphore>,
    /// Allows one hash computation at a time; others wait.
    pub(crate) hashes: Arc<Semaphore>,

    // Storage.
    pub(crate) files: Arc<MetadataFiles>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) repair: Arc<repair::Context>,
    /// Limits the number of concurrent backups.
    pub(crate) backups: Arc<Semaphore>,
    /// Created on first use, since most nodes never serve a backup.
    pub(crate) backup_executor: OnceLock<Executor>,
    /// The state of continuous backup, set by the host program.
    pub(crate) archive: archive::ArchiveReports,
}

impl Shared {
    pub(crate) fn store(&self) -> &Arc<Store> {
        self.consensus.store()
    }

    pub(crate) fn read_failed(&self, fault: &StoreFault) -> NodeError {
        self.shutdown.read_failed(self.store(), fault)
    }

    pub(crate) fn check_alive(&self) -> Result<(), NodeError> {
        self.shutdown.check_alive()
    }

    pub(crate) fn check_serving(&self) -> Result<(), NodeError> {
        self.shutdown.check_serving()
    }

    pub(crate) fn stop_error(&self) -> NodeError {
        self.shutdown.stop_error()
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("node", &self.identity.node)
            .finish_non_exhaustive()
    }
}
