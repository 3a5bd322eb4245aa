//! The handle through which the node proposes entries and observes its Raft replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Auth;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_core::membership::Membership;
use hstore_core::outcome::Outcome;
use hstore_core::settings::Settings;
use hstore_core::stamp::{TimeStatus, WallTime};
use hstore_core::trust::TrustDocument;
use hstore_core::version::ClusterVersion;
use hstore_storage::store::Store;
use hstore_storage::wal::WalStats;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::metrics::RaftServerMetrics;
use openraft::{Instant as _, ServerState};
use tokio::sync::{Notify, RwLock, watch};
use tokio::time::Instant;

use super::announcer::Announcements;
use super::applied::AppliedState;
use super::apply_hold::ApplyHold;
use super::codec;
use super::detector::Detector;
use super::disk_health::DiskHealth;
use super::fence::Fence;
use super::fitness::Fitness;
use super::followers::Followers;
use super::lease_clock::LeaseClock;
use super::local_outcomes::LocalOutcomes;
use super::log::Log;
use super::reply_budget::ReplyBudget;
use super::snapshot::SnapshotFiles;
use super::state_machine::OpenRaft;
use super::types::{AppendHook, TypeConfig, Vote, core_log_id, core_membership, raft_log_id};
use crate::cluster_time::ClusterClock;
use crate::damage::Cause;
use crate::peer::{Monitor, RpcClient};
use crate::status::{LeaderState, Role};
use crate::sync::Mutex;
use crate::timing::Timing;
use crate::trace::Timeline;

/// The reason a batch has no outcomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposeError {
    /// The batch was not appended and never will be.
    NotProposed,
    /// The batch may have been appended, and may be applied now or later.
    Unknown,
}

/// A handle to the local Raft replica. Clones share the replica.
#[derive(Clone)]
pub(crate) struct Consensus {
    pub(super) raft: OpenRaft,
    pub(super) node: NodeId,
    pub(super) log: Log,
    pub(super) followers: Followers,
    pub(super) rpc: RpcClient,
    pub(super) announcements: Arc<Announcements>,
    pub(crate) outcomes: LocalOutcomes,
    /// How often this node has committed entries before its leader told it to.
    pub(crate) follower_commits: Arc<AtomicU64>,
    pub(super) snapshots: SnapshotFiles,
    pub(super) store: Arc<Store>,
    pub(super) applied: watch::Receiver<AppliedState>,
    pub(super) settings: watch::Receiver<Arc<Settings>>,
    pub(super) trust: watch::Receiver<TrustDocument>,
    pub(super) auth: watch::Receiver<Arc<Auth>>,
    pub(crate) replies: ReplyBudget,
    pub(super) timeline: Timeline,
    pub(super) clock: LeaseClock,
    pub(super) cluster_clock: Arc<ClusterClock>,
    pub(super) contact: Arc<Mutex<Contact>>,
    pub(super) disk: Arc<DiskHealth>,
    pub(crate) fitness: Arc<Fitness>,
    pub(super) detector: Arc<Detector>,
    pub(super) changes: watch::Sender<()>,
    pub(super) resignations: Arc<Notify>,
    pub(crate) fence: Fence,
    pub(crate) hold: Arc<ApplyHold>,
    pub(super) timing: Arc<Timing>,
    /// The number of membership changes that this node is running.
    pub(super) active_changes: Arc<AtomicUsize>,
    /// Shared by the batches in flight. A leadership transfer takes it to wait for them.
    pub(super) proposing: Arc<RwLock<()>>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogPositions {
    pub(crate) last: Option<LogIndex>,
    pub(crate) committed: Option<LogId>,
    pub(crate) snapshot: Option<LogId>,
    pub(crate) purged: Option<LogId>,
}

impl Consensus {
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub(crate) fn timing(&self) -> &Timing {
        &self.timing
    }

    /// Subscribes to the applied index and membership.
    pub(crate) fn applied(&self) -> watch::Receiver<AppliedState> {
        self.applied.clone()
    }

    /// Subscribes to the cluster settings.
    pub(crate) fn settings(&self) -> watch::Receiver<Arc<Settings>> {
        self.settings.clone()
    }

    /// Subscribes to the users, roles and credentials.
    pub(crate) fn auth(&self) -> watch::Receiver<Arc<Auth>> {
        self.auth.clone()
    }

