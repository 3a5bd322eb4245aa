//! The node's state as reported to clients and peers.

use hstore_core::id::Revision;
use hstore_core::membership::Member;
use tokio::time::sleep;

use super::Shared;
use crate::membership::departure::STANDBY_NOTE;
use crate::status::{Header, LeaderState, MemberReport, Role};

/// The number of election timeouts after which `leader_lost` resolves, as in etcd.
const LEADERLESS_TICKS: u32 = 3;

impl Shared {
    /// Returns the record that the membership should contain for this node.
    pub(crate) fn member(&self) -> Member {
        let member = Member {
            name: self.own_name().to_string(),
            started_as: None,
            peer_address: self.peer_address(),
            client_address: self.config.client_address.clone(),
            incarnation: self.identity.incarnation,
        };
        member.with_name_override(Some(&self.effective().name))
    }

    /// Returns the address at which peers dial this node.
    pub(crate) fn peer_address(&self) -> String {
        let assigned = self.consensus.assigned_url();
        assigned.unwrap_or_else(|| self.config.peer_address.clone())
    }

    pub(crate) fn is_voter(&self) -> bool {
        let state = self.leader_state.borrow();
        state.membership.is_voter(self.identity.node)
    }

    pub(crate) fn header(&self, revision: Revision) -> Header {
        Header {
            cluster: self.identity.cluster,
            member: self.identity.node,
            term: self.consensus.term(),
            revision,
        }
    }

    /// Returns the status that this node reports to its peers.
    pub(crate) fn member_report(&self) -> MemberReport {
        let state = self.reported_state();
        let positions = self.consensus.positions();
        let store = self.store().stats();
        let mut note = self.note.lock().clone();
        if self.members.is_leaving() && !note.is_empty() {
            note = [&note, STANDBY_NOTE].concat().into();
        }
        MemberReport {
            role: state.role,
            term: state.term,
            leader: state.leader,
            applied: store.applied.map(|id| id.index).unwrap_or_default(),
            committed: positions.committed.map(|id| id.index).unwrap_or_default(),
            last: positions.last.unwrap_or_default(),
            revision: store.revision,
            state_hash: store.state_hash,
            version: self.config.version.clone(),
            uptime: self.started.elapsed(),
            note,
            settings: self.consensus.settings().borrow().version(),
        }
    }

    /// Returns the leader state as clients see it: a node that cannot get a request to a quorum has
    /// no leader and is not one.
    pub(crate) fn reported_state(&self) -> LeaderState {
        let mut state = self.consensus.leader_state();
        let is_cut_off = state
            .leader
            .is_none_or(|leader| self.monitor.is_inbound_only(leader));
        if !state.quorum || is_cut_off || self.consensus.is_fenced() {
            state.quorum = false;
            state.leader = None;
            if state.role == Role::Leader {
                state.role = Role::Follower;
            }
        }
        state
    }

    pub(crate) async fn leader_lost(&self) {
        let tick = self.config.election_max;
        let mut ticks = 0;
        while ticks < LEADERLESS_TICKS {
            sleep(tick).await;
            let has_leader = self.leader_state.borrow().quorum;
            ticks = if has_leader { 0 } else { ticks + 1 };
        }
    }
}
