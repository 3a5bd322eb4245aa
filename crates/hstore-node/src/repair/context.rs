//! The parts of a node that scrubs, repairs and the reclamation of space use.

use std::sync::Arc;

use super::state::RepairState;
use crate::background::checkpoints::Checkpoints;
use crate::capacity::Capacity;
use crate::damage::{Cause, Condition, NoReplacement, Remedy, decide};
use crate::env::Env;
use crate::env::ReadPool;
use crate::identity::Identity;
use crate::local_member::LocalMember;
use crate::membership::leader::Members;
use crate::metadata_files::MetadataFiles;
use crate::peer::Monitor;
use crate::peer::RpcClient;
use crate::raft::Consensus;
use crate::raft::SnapshotInbox;
use crate::read::barrier::ReadBarrier;
use crate::runtime::Shutdown;
use crate::runtime::Tasks;

pub(crate) struct Context {
    pub(crate) consensus: Consensus,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) env: Env,
    pub(crate) identity: Identity,
    pub(crate) files: Arc<MetadataFiles>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) snapshot_inbox: SnapshotInbox,
    pub(crate) barrier: Arc<ReadBarrier>,
    pub(crate) readers: ReadPool,
    pub(crate) members: Arc<Members>,
    pub(crate) monitor: Monitor,
    pub(crate) rpc: RpcClient,
    pub(crate) state: Arc<RepairState>,
    pub(crate) shutdown: Shutdown,
    pub(crate) tasks: Tasks,
}

impl Context {
    pub(crate) fn remedy(&self, condition: Condition) -> Remedy {
        decide(condition, self.check_replacement())
    }

    pub(crate) fn check_replacement(&self) -> Result<(), NoReplacement> {
        self.files
            .check_replacement_within(self.state.config().replacements_per_day)
    }

    /// Makes one attempt, in the background, to rejoin under a new ID if the disk is still full.
    pub(crate) fn request_replacement(&self, cause: Cause) {
        self.state.progress.lock().requested_replacement = Some(cause);
    }
}
