//! Changes the membership, by joint consensus (Raft thesis, section 4.3).
//!
//! Invariants:
//! - A change has no effect unless the membership is still the one it was computed from.
//! - Every change of the voters passes through exactly one joint configuration.
//! - Changes are idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use hstore_core::id::NodeId;
use hstore_core::membership::{Member, Membership};
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EntryPayload};

use super::replica::Replica;
use super::types::{TypeConfig, core_log_id, raft_log_id, raft_membership};

/// Proposes the leader's changes of the membership.
pub(crate) struct Reconfiguration {
    pub(super) replica: Arc<Replica>,
    /// The number of changes that this node is running.
    pub(super) active_changes: AtomicUsize,
}

/// The reason a membership change failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeError {
    /// Another change is in progress, or the membership has changed in the meantime.
    Busy,
    NotLeader,
    /// openraft has stopped, or the change may still take effect.
    Unknown,
}

impl From<RaftError<TypeConfig, ClientWriteError<TypeConfig>>> for ChangeError {
    fn from(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> ChangeError {
        let RaftError::APIError(error) = error else {
            return ChangeError::Unknown;
        };
        tracing::debug!("membership change failed: {error}");
        match error {
            ClientWriteError::ForwardToLeader(_) => ChangeError::NotLeader,
            ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(_) => ChangeError::Busy,
            ClientWriteError::LogEntryDiscarded(_) => ChangeError::Unknown,
        }
    }
}

impl Reconfiguration {
    pub(super) fn new(replica: &Arc<Replica>) -> Reconfiguration {
        Reconfiguration {
            replica: replica.clone(),
            active_changes: AtomicUsize::new(0),
        }
    }

    /// Bootstraps a cluster with this node as its only member. Idempotent.
    pub(crate) async fn bootstrap(&self, member: Member) -> Result<(), String> {
        let is_initialized = self.replica.raft.is_initialized().await;
        if is_initialized.map_err(|fatal| fatal.to_string())? {
            return Ok(());
        }
        let members = BTreeMap::from([(self.replica.node.0, member)]);
        match self.replica.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    pub(crate) async fn add_learner(
        &self,
        from: &Membership,
        node: NodeId,
        member: Member,
    ) -> Result<(), ChangeError> {
        assert!(!from.members.contains_key(&node), "a node ID is added once");
        let change = ChangeMembers::AddNodes(BTreeMap::from([(node.0, member)]));
        self.change(from, change, true).await
    }

    /// Promotes a learner and atomically removes the `replaced` voters, which are the IDs it had
    /// before its data was wiped. Two separate changes would temporarily enlarge the voter set
    /// while it contains a voter that can never return.
    pub(crate) async fn promote(
        &self,
        from: &Membership,
        node: NodeId,
        replaced: &BTreeSet<NodeId>,
    ) -> Result<(), ChangeError> {
        assert!(
            from.members.contains_key(&node),
            "a voter is a learner first"
        );
        let retained = from.voters.iter().flatten();
        let retained = retained.filter(|voter| !replaced.contains(voter));
        let voters = retained.chain([&node]).copied().collect();
        self.change_voters(from, voters, false).await
    }

    /// Demotes a voter to a learner.
    pub(crate) async fn demote(&self, from: &Membership, node: NodeId) -> Result<(), ChangeError> {
        self.change_voters(from, voters_without(from, node), true)
            .await
    }

    /// Removes a voter or learner from the cluster.
    pub(crate) async fn remove(&self, from: &Membership, node: NodeId) -> Result<(), ChangeError> {
        if from.is_voter(node) {
            return self
                .change_voters(from, voters_without(from, node), false)
                .await;
        }
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([node.0]));
        self.change(from, change, false).await
    }

    /// Atomically updates the names and addresses of members.
    pub(crate) async fn update_members(
        &self,
        from: &Membership,
        members: BTreeMap<NodeId, Member>,
    ) -> Result<(), ChangeError> {
        let members = members.into_iter().map(|(node, member)| (node.0, member));
        let change = ChangeMembers::SetNodes(members.collect());
        self.change(from, change, true).await
    }

    /// Leaves the joint configuration of an interrupted change. Outgoing voters remain as learners,
    /// because it is unknown whether they were being demoted or removed.
    pub(crate) async fn finish_joint(&self, from: &Membership) -> Result<(), ChangeError> {
        let change = ChangeMembers::AddVoterIds(BTreeSet::new());
        self.change(from, change, true).await
    }

    /// Replaces the voters. With `retain`, the outgoing ones remain as learners.
    ///
    /// openraft would add or remove a single voter in one entry, which a new leader can discard.
    /// Joins, events and repairs take any voter set that is not joint as final. See
    /// `removal_of_one_voter_is_joint_until_it_commits`.
    async fn change_voters(
        &self,
        from: &Membership,
        voters: BTreeSet<NodeId>,
        retain: bool,
    ) -> Result<(), ChangeError> {
        if from.is_joint() {
            return Err(ChangeError::Busy);
        }
        assert!(!voters.is_empty(), "the last voter is never removed");
        let added = voters.iter().filter(|it| !from.is_voter(**it));
        assert!(added.count() <= 1, "learners are promoted one at a time");
        let finish = ChangeMembers::ReplaceAllVoters(voters.iter().map(|voter| voter.0).collect());
        // While the joint configuration is in force, a decision needs a majority of both sets. The
        // old and the new voters can therefore never elect a leader each.
        let mut joint = from.clone();
        joint.voters.push(voters);
        let config = raft_membership(&joint).ok_or(ChangeError::Busy)?;
        let _active = ActiveChange::begin(&self.active_changes);
        let entering =
            self.replica
                .raft
                .append_membership(config, EntryPayload::Blank, [unchanged(from)]);
        joint.log_id = Some(core_log_id(&entering.await?.log_id));
        self.change(&joint, finish, retain).await
    }

    async fn change(
        &self,
        from: &Membership,
        change: ChangeMembers<u64, Member>,
        retain: bool,
    ) -> Result<(), ChangeError> {
        let _active = ActiveChange::begin(&self.active_changes);
        self.replica
            .raft
            .change_membership_if(change, retain, [unchanged(from)])
            .await?;
        Ok(())
    }

    /// Returns whether this node is running a membership change.
    pub(crate) fn is_changing(&self) -> bool {
        self.active_changes.load(Relaxed) > 0
    }
}

/// Counts a membership change until it ends or is canceled.
struct ActiveChange<'a>(&'a AtomicUsize);

impl ActiveChange<'_> {
    fn begin(count: &AtomicUsize) -> ActiveChange<'_> {
        count.fetch_add(1, Relaxed);
        ActiveChange(count)
    }
}

impl Drop for ActiveChange<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

fn unchanged(membership: &Membership) -> Precondition<TypeConfig> {
    Precondition::LastMembershipLogId {
        last_membership_log_id: membership.log_id.map(raft_log_id),
    }
}

fn voters_without(membership: &Membership, node: NodeId) -> BTreeSet<NodeId> {
    let voters = membership.voters.iter().flatten().copied();
    voters.filter(|voter| *voter != node).collect()
}
