//! Ranks the voters that could lead next, by their links, disks, priorities and logs (ADR 0007).
//!
//! Every transfer uses [`View::successor`], which is a pure function.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use hstore_core::id::NodeId;
use hstore_core::membership::Membership;

use crate::peer::MESH_VOTERS_MAX;
use crate::raft::{Grade, Quorum as _};

/// Why a leader hands over, and its wish for the successor. They determine the worst one that it
/// accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason<'a> {
    /// An operator has asked for this successor, or for any voter.
    Operator(Option<NodeId>),
    /// It stops, repairs itself, or is removed or demoted, so any voter will do.
    Departure,
    /// Its disk is unhealthy, and the successor's needs at least this grade.
    Disk(Grade),
    /// It is not a voter.
    Learner,
    /// It is not linked to every voter.
    Partition,
    /// These voters have a higher priority, and have been stable.
    Priority(&'a BTreeSet<NodeId>),
    /// It has less memory than a majority, and its index exceeds its budget.
    Memory,
    /// Its backup fails while its clock is wrong, and the clocks of these members are right.
    Clock(&'a BTreeSet<NodeId>),
    /// Its links to a majority fail their tests.
    FaultyLinks,
    /// Its entries reach no majority, so no successor has its whole log.
    Stalled,
}

impl Reason<'_> {
    /// Returns whether a successor must have a majority without the leader.
    pub(super) fn excludes_leader(self) -> bool {
        matches!(
            self,
            Reason::Departure | Reason::Disk(_) | Reason::FaultyLinks | Reason::Stalled
        )
    }
}

/// Another voter that responds to the leader.
pub(super) struct Candidate {
    /// The number of entries that it lacks.
    pub(super) lag: u64,
    pub(super) is_ready: bool,
    pub(super) priority: u32,
    /// `None` until its disk has been tested.
    pub(super) grade: Option<Grade>,
}

/// The voters that a candidate could get votes from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Minority,
    /// The candidate has no current report.
    Unreported,
    /// It depends on a node that reports no links: a new, leaving or unhealthy one.
    PossibleQuorum,
    Quorum,
}

/// Orders the acceptable candidates. Earlier fields take precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_fit: bool,
    may_reach_quorum: bool,
    is_healthy: bool,
    is_ready: bool,
    connectivity: Option<(usize, usize)>,
    priority: Option<u32>,
    /// The longest log makes for the shortest pause.
    lag: Reverse<u64>,
    node: NodeId,
}

/// The leader's knowledge of the cluster.
pub(super) struct View {
    pub(super) leader: NodeId,
    pub(super) membership: Membership,
    /// The peers that each node reports a link to.
    pub(super) links: BTreeMap<NodeId, BTreeSet<NodeId>>,
    pub(super) candidates: BTreeMap<NodeId, Candidate>,
}

impl View {
    /// Returns the best acceptable candidate. An untested disk is assumed to be fast.
    pub(super) fn successor(&self, reason: Reason) -> Option<NodeId> {
        let ranked = self.candidates.iter().filter_map(|(&node, candidate)| {
            let reach = self.reach(node, reason);
            let grade = candidate.grade.unwrap_or(Grade::Fast);
            let is_healthy = grade > Grade::Unhealthy;
            let is_fit = reach == Reach::Quorum && is_healthy && candidate.is_ready;
            let connectivity = (reason == Reason::Partition).then(|| self.connectivity(node));
            let is_acceptable = match reason {
                Reason::Departure => true,
                // It does not wait for the links of a new member to be established.
                Reason::Operator(to) => {
                    to.is_none_or(|to| to == node)
                        && reach > Reach::Minority
                        && is_healthy
                        && candidate.is_ready
                }
                Reason::Stalled => reach >= Reach::PossibleQuorum && is_healthy,
                Reason::Disk(grade_min) => reach >= Reach::PossibleQuorum && grade >= grade_min,
                Reason::Learner | Reason::Memory | Reason::FaultyLinks => is_fit,
                Reason::Clock(right) => is_fit && right.contains(&node),
                Reason::Partition => is_fit && connectivity > Some(self.connectivity(self.leader)),
                // A worse connected successor would hand leadership back.
                Reason::Priority(stable) => {
                    is_fit
                        && stable.contains(&node)
                        && (!self.has_mesh()
                            || self.connectivity(node) >= self.connectivity(self.leader))
                }
            };
            is_acceptable.then_some(Rank {
                is_fit,
                may_reach_quorum: reach > Reach::Minority,
                is_healthy,
                is_ready: candidate.is_ready,
                connectivity,
                priority: is_fit.then_some(candidate.priority),
                lag: Reverse(candidate.lag),
                node,
            })
        });
        ranked.max().map(|rank| rank.node)
    }

