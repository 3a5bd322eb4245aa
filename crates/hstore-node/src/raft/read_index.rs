//! Computes the read index: the index that must be applied before a linearizable read.
//!
//! The leader confirms its leadership with a quorum (Ongaro, "Consensus: Bridging Theory and
//! Practice", 6.4). A follower's request includes the term in which it follows the leader, which
//! counts as its confirmation. If the two form a quorum, no other node is contacted.
//!
//! Invariants:
//! - Every node counted toward the quorum followed this leader, in this term, after the read began.
//! - The index is that of an entry of this term, so it covers all earlier committed entries.

use std::collections::BTreeSet;
use std::pin::pin;

use hstore_core::id::{LogIndex, NodeId, Term};
use hstore_core::injected_bugs::{self, Bug, ExtensionBug};
use openraft::ServerState;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;

use super::consensus::Consensus;
use super::types::LeaderId;

impl Consensus {
    /// Returns a read index confirmed by a quorum after this call began, or `None` if this node is
    /// not the leader or cannot confirm it.
    pub(crate) async fn read_index(&self) -> Option<LogIndex> {
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((read, _applied)) => {
                assert_eq!(
                    read.committed_leader_id().node_id,
                    self.node.0,
                    "a read index is in this leader's term"
                );
                Some(LogIndex(read.index()))
            }
            Err(RaftError::APIError(
                LinearizableReadError::ForwardToLeader(_)
                | LinearizableReadError::QuorumNotEnough(_),
            )) => None,
            Err(RaftError::Fatal(fatal)) => {
                tracing::debug!("cannot get a read index: {fatal}");
                None
            }
        }
    }

    /// Returns the term in which this node follows `leader`, as observed after this call began.
    pub(crate) async fn follower_term(&self, leader: NodeId) -> Option<Term> {
        let vote = pin!(self.raft.with_raft_state(|state| *state.vote_ref()));
        let vote = self.disk.unless_blocked(vote).await?.ok()?;
        let leader_id = vote.leader_id();
        (leader_id.node_id == leader.0 && !self.is_fenced()).then_some(Term(leader_id.term))
    }

    /// Returns the read index for a voter that followed this node in `term` after its reads
    /// arrived. Returns `None` if the two are not a quorum, or unless this node is the leader of
    /// `term` and has committed an entry in it.
    pub(crate) async fn read_index_for(&self, voter: NodeId, term: Term) -> Option<LogIndex> {
        let (node, voter) = (self.node.0, voter.0);
        let leader_id = LeaderId {
            term: term.0,
            node_id: node,
        };
        let index = self.raft.with_raft_state(move |state| {
            let is_leader = state.server_state == ServerState::Leader
                && *state.vote_ref().leader_id() == leader_id;
            let committed = state.cluster_committed()?;
            let voters = state.membership_state.effective();
            let mut configs = voters.membership().get_joint_config().iter();
            let is_quorum = configs.all(|config| is_quorum(config, [node, voter]));
            (is_leader && is_quorum && committed.leader_id == leader_id).then_some(committed.index)
        });
        index.await.ok()?.map(LogIndex)
    }
}

/// Returns whether two nodes are a majority of a configuration. Learners are not part of it.
fn is_quorum(config: &BTreeSet<u64>, nodes: [u64; 2]) -> bool {
    let mut votes = BTreeSet::from(nodes).intersection(config).count();
    if ExtensionBug::LearnerCountsTowardQuorum.is_enabled() && !config.contains(&nodes[1]) {
        votes += 1;
    }
    2 * votes > config.len() || injected_bugs::is_enabled(Bug::TwoAreAlwaysQuorum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_are_a_quorum_of_at_most_three_voters() {
        let config = |voters: &[u64]| voters.iter().copied().collect();
        for (voters, expected) in [
            (&[1][..], true),
            (&[1, 2], true),
            (&[1, 2, 3], true),
            (&[1, 2, 3, 4], false),
            (&[1, 3, 4], false),
        ] {
            assert_eq!(is_quorum(&config(voters), [1, 2]), expected, "{voters:?}");
        }
        assert!(
            !is_quorum(&config(&[1, 2]), [1, 1]),
            "a node must not count twice"
        );
    }
}
