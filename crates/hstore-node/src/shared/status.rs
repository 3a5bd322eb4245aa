//! The node's state as reported to clients and peers.

use hstore_core::id::Revision;
use tokio::time::sleep;

use super::Shared;
use crate::status::{Header, MemberReport};

/// The number of election timeouts after which `leader_lost` resolves, as in etcd.
const LEADERLESS_TICKS: u32 = 3;

impl Shared {
    pub(crate) fn header(&self, revision: Revision) -> Header {
        Header {
            cluster: self.identity.cluster,
            member: self.identity.node,
            term: self.consensus.replica.term(),
            revision,
        }
    }

    /// Returns the status that this node reports to its peers.
    pub(crate) fn member_report(&self) -> MemberReport {
        let state = self.consensus.election.reported_state(&self.peers.monitor);
        let positions = self.consensus.replica.positions();
        let store = self.store().stats();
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
            note: self.note.lock().clone(),
            settings: self.consensus.apply.settings().borrow().version(),
        }
    }

    pub(crate) async fn leader_lost(&self) {
        let tick = self.config.election_max;
        let mut ticks = 0;
        while ticks < LEADERLESS_TICKS {
            sleep(tick).await;
            let has_leader = self.local.leader_state.borrow().quorum;
            ticks = if has_leader { 0 } else { ticks + 1 };
        }
    }
}
