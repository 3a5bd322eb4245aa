//! Follows the leader's replacement of dead voters, and joins their hosts again with empty disks.
//!
//! Invariant: a removal that the operator did not request is accepted only for a voter that a fault
//! may have kept from its peers shortly before.

use std::time::Duration;

use hstore_core::id::Term;
use hstore_node::{LeaderState, Role};
use tokio::time::{Instant, sleep};

use super::Operator;

/// How long a voter must be dead before a learner replaces it. The server's minimum is 5 s,
/// which too few faults outlast.
pub(crate) const REPLACE_VOTER_AFTER: Duration = Duration::from_secs(1);

/// How long a voter may still look dead after a fault: a connection attempt times out, and the next
/// one follows a pause.
const RECONNECT_TIME_MAX: Duration = Duration::from_secs(4);

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// What the leader may have done with a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Liveness {
    #[default]
    Alive,
    /// The member is a voter that the leader may take for dead.
    Suspected,
    /// The leader has removed such a voter, which may not know that yet.
    Replaced,
}

impl Operator {
    /// Updates the liveness of every member, forever.
    pub(crate) async fn track_dead_voters(self) {
        let mut unreachable_at: Vec<Option<Instant>> = vec![None; self.world.host_count()];
        let mut term = Term(0);
        loop {
            sleep(POLL_INTERVAL).await;
            for (host, at) in unreachable_at.iter_mut().enumerate() {
                if self.world.may_be_unreachable(host) {
                    *at = Some(Instant::now());
                }
            }
            let Some(LeaderState {
                term: current,
                membership,
                ..
            }) = self.leader_since(term)
            else {
                continue;
            };
            term = current;
            // The leader decides before the joint configuration, which may last arbitrarily long.
            if membership.is_joint() {
                continue;
            }
            for host in self.members() {
                let id = self.world.id(host);
                let was_unreachable =
                    unreachable_at[host].is_some_and(|at| at.elapsed() < RECONNECT_TIME_MAX);
                let is_member = membership.members.contains_key(&id);
                let liveness = match self.liveness(host) {
                    _ if membership.is_voter(id) && was_unreachable => Liveness::Suspected,
                    Liveness::Suspected | Liveness::Replaced if !is_member => Liveness::Replaced,
                    _ => Liveness::Alive,
                };
                self.set_liveness(host, liveness);
            }
        }
    }

    /// Returns the state of the newest leader, unless its term is before `term`. A former leader
    /// that is paused or cut off has an outdated membership.
    fn leader_since(&self, term: Term) -> Option<LeaderState> {
        let leaders = self.world.running().into_iter().filter_map(|node| {
            let state = node.leader_state();
            let state = state.borrow();
            (state.role == Role::Leader && state.term >= term).then(|| state.clone())
        });
        leaders.max_by_key(|state| state.term)
    }

    /// Joins the host of a replaced voter again, after its process has exited.
    pub(super) fn rejoin_replaced(&self, index: usize) {
        self.trace(&format!("rejoin replaced voter {index}"));
        self.set_liveness(index, Liveness::Alive);
        self.world.wipe(index);
        self.join(index);
    }

    pub(super) fn liveness(&self, index: usize) -> Liveness {
        let state = self.state();
        let host = state.hosts.get(&index);
        host.map_or(Liveness::Alive, |host| host.liveness)
    }

    fn set_liveness(&self, index: usize, liveness: Liveness) {
        if let Some(host) = self.state().hosts.get_mut(&index) {
            host.liveness = liveness;
        }
    }
}
