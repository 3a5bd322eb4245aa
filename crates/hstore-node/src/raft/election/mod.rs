//! Tracks the current leader, and decides when this node campaigns.
//!
//! `campaign` has the ordinary election. `fast_failover` and `silence` only start one earlier.
//! Raft's voting rules decide the winner, so a wrong timer can cost availability but not safety.

mod campaign;
pub(super) mod detector;
pub(super) mod fast_failover;
pub(super) mod fitness;
mod silence;
mod sync_times;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use hstore_core::id::{NodeId, Term};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::detector::Detector;
use self::fitness::Fitness;
use crate::peer::Monitor;
use crate::raft::apply::Apply;
use crate::raft::log::LocalLog;
use crate::raft::replica::Replica;
use crate::raft::types::{Vote, core_membership};
use crate::status::{LeaderState, Role};
use crate::sync::Mutex;
use crate::timing::Timing;

/// This node's knowledge of the leader, and of its own fitness to lead.
pub(crate) struct Election {
    pub(super) replica: Arc<Replica>,
    pub(super) log: Arc<LocalLog>,
    pub(super) apply: Arc<Apply>,
    pub(super) timing: Arc<Timing>,
    pub(super) contact: Mutex<Contact>,
    pub(crate) fitness: Fitness,
    pub(super) detector: Detector,
    /// Notified when the current leader has resigned.
    pub(super) resignations: Notify,
}

impl Election {
    pub(super) fn new(replica: &Arc<Replica>) -> Election {
        Election {
            replica: replica.clone(),
            log: replica.log.clone(),
            apply: replica.apply.clone(),
            timing: replica.timing.clone(),
            contact: Mutex::default(),
            fitness: Fitness::default(),
            detector: Detector::default(),
            resignations: Notify::new(),
        }
    }

    /// Returns whether this node is the leader of its term, with or without a quorum.
    pub(crate) fn is_leader(&self) -> bool {
        self.unsaved_leader().is_none()
            && self.replica.raft.server_metrics().borrow_watched().state == ServerState::Leader
    }

    /// Returns the leader if, as far as this node knows, it has a quorum. Cheap to call.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        if let Some(leader) = self.unsaved_leader() {
            return self.has_leader_contact().then_some(leader);
        }
        let server = self.replica.raft.server_metrics();
        let server = server.borrow_watched();
        let leader = server.current_leader.map(NodeId)?;
        let fresh = if leader == self.replica.node {
            server.state == ServerState::Leader && self.replica.has_quorum(&server)
        } else {
            self.has_leader_contact()
        };
        fresh.then_some(leader)
    }

    /// Returns whether this node is the leader and has a quorum.
    pub(crate) fn leads_quorum(&self) -> bool {
        self.leader() == Some(self.replica.node)
    }

    /// Returns this node's current view of the leadership and membership.
    pub(crate) fn leader_state(&self) -> LeaderState {
        // Read the metrics that `StateChanges` watches first, so a woken task sees the change.
        let server = self.replica.raft.server_metrics().borrow_watched().clone();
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
            _ if self.log.disk.is_blocked() || self.unsaved_leader().is_some() => false,
            Role::Leader => self.replica.has_quorum(&server),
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
        if !state.quorum || is_cut_off || self.replica.is_fenced() {
            state.quorum = false;
            state.leader = None;
            if state.role == Role::Leader {
                state.role = Role::Follower;
            }
        }
        state
    }

    /// Returns a newer leader whose vote an unhealthy disk has not saved yet. Until it has,
    /// openraft handles nothing and reports the previous state.
    pub(super) fn unsaved_leader(&self) -> Option<NodeId> {
        if !self.log.disk.is_unhealthy() {
            return None;
        }
        let newest = self.contact.lock().newest?;
        (newest > self.replica.vote()).then_some(NodeId(newest.leader_id.node_id))
    }

    /// Returns whether this node should lead only if no other one can.
    pub(crate) fn avoids_leadership(&self) -> bool {
        self.log.disk.is_worse_than_others() || self.fitness.is_unfit()
    }

    /// Returns whether this node refuses entries and snapshots for lack of memory.
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.fitness.is_out_of_memory.load(Ordering::Relaxed)
    }

    /// Records that the leader with this vote has resigned.
    pub(super) fn record_resignation(&self, vote: Vote) {
        if vote == self.replica.vote() {
            let mut contact = self.contact.lock();
            contact.last_seen = None;
            contact.resigned = Some(vote);
            self.resignations.notify_one();
        }
    }

    /// Records contact with a leader that has not been superseded. It is called before openraft
    /// handles the message, so that an observer of the new leader also sees the contact.
    pub(super) fn record_contact(&self, vote: &Vote) {
        let is_current = *vote >= self.replica.vote();
        let mut contact = self.contact.lock();
        if is_current && contact.resigned != Some(*vote) {
            contact.last_seen = Some(Instant::now());
            if contact.newest < Some(*vote) {
                contact.newest = Some(*vote);
            }
        }
    }

    pub(super) fn has_leader_contact(&self) -> bool {
        let last_seen = self.contact.lock().last_seen;
        last_seen.is_some_and(|last_seen| last_seen.elapsed() < self.timing.lease)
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