    /// Subscribes to the trust document.
    pub(crate) fn trust(&self) -> watch::Receiver<TrustDocument> {
        self.trust.clone()
    }

    /// A fenced node never votes, campaigns or acknowledges anything again. It still tracks the
    /// leader, to request its replacement.
    pub(crate) fn is_fenced(&self) -> bool {
        self.fence.reason().is_some()
    }

    /// Waits until this node is fenced, and returns the cause. Cancel safe.
    pub(crate) async fn fenced(&self) -> &Cause {
        self.fence.raised().await
    }

    /// Returns whether this node is the leader of its term, with or without a quorum.
    pub(crate) fn is_leader(&self) -> bool {
        self.unsaved_leader().is_none()
            && self.raft.server_metrics().borrow_watched().state == ServerState::Leader
    }

    /// Returns whether this node should lead only if no other one can.
    pub(crate) fn avoids_leadership(&self) -> bool {
        self.disk.is_worse_than_others() || self.fitness.is_unfit()
    }

    /// Returns whether this node refuses entries and snapshots for lack of memory.
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.fitness.is_out_of_memory.load(Ordering::Relaxed)
    }

    /// Returns a newer leader whose vote an unhealthy disk has not saved yet. Until it has,
    /// openraft handles nothing and reports the previous state.
    pub(super) fn unsaved_leader(&self) -> Option<NodeId> {
        if !self.disk.is_unhealthy() {
            return None;
        }
        let newest = self.contact.lock().newest?;
        (newest > self.vote()).then_some(NodeId(newest.leader_id.node_id))
    }

    /// Sends a heartbeat to every follower, if this node is the leader.
    pub(crate) async fn send_heartbeats(&self) {
        let _stopped = self.raft.trigger().heartbeat().await;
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
        let next = self.log.last().map_or(0, |last| last.0 + 1);
        self.announce_commit(follower, LogIndex(next));
        move || {
            let applied = self.applied.borrow().index();
            self.announce_commit(follower, applied);
        }
    }

    /// Starts syncing the entries whose sync this follower has deferred.
    pub(super) fn sync_deferred(&self) {
        self.log.writer().sync_deferred();
    }

    /// Retries replication to a peer without waiting for the backoff.
    pub(crate) async fn resume_replication(&self, peer: NodeId) {
        let _stopped = self.raft.trigger().reset_backoff([peer.0]).await;
    }

    /// Appends an entry that raises the cluster version, and waits for the result. The caller reads
    /// it from the store.
    pub(crate) async fn propose_cluster_version(&self, version: ClusterVersion) {
        let entry = codec::encode_cluster_version(version);
        let _result = self.raft.client_write(entry).await;
    }

    /// Returns whether a log entry that is not applied yet may change the authentication state.
    pub(crate) async fn has_unapplied_auth_change(&self) -> bool {
        let last = self.applied.borrow().last;
        let next = last.map_or(0, |last| last.index.0 + 1);
        self.log.may_change_auth(next).await
    }

    /// Returns whether the newest snapshot file failed verification.
    pub(crate) fn is_snapshot_damaged(&self) -> bool {
        self.snapshots.is_damaged()
    }

    /// Returns the entry timestamps used for tracing.
    pub(crate) fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    pub(crate) fn lease_clock(&self) -> &LeaseClock {
        &self.clock
    }

    /// Returns whether this node, as leader, has applied an entry of its own term, and therefore
    /// all timestamps of earlier leaders. It must not propose before then.
    pub(crate) fn has_applied_own_term(&self) -> bool {
        self.is_own_term(self.applied.borrow().last)
    }

    /// Waits for [`Consensus::has_applied_own_term`], or forever if the node has stopped. Cancel
    /// safe.
    pub(crate) async fn own_term_applied(&self) {
        let mut applied = self.applied.clone();
        let is_ready = |applied: &AppliedState| self.is_own_term(applied.last);
        let stopped = applied.wait_for(is_ready).await.is_err();
        if stopped {
            std::future::pending::<()>().await;
        }
    }

    fn is_own_term(&self, last: Option<LogId>) -> bool {
        last.is_some_and(|last| last.leader == self.node && last.term == self.term())
    }

