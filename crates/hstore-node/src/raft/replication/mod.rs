//! The leader's side of replication: appends proposals to the log, and sends them to the followers.

pub(super) mod announcer;
pub(super) mod append_connection;
pub(super) mod followers;
mod inflight_appends;
pub(super) mod network;
mod pacer;
pub(super) mod purge;
pub(super) mod read_index;
mod snapshot_sender;

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::{LogIndex, NodeId};
use hstore_core::outcome::Outcome;
use hstore_core::stamp::{TimeStatus, WallTime};
use hstore_core::version::ClusterVersion;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use tokio::sync::RwLock;

use self::announcer::Announcements;
use self::followers::Followers;
use crate::cluster_time::ClusterClock;
use crate::raft::apply::Apply;
use crate::raft::codec;
use crate::raft::election::Election;
use crate::raft::log::LocalLog;
use crate::raft::replica::Replica;
use crate::raft::types::{AppendHook, raft_log_id};

/// The state that a leader shares with its append streams.
pub(crate) struct Replication {
    pub(super) replica: Arc<Replica>,
    pub(super) log: Arc<LocalLog>,
    pub(super) apply: Arc<Apply>,
    pub(super) election: Arc<Election>,
    pub(super) followers: Followers,
    pub(super) announcements: Arc<Announcements>,
    pub(super) cluster_clock: Arc<ClusterClock>,
    /// Shared by the batches in flight. A leadership transfer takes it to wait for them.
    pub(super) proposing: RwLock<()>,
}

/// The reason a batch has no outcomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposeError {
    /// The batch was not appended and never will be.
    NotProposed,
    /// The batch may have been appended, and may be applied now or later.
    Unknown,
}

impl Replication {
    /// Replicates the proposals as one entry. Returns its index and their outcomes, in order.
    ///
    /// The entry is rejected unless this node created the last applied entry and is still the
    /// leader of that term. Only then is its timestamp guaranteed to follow all earlier ones.
    pub(crate) async fn propose(
        &self,
        proposals: Vec<&Bytes>,
        on_append: Option<AppendHook>,
    ) -> Result<(LogIndex, Vec<Outcome>), ProposeError> {
        let last = self.apply.applied.borrow().last;
        let Some(own_entry) = last.filter(|last| last.leader == self.replica.node) else {
            return Err(ProposeError::NotProposed);
        };
        let leader = raft_log_id(own_entry).leader_id;
        // openraft would refuse too, but not while it waits for the disk to save the next vote.
        if self
            .election
            .contact
            .lock()
            .resigned
            .is_some_and(|vote| vote.leader_id == leader)
        {
            return Err(ProposeError::NotProposed);
        }
        let Ok(_in_flight) = self.proposing.try_read() else {
            return Err(ProposeError::NotProposed);
        };
        let mut payload =
            codec::encode_batch(self.apply.clock.stamp(), self.wall_time(), proposals);
        payload.on_append = on_append;
        // From here on, the entry may reach a log, from which any later leader can commit it. A
        // failure is therefore unknown, unless openraft states that it appended nothing.
        let (responder, rx) = openraft::impls::OneshotResponder::new_pair();
        let write = self.replica.raft.write(payload).responder(responder);
        if write.with_leader(leader).await.is_err() {
            return Err(ProposeError::Unknown);
        }
        let result = self.log.disk.unless_blocked(rx).await;
        match result.ok_or(ProposeError::Unknown)? {
            Ok(Ok(response)) => {
                let id = response.log_id;
                assert_eq!(
                    id.leader_id, leader,
                    "an outcome is that of this leader's entry"
                );
                assert!(
                    id.index <= self.apply.applied.borrow().index().0,
                    "an entry is applied before it is acknowledged"
                );
                Ok((LogIndex(id.index), response.data))
            }
            // openraft returns these errors before appending; see `ClientWriteError`.
            Ok(Err(
                ClientWriteError::ForwardToLeader(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            )) => Err(ProposeError::NotProposed),
            Ok(Err(ClientWriteError::LogEntryDiscarded(_))) | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Returns the time for an entry, if the cluster version has times.
    fn wall_time(&self) -> Option<WallTime> {
        let version = self.apply.store.cluster_version();
        if version < ClusterVersion::MINIMUM {
            return None;
        }
        let (mut ms, status) = self.cluster_clock.stamp();
        if version >= ClusterVersion::CLUSTER_TIME {
            let status = Some(status);
            return Some(WallTime { ms, status });
        }
        // Without a status, a time in the future would stay until the version rises.
        let last_ms = self.apply.store.stamp_clock().map(|it| it.now_ms);
        let is_guess = status == TimeStatus::Uncertain && !self.cluster_clock.now().is_known;
        if is_guess && let Some(earliest @ 1..) = self.cluster_clock.earliest_ms().or(last_ms) {
            ms = earliest;
        }
        Some(WallTime { ms, status: None })
    }

    /// Appends an entry that raises the cluster version, and waits for the result. The caller reads
    /// it from the store.
    pub(crate) async fn propose_cluster_version(&self, version: ClusterVersion) {
        let entry = codec::encode_cluster_version(version);
        let _result = self.replica.raft.client_write(entry).await;
    }

    /// Sends a heartbeat to every follower, if this node is the leader.
    pub(crate) async fn send_heartbeats(&self) {
        let _stopped = self.replica.raft.trigger().heartbeat().await;
    }

    /// Notifies a follower as soon as `index` is committed, because a request depends on it.
    pub(crate) fn announce_commit(&self, follower: NodeId, index: LogIndex) {
        self.followers.need_commit(follower, index);
    }

    /// Like `announce_commit`, for the entry that a proposal arriving now is likely to join.
    ///
    /// The proposal may join a later entry. Call the returned function once it has been applied, to
    /// announce the applied index as well.
    pub(crate) fn announce_next_commit(&self, follower: NodeId, commits_early: bool) -> impl Fn() {
        if commits_early {
            self.announcements.demand();
        }
        let next = self.log.entries.last().map_or(0, |last| last.0 + 1);
        self.announce_commit(follower, LogIndex(next));
        move || {
            let applied = self.apply.applied.borrow().index();
            self.announce_commit(follower, applied);
        }
    }

    /// Retries replication to a peer without waiting for the backoff.
    pub(crate) async fn resume_replication(&self, peer: NodeId) {
        let _stopped = self.replica.raft.trigger().reset_backoff([peer.0]).await;
    }

    /// Waits until a follower has synced every entry that this leader has now. Cancel safe.
    pub(crate) async fn replicated_to(&self, node: NodeId) {
        let target = self.log.entries.last();
        let mut data = self.replica.raft.data_metrics();
        self.followers.need_sync(node);
        loop {
            let matched = {
                let data = data.borrow_and_update();
                let matched = data.replication.as_ref().and_then(|it| *it.get(&node.0)?);
                matched.map(|id| LogIndex(id.index))
            };
            if matched >= target {
                return;
            }
            if data.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Starts a leadership transfer. It is asynchronous and may not succeed.
    pub(crate) async fn transfer_leadership(&self, to: NodeId) {
        if self.log.disk.is_unhealthy() {
            // After stepping down, this node learns no outcome until its disk has saved the vote.
            drop(tokio::time::timeout(self.replica.timing.heartbeat, self.proposing.write()).await);
        }
        let vote = self.replica.vote();
        if vote.committed && vote.leader_id.node_id == self.replica.node.0 {
            self.election.contact.lock().resigned = Some(vote);
        }
        self.followers.expedite(to);
        let _stopped = self.replica.raft.trigger().transfer_leader(to.0).await;
    }
}
