//! Decides whether a set of members is a quorum.

use hstore_core::id::NodeId;
use hstore_core::membership::Membership;

pub(crate) trait Quorum {
    /// Returns whether the members that `counts` accepts are a majority of every voter set.
    fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool;

    /// Returns the membership in which `voter` has no vote.
    fn without(&self, voter: NodeId) -> Self;
}

impl Quorum for Membership {
    fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let mut sets = self.voters.iter();
        !self.voters.is_empty()
            && sets.all(|set| set.iter().filter(|it| counts(**it)).count() > set.len() / 2)
    }

    fn without(&self, voter: NodeId) -> Membership {
        let mut next = self.clone();
        for set in &mut next.voters {
            set.remove(&voter);
        }
        next
    }
}
