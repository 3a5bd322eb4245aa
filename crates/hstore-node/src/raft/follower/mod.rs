//! The follower's side of replication: receives heartbeats, entries and snapshots from the leader.

mod appends;
pub(super) mod commit;
mod leader_log;
pub(super) mod snapshot_inbox;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::raft::apply::Apply;
use crate::raft::election::Election;
use crate::raft::log::LocalLog;
use crate::raft::replica::Replica;

/// Handles the leader's messages.
pub(crate) struct Follower {
    pub(super) replica: Arc<Replica>,
    pub(super) log: Arc<LocalLog>,
    pub(super) apply: Arc<Apply>,
    pub(super) election: Arc<Election>,
    /// How often this node has committed entries before its leader told it to.
    pub(crate) commits: AtomicU64,
}

impl Follower {
    pub(super) fn new(election: &Arc<Election>) -> Follower {
        Follower {
            replica: election.replica.clone(),
            log: election.log.clone(),
            apply: election.apply.clone(),
            election: election.clone(),
            commits: AtomicU64::new(0),
        }
    }
}