    /// Replicates the proposals as one entry. Returns its index and their outcomes, in order.
    ///
    /// The entry is rejected unless this node created the last applied entry and is still the
    /// leader of that term. Only then is its timestamp guaranteed to follow all earlier ones.
    pub(crate) async fn propose(
        &self,
        proposals: Vec<&Bytes>,
        on_append: Option<AppendHook>,
    ) -> Result<(LogIndex, Vec<Outcome>), ProposeError> {
        let last = self.applied.borrow().last;
        let Some(own_entry) = last.filter(|last| last.leader == self.node) else {
            return Err(ProposeError::NotProposed);
        };
        let leader = raft_log_id(own_entry).leader_id;
        // openraft would refuse too, but not while it waits for the disk to save the next vote.
        if self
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
        let mut payload = codec::encode_batch(self.clock.stamp(), self.wall_time(), proposals);
        payload.on_append = on_append;
        let (responder, rx) = openraft::impls::OneshotResponder::new_pair();
        let write = self.raft.write(payload).responder(responder);
        if write.with_leader(leader).await.is_err() {
            return Err(ProposeError::Unknown);
        }
        let result = self.disk.unless_blocked(rx).await;
        match result.ok_or(ProposeError::Unknown)? {
            Ok(Ok(response)) => {
                let id = response.log_id;
                assert_eq!(
                    id.leader_id, leader,
                    "an outcome is that of this leader's entry"
                );
                assert!(
                    id.index <= self.applied.borrow().index().0,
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
        let version = self.store.cluster_version();
        if version < ClusterVersion::MINIMUM {
            return None;
        }
        let (mut ms, status) = self.cluster_clock.stamp();
        if version >= ClusterVersion::CLUSTER_TIME {
            let status = Some(status);
            return Some(WallTime { ms, status });
        }
        // Without a status, a time in the future would stay until the version rises.
        let last_ms = self.store.stamp_clock().map(|it| it.now_ms);
        let is_guess = status == TimeStatus::Uncertain && !self.cluster_clock.now().is_known;
        if is_guess && let Some(earliest @ 1..) = self.cluster_clock.earliest_ms().or(last_ms) {
            ms = earliest;
        }
        Some(WallTime { ms, status: None })
    }

    /// Returns the clock that keeps the cluster's time.
    pub(crate) fn cluster_clock(&self) -> &Arc<ClusterClock> {
        &self.cluster_clock
    }

    /// Returns this node's current view of the leadership and membership.
    pub(crate) fn leader_state(&self) -> LeaderState {
        // Read the metrics that `StateChanges` watches first, so a woken task sees the change.
        let server = self.raft.server_metrics().borrow_watched().clone();
        let membership = core_membership(&server.membership_config);
        let role = match server.state {
            ServerState::Leader => Role::Leader,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        };
        // openraft reports the persisted vote, but takes the leader from the in-memory vote, which
        // may be newer. Report no leader until the two agree.
        let vote = server.vote.leader_id();
        let leader = server.current_leader.filter(|node| *node == vote.node_id);
        let quorum = match role {
            _ if self.disk.is_blocked() || self.unsaved_leader().is_some() => false,
            Role::Leader => self.has_quorum(&server),
            Role::Follower | Role::Learner | Role::Candidate => {
                leader.is_some() && self.has_leader_contact()
            }
            Role::Stopped => false,
        };
        LeaderState {
            role,
            term: Term(vote.term),
            leader: leader.map(NodeId),
            membership,
            quorum,
        }
    }

    /// Returns the leader state as clients see it: a node that cannot get a request to a quorum has
    /// no leader and is not one.
    pub(crate) fn reported_state(&self, monitor: &Monitor) -> LeaderState {
        let mut state = self.leader_state();
        let is_cut_off = state
            .leader
            .is_none_or(|leader| monitor.is_inbound_only(leader));
        if !state.quorum || is_cut_off || self.is_fenced() {
            state.quorum = false;
            state.leader = None;
            if state.role == Role::Leader {
                state.role = Role::Follower;
            }
        }
        state
    }

    /// Returns the leader if, as far as this node knows, it has a quorum. Cheap to call.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        if let Some(leader) = self.unsaved_leader() {
            return self.has_leader_contact().then_some(leader);
        }
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let leader = server.current_leader.map(NodeId)?;
        let fresh = if leader == self.node {
            server.state == ServerState::Leader && self.has_quorum(&server)
        } else {
            self.has_leader_contact()
        };
        fresh.then_some(leader)
    }

    /// Returns whether this node is the leader and has a quorum.
    pub(crate) fn leads_quorum(&self) -> bool {
        self.leader() == Some(self.node)
    }

    /// Returns the round trip to the leader and the nearest majority, as far as it is known.
    pub(crate) fn round_trip(&self) -> Duration {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let to = |node: &u64| {
            if *node == self.node.0 {
                Some(Duration::ZERO)
            } else {
                self.rpc.round_trip(NodeId(*node))
            }
        };
        let configs = server.membership_config.membership().get_joint_config();
        let majorities = configs.iter().filter_map(|voters| {
            let mut times: Vec<_> = voters.iter().filter_map(to).collect();
            times.sort_unstable();
            times.get(voters.len() / 2).copied()
        });
        majorities
            .chain(server.current_leader.as_ref().and_then(to))
            .max()
            .unwrap_or_default()
    }

    /// Returns the latest membership in the log, which may be uncommitted.
    pub(crate) fn membership(&self) -> Membership {
        core_membership(
            &self
                .raft
                .server_metrics()
                .borrow_watched()
                .membership_config,
        )
    }

    /// Avoids openraft's `voter_ids`, which builds several sets, because every round of reads asks.
    pub(super) fn is_sole_voter_in(&self, server: &RaftServerMetrics<TypeConfig>) -> bool {
        let configs = server.membership_config.membership().get_joint_config();
        super::quorum::is_quorum(configs, &[self.node])
    }

    /// Returns whether this leader is the only voter or a quorum responded within the lease.
    fn has_quorum(&self, server: &RaftServerMetrics<TypeConfig>) -> bool {
        if self.is_sole_voter_in(server) {
            return true;
        }
        let data = self.raft.data_metrics();
        let acked = data.borrow_watched().last_quorum_acked;
        acked.is_some_and(|acked| acked.elapsed() < self.timing.lease)
    }

    pub(super) fn vote(&self) -> Vote {
        self.raft.server_metrics().borrow_watched().vote
    }

    /// Returns the current term. Cheap to call.
    pub(crate) fn term(&self) -> Term {
        Term(self.vote().leader_id.term)
    }

    /// Returns the error that stopped openraft, if any.
    pub(crate) fn fatal_error(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        Some(metrics.running_state.as_ref().err()?.to_string())
    }

    pub(crate) fn positions(&self) -> LogPositions {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        LogPositions {
            // openraft's metrics lag: an entry may be applied before they show it as appended.
            last: metrics.last_log_index.map(LogIndex).max(self.log.last()),
            committed: metrics.local_committed.as_ref().map(core_log_id),
            snapshot: metrics.snapshot.as_ref().map(core_log_id),
            purged: metrics.purged.as_ref().map(core_log_id),
        }
    }

    pub(crate) fn log_stats(&self) -> WalStats {
        self.log.writer().stats()
    }

    /// Returns the payload bytes appended since startup.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.log.appended_bytes()
    }

