//! The definition of member and cluster health that all of hstore's tools share.

use std::cmp::Reverse;

use hstore_proto::hstore::v1::{ClusterDescription, MemberStatus, Role};

/// A member that lags by this many entries is behind, even if it is catching up.
const BEHIND_ENTRIES: u64 = 1_000;

/// Whether a member can serve clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberHealth {
    /// It has a leader and keeps up with the log.
    Ok,
    /// It has a leader, but is far behind or does not catch up.
    Behind,
    /// It responds, but has no leader, or its leader has lost quorum.
    NoQuorum,
    /// It does not respond.
    Unreachable,
    /// It was stopped, and its process waits for a restart.
    Standby,
}

impl MemberHealth {
    /// Classifies one member of `cluster`.
    pub fn of(cluster: &ClusterDescription, member: &MemberStatus) -> MemberHealth {
        let leader = responding(cluster, member.leader);
        if is_in_standby(member) {
            MemberHealth::Standby
        } else if !member.reachable {
            MemberHealth::Unreachable
        } else if member.leader == 0 || leader.is_some_and(|leader| leader.leader == 0) {
            MemberHealth::NoQuorum
        } else if member.lag >= BEHIND_ENTRIES || !member.problem.is_empty() {
            MemberHealth::Behind
        } else {
            MemberHealth::Ok
        }
    }

    /// The name used in tables and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            MemberHealth::Ok => "ok",
            MemberHealth::Behind => "behind",
            MemberHealth::NoQuorum => "no quorum",
            MemberHealth::Unreachable => "unreachable",
            MemberHealth::Standby => "standby",
        }
    }
}

/// Returns whether the member is [`MemberHealth::Standby`], which does not depend on the others.
pub fn is_in_standby(member: &MemberStatus) -> bool {
    !member.reachable && member.role() == Role::Stopped
}

/// The health of a cluster as one node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// Whether that node reaches a leader that has quorum, and can therefore commit writes.
    pub has_quorum: bool,
    /// The number of voters.
    pub voters: usize,
    /// Voters that respond, in any state.
    pub responding: usize,
    /// Voters that are [`MemberHealth::Ok`].
    pub healthy: usize,
}

impl ClusterHealth {
    /// Summarizes one node's view.
    pub fn of(cluster: &ClusterDescription) -> ClusterHealth {
        let voters = || cluster.members.iter().filter(|member| member.voter);
        let is_ok = |member: &&MemberStatus| MemberHealth::of(cluster, member) == MemberHealth::Ok;
        let mut health = ClusterHealth {
            has_quorum: responding(cluster, cluster.leader).is_some_and(|row| row.leader != 0),
            voters: voters().count(),
            responding: voters().filter(|member| member.reachable).count(),
            healthy: voters().filter(is_ok).count(),
        };
        // A follower only needs its leader. A leader needs a majority, and takes an election
        // timeout to notice that it has none.
        if cluster.leader == cluster.node_id && health.responding < health.majority() {
            health.has_quorum = false;
        }
        health
    }

    /// The number of voters that form a quorum.
    pub fn majority(self) -> usize {
        self.voters / 2 + 1
    }

    /// The number of healthy voters that can fail without stopping writes.
    pub fn tolerated_failures(self) -> usize {
        if self.has_quorum {
            self.healthy.saturating_sub(self.majority())
        } else {
            0
        }
    }
}

/// Combines the views of several nodes. Views of another cluster than `first`'s are ignored.
///
/// The result is the view of a node with quorum, if there is one. A node that contributed a view
/// but is cut off from that node appears as [`MemberHealth::NoQuorum`] instead of unreachable.
pub fn merge(first: &ClusterDescription, others: &[ClusterDescription]) -> ClusterDescription {
    let views = others.iter().chain([first]);
    let views = views.filter(|view| view.cluster_id == first.cluster_id);
    let best = views.clone().max_by_key(|view| {
        let health = ClusterHealth::of(view);
        // Among equally complete views, a problem that only one node noticed must not be hidden.
        (
            health.has_quorum,
            view.term,
            health.responding,
            Reverse(health.healthy),
        )
    });
    let mut merged = best.unwrap_or(first).clone();
    let committed = merged.members.iter().map(|row| row.commit_index).max();
    let isolated = views.filter(|view| !ClusterHealth::of(view).has_quorum);
    for own in isolated.filter_map(|view| responding(view, view.node_id)) {
        let mut rows = merged.members.iter_mut();
        if let Some(row) = rows.find(|row| !row.reachable && id(row) == id(own)) {
            *row = MemberStatus {
                member: row.member.take(),
                voter: row.voter,
                leader: 0,
                lag: committed.unwrap_or(0).saturating_sub(own.applied_index),
                ..own.clone()
            };
            if row.role() == Role::Leader {
                row.set_role(Role::Follower);
            }
        }
    }
    merged
}

fn responding(cluster: &ClusterDescription, node: u64) -> Option<&MemberStatus> {
    let mut rows = cluster.members.iter();
    rows.find(|row| row.reachable && id(row) == Some(node))
}

fn id(row: &MemberStatus) -> Option<u64> {
    row.member.as_ref().map(|member| member.node_id)
}

#[cfg(test)]
mod tests {
    use hstore_proto::hstore::v1::Member;

    use super::*;

    /// The view of `node_id`. Each character is the leader that a member reports, or `-`.
    fn view(node_id: u64, leaders: &str) -> ClusterDescription {
        let members = (1..)
            .zip(leaders.chars())
            .map(|(node_id, leader)| MemberStatus {
                member: Some(Member {
                    node_id,
                    ..Member::default()
                }),
                voter: true,
                reachable: leader != '-',
                leader: leader.to_digit(10).unwrap_or(0).into(),
                ..MemberStatus::default()
            });
        let members: Vec<_> = members.collect();
        ClusterDescription {
            node_id,
            leader: members[node_id as usize - 1].leader,
            members,
            ..ClusterDescription::default()
        }
    }

    #[test]
    fn only_voters_with_a_working_leader_count_towards_fault_tolerance() {
        for (node, leaders, expected) in [
            (1, "111", (true, 3, 1)),
            (1, "110", (true, 2, 0)),
            (3, "110", (false, 2, 0)),
            (1, "1--", (false, 1, 0)),
            (2, "011", (false, 0, 0)),
            (2, "-1111", (false, 4, 0)),
            (2, "11---", (true, 2, 0)),
        ] {
            let health = ClusterHealth::of(&view(node, leaders));
            let actual = (
                health.has_quorum,
                health.healthy,
                health.tolerated_failures(),
            );
            assert_eq!(actual, expected, "{leaders} at node {node}");
        }
    }

    #[test]
    fn merge_keeps_a_problem_that_only_one_view_shows() {
        let mut stalled = view(2, "111");
        stalled.members[2].problem = "stalled".to_owned();
        let merged = merge(&view(1, "111"), &[stalled.clone(), view(3, "1-1")]);
        assert_eq!(merged, stalled);
    }

    #[test]
    fn merge_prefers_quorum_to_a_higher_term_and_ignores_other_clusters() {
        let mut isolated = view(1, "0--");
        let mut foreign = view(3, "333");
        isolated.term = 9;
        foreign.cluster_id = 7;
        assert_eq!(merge(&isolated, &[view(2, "-22"), foreign]), view(2, "022"));
    }
}
