//! Counts the requests that learners served, so that a run cannot pass by using only voters.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};

use hstore_core::id::{NodeId, Revision};
use hstore_node::Node;

use super::Clients;

/// A kind of successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Served {
    Write,
    LinearizableRead,
    WatchResponse,
    LeaseGrant,
    Renewal,
    Lock,
}

#[derive(Default)]
pub(super) struct LearnerUse {
    served: BTreeMap<Served, u64>,
    during_partitions: u64,
    /// For each node that has served as a voter, whether it served its last request as a learner.
    is_demoted: BTreeMap<NodeId, bool>,
    demotions: u64,
    promotions: u64,
}

impl Clients {
    fn learner_use(&self) -> MutexGuard<'_, LearnerUse> {
        let learners = &self.shared.learners;
        learners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `node` has just served a request.
    pub(super) fn on_served(&self, node: &Node, kind: Served) {
        let id = node.header(Revision(0)).member;
        let mut used = self.learner_use();
        if node.is_learner() {
            *used.served.entry(kind).or_default() += 1;
            used.during_partitions += u64::from(self.shared.world.net.is_partitioned());
            if used.is_demoted.get(&id) == Some(&false) {
                used.is_demoted.insert(id, true);
                used.demotions += 1;
            }
        } else if node.leader_state().borrow().membership.is_voter(id)
            && used.is_demoted.insert(id, false) == Some(true)
        {
            used.promotions += 1;
        }
    }

    /// Returns the counts, including zeros, for the kinds of requests that the workload has.
    pub(crate) fn learner_counts(&self) -> BTreeMap<String, u64> {
        let used = self.learner_use();
        let served = |kind| used.served.get(&kind).copied().unwrap_or(0);
        let mut counts = vec![
            ("writes", served(Served::Write)),
            ("lease_grants", served(Served::LeaseGrant)),
            ("renewals", served(Served::Renewal)),
            ("requests_during_partitions", used.during_partitions),
            ("demotions", used.demotions),
            ("promotions", used.promotions),
        ];
        if self.shared.mix.lockers > 0 {
            counts.push(("locks", served(Served::Lock)));
        } else {
            counts.push(("linearizable_reads", served(Served::LinearizableRead)));
            counts.push(("watch_responses", served(Served::WatchResponse)));
        }
        let counts = counts.into_iter();
        counts
            .map(|(kind, count)| (kind.to_owned(), count))
            .collect()
    }
}