    /// Lets clients' proposals add `bytes` more to the log, or any amount.
    pub(crate) fn pace_log(&self, bytes: Option<u64>) {
        self.log.pace(bytes);
    }

    /// Returns whether proposals must wait for the next call of `pace_log`.
    pub(crate) fn is_log_paused(&self) -> bool {
        self.log.is_paused()
    }

    /// Returns the last entry covered by a synced snapshot file.
    pub(crate) fn snapshot_log_id(&self) -> Option<LogId> {
        self.snapshots.last_log_id()
    }

    /// Starts building a snapshot in the background.
    pub(crate) async fn build_snapshot(&self) {
        // This fails only if openraft has stopped, which `Shutdown` reports.
        let _stopped = self.raft.trigger().snapshot().await;
    }

    pub(crate) async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!("Raft did not shut down cleanly: {error}");
        }
    }

    /// Writes pending changes and closes the log. Must be called after `stop`.
    pub(crate) async fn close_log(&self) -> std::io::Result<()> {
        self.log.writer().close().await
    }
}

/// A follower's contact with its leader.
#[derive(Default)]
pub(super) struct Contact {
    /// When the last heartbeat or append arrived.
    pub(super) last_seen: Option<Instant>,
    pub(super) last_heartbeat: Option<Instant>,
    /// The newest leader that has made contact.
    pub(super) newest: Option<Vote>,
    /// The last leader that resigned, possibly this node. Its delayed appends are not contact.
    pub(super) resigned: Option<Vote>,
    /// When the leader last announced a transfer to another node.
    pub(super) transferred_at: Option<Instant>,
    /// When this node itself last became the leader.
    pub(super) elected: Option<(Vote, Instant)>,
}