    fn reach(&self, node: NodeId, reason: Reason) -> Reach {
        let Some(peers) = self.links.get(&node) else {
            return Reach::Unreported;
        };
        let can_vote = |voter| !reason.excludes_leader() || self.candidates.contains_key(&voter);
        let has_mesh = self.has_mesh();
        let is_linked =
            |voter| voter == node || !has_mesh || !peers.is_empty() && self.are_linked(node, voter);
        let is_unknown =
            |voter| peers.is_empty() || self.links.get(&voter).is_some_and(BTreeSet::is_empty);
        let membership = &self.membership;
        if membership.is_quorum(|it| can_vote(it) && is_linked(it)) {
            Reach::Quorum
        } else if membership.is_quorum(|it| can_vote(it) && (is_linked(it) || is_unknown(it))) {
            Reach::PossibleQuorum
        } else {
            Reach::Minority
        }
    }

    /// Returns whether all voters probe each other.
    fn has_mesh(&self) -> bool {
        let voters = &self.membership.voters;
        voters.iter().all(|it| it.len() <= MESH_VOTERS_MAX)
    }

    /// Counts a node's links to voters, then the links among those. With up to five voters, the best
    /// one reaches every node that is part of a mutually connected majority.
    fn connectivity(&self, node: NodeId) -> (usize, usize) {
        let peers = self.links.get(&node).into_iter().flatten().copied();
        let peers: BTreeSet<_> = peers.filter(|it| self.membership.is_voter(*it)).collect();
        let links = |a: &NodeId| {
            peers
                .range(..a)
                .filter(|b| self.are_linked(*a, **b))
                .count()
        };
        (peers.len(), peers.iter().map(links).sum())
    }

    fn are_linked(&self, a: NodeId, b: NodeId) -> bool {
        let reports = |from, to| self.links.get(&from).is_some_and(|it| it.contains(&to));
        reports(a, b) || reports(b, a)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 leads three linked voters. Node 3 has the higher priority, and node 2 the longer log.
    fn view() -> View {
        let voters = BTreeSet::from([1, 2, 3].map(NodeId));
        let links = voters
            .iter()
            .map(|it| (*it, &voters - &BTreeSet::from([*it])));
        let candidate = |id: u32| {
            let candidate = Candidate {
                lag: id.into(),
                is_ready: true,
                priority: id,
                grade: None,
            };
            (NodeId(id.into()), candidate)
        };
        View {
            leader: NodeId(1),
            links: links.collect(),
            membership: Membership {
                voters: vec![voters],
                ..Membership::default()
            },
            candidates: [2, 3].map(candidate).into(),
        }
    }

    fn third(view: &mut View) -> &mut Candidate {
        view.candidates.get_mut(&NodeId(3)).unwrap()
    }

    #[test]
    fn successor_is_the_best_acceptable_candidate() {
        use Reason::{
            Departure, Disk, FaultyLinks, Learner, Operator, Partition, Priority, Stalled,
        };
        type Change = fn(&mut View);
        let all_behind: Change = |view| {
            view.candidates
                .values_mut()
                .for_each(|it| it.is_ready = false);
        };
        let cut_leader: Change = |view| {
            view.links
                .extend([1, 3].map(|id| (NodeId(id), [NodeId(2)].into())));
        };
        let without_third: Change = |view| view.candidates.retain(|id, _| *id != NodeId(3));
        let stable = BTreeSet::from([NodeId(3)]);
        let cases: [(Reason, Change, Option<u64>); 18] = [
            (Operator(Some(NodeId(2))), |_| {}, Some(2)),
            (Operator(Some(NodeId(2))), all_behind, None),
            (Operator(None), all_behind, None),
            (Stalled, all_behind, Some(2)),
            (Stalled, without_third, None),
            (FaultyLinks, without_third, None),
            (Operator(None), without_third, Some(2)),
            (Departure, |_| {}, Some(3)),
            (Departure, |it| third(it).priority = 2, Some(2)),
            (Departure, |it| third(it).is_ready = false, Some(2)),
            (
                Departure,
                |it| third(it).grade = Some(Grade::Unhealthy),
                Some(2),
            ),
            (Departure, all_behind, Some(2)),
            (Learner, all_behind, None),
            (
                Disk(Grade::Fast),
                |it| third(it).grade = Some(Grade::Healthy),
                Some(2),
            ),
            (Priority(&stable), |_| {}, Some(3)),
            (Priority(&stable), |it| third(it).is_ready = false, None),
            (Partition, |_| {}, None),
            (Partition, cut_leader, Some(2)),
        ];
        for (case, (reason, change, expected)) in cases.into_iter().enumerate() {
            let mut view = view();
            change(&mut view);
            assert_eq!(view.successor(reason), expected.map(NodeId), "case {case}");
        }
    }
}
