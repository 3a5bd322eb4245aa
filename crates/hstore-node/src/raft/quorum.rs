//! Decides whether a set of members is a quorum.

use std::collections::BTreeSet;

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

/// Returns whether `nodes` include a majority of each set of voters.
pub(super) fn is_quorum(configs: &[BTreeSet<u64>], nodes: &[NodeId]) -> bool {
    let count = |voters: &BTreeSet<u64>| {
        voters
            .iter()
            .filter(|it| nodes.contains(&NodeId(**it)))
            .count()
    };
    !configs.is_empty()
        && configs
            .iter()
            .all(|voters| 2 * count(voters) > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_are_a_quorum_of_at_most_three_voters() {
        let pair = [NodeId(1), NodeId(2)];
        for (configs, expected) in [
            (&[&[1][..]][..], true),
            (&[&[1, 2]], true),
            (&[&[1, 2, 3]], true),
            (&[&[1, 2, 3, 4]], false),
            (&[&[1, 3, 4]], false),
            (&[&[1, 2, 3], &[1, 3, 4]], false),
            (&[], false),
        ] {
            let sets: Vec<_> = configs
                .iter()
                .map(|it| it.iter().copied().collect())
                .collect();
            assert_eq!(is_quorum(&sets, &pair), expected, "{configs:?}");
        }
        assert!(
            !is_quorum(&[[1, 2].into()], &[NodeId(1); 2]),
            "a node must not count twice"
        );
    }
}
