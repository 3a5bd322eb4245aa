//! Leader-side membership operations. Each one is safe to repeat.
//!
//! A node joins in three steps: it is added as a learner, catches up and is promoted. The caller
//! requests one step at a time, so an interrupted change can be resumed through any node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::membership::{Member, Membership};
use hstore_core::peer_url::{host_port, is_url};
use hstore_core::settings::NodeType;
use hstore_core::version::ClusterVersion;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::departure::Leaving;
use super::op::{LeaderOp, OpError, OpReply};
use super::successor::Reason;
use super::transfer::Transfers;
use crate::error::NodeError;
use crate::peer::{Monitor, RpcClient};
use crate::raft::{ChangeError, Consensus};
use crate::runtime::Tasks;
use crate::status::{JoinProgress, Role};
use crate::sync::Mutex;

/// The timeout for one membership change, which cannot commit without a quorum.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Executes membership operations on the leader, and departures on any node.
pub(crate) struct Members {
    pub(super) consensus: Consensus,
    pub(super) rpc: RpcClient,
    pub(super) monitor: Monitor,
    pub(super) tasks: Tasks,
    pub(crate) transfers: Transfers,
    pub(super) caught_up_until: Mutex<Option<Instant>>,
    /// The number of [`Leaving`] guards.
    pub(super) departures: Arc<AtomicUsize>,
    /// Allows one poll at a time for clients' checks, so that they cannot delay heartbeats.
    pub(super) inquiries: Semaphore,
}

impl Members {
    pub(crate) fn new(
        consensus: &Consensus,
        rpc: &RpcClient,
        monitor: &Monitor,
        tasks: &Tasks,
    ) -> Members {
        Members {
            consensus: consensus.clone(),
            rpc: rpc.clone(),
            monitor: monitor.clone(),
            tasks: tasks.clone(),
            transfers: Transfers::new(consensus, rpc, monitor),
            caught_up_until: Mutex::default(),
            departures: Arc::default(),
            inquiries: Semaphore::new(1),
        }
    }

    pub(crate) async fn execute(&self, op: LeaderOp) -> Result<OpReply, OpError> {
        match op {
            LeaderOp::AdvanceJoin(node, member) => {
                return self.advance_join(node, member).await.map(OpReply::Join);
            }
            LeaderOp::Transfer(to) => {
                let leader = self.transfers.hand_over(Reason::Operator(to)).await?;
                return Ok(leader.map_or(OpReply::Done, OpReply::NewLeader));
            }
            LeaderOp::SetType(node, kind) => self.set_type(node, kind).await?,
            LeaderOp::CheckType(node, kind) => drop(self.check_type(node, kind).await?),
            LeaderOp::CheckAdd(member) => {
                self.check_add(&member.peer_address, member.learner).await?;
            }
            LeaderOp::Update(node, member) => self.update(node, member).await?,
            LeaderOp::Promote(node) => self.promote(node).await?,
            LeaderOp::Remove(node) => self.remove(node).await?,
        }
        Ok(OpReply::Done)
    }

    /// Returns the membership if this node leads with a quorum and no change is in progress.
    fn stable_membership(&self) -> Result<Membership, OpError> {
        let state = self.consensus.election.leader_state();
        if state.role != Role::Leader || !state.quorum || state.membership.is_joint() {
            return Err(OpError::Retry);
        }
        Ok(state.membership)
    }

    /// Performs the next step of a node's join.
    async fn advance_join(&self, node: NodeId, member: Member) -> Result<JoinProgress, OpError> {
        let membership = self.stable_membership()?;
        let member = self.apply_name(node, self.apply_url(&membership, node, member));
        self.check_name(&membership, node, &member)?;
        let Some(known) = membership.members.get(&node) else {
            self.check_not_removed(&membership, node)?;
            self.check_allocated(node)?;
            commit(
                self.consensus
                    .reconfiguration
                    .add_learner(&membership, node, member),
            )
            .await?;
            return Ok(JoinProgress::Learner);
        };
        check_incarnation(known, &member)?;
        if *known != member {
            let updates = BTreeMap::from([(node, member)]);
            commit(
                self.consensus
                    .reconfiguration
                    .update_members(&membership, updates),
            )
            .await?;
            return Ok(JoinProgress::Learner);
        }
        if membership.is_voter(node) {
            self.remove_old_ids(&membership, node, &member).await?;
            return Ok(JoinProgress::Voter);
        }
        self.reject_outdated(&membership, node).await?;
        // A replica that was promoted, and then lost its directory, takes back its vote.
        let mut old_ids = same_name_ids(&membership, node, &member).into_iter();
        let is_replica =
            self.monitor.is_replica(node) && !old_ids.any(|id| membership.is_voter(id));
        match self.consensus.replica.replication_lag(node) {
            Some(_) if self.is_ready(node) && (is_replica || self.stays_learner(node)) => {
                self.remove_old_ids(&membership, node, &member).await?;
                Ok(JoinProgress::AwaitingPromotion)
            }
            Some(behind) if self.is_ready(node) => {
                self.make_voter(&membership, node, &member).await?;
                // The next step reports the node as a voter.
                Ok(JoinProgress::CatchingUp { behind })
            }
            Some(behind) => Ok(JoinProgress::CatchingUp { behind }),
            None => Ok(JoinProgress::CatchingUp {
                behind: self.consensus.replica.last_index().0,
            }),
        }
    }

    /// Removes a joining learner whose release cannot follow the log.
    async fn reject_outdated(&self, membership: &Membership, node: NodeId) -> Result<(), OpError> {
        let version = self.consensus.store().cluster_version();
        let required = version.max(ClusterVersion::PREVIOUS);
        let is_outdated = self.rpc.directory().check_release(node).is_err()
            || self.monitor.version(node).is_some_and(|it| it < required);
        if !is_outdated {
            return Ok(());
        }
        commit(self.consensus.reconfiguration.remove(membership, node)).await?;
        Err(OpError::Rejected(NodeError::refused(
            ErrorCode::FormatTooNew,
            format!(
                "this node does not support cluster version {required}; upgrade hstore and join \
                 with an empty data directory"
            ),
        )))
    }

    /// Returns whether a node remains a learner until it is explicitly promoted.
    pub(crate) fn stays_learner(&self, node: NodeId) -> bool {
        match self.consensus.apply.settings().borrow().node_type(node) {
            Some(NodeType::Learner) => true,
            Some(NodeType::Voter) => false,
            None => self.consensus.store().notices().learners.contains(&node),
        }
    }

    /// Overrides the member's name with the one in the cluster settings, if any.
    fn apply_name(&self, node: NodeId, member: Member) -> Member {
        let settings = self.consensus.apply.settings();
        let settings = settings.borrow();
        member.with_name_override(settings.name(node).map(AsRef::as_ref))
    }

    /// Replaces an advertised peer address with the URL that an operator has assigned, if any.
    fn apply_url(&self, membership: &Membership, node: NodeId, mut member: Member) -> Member {
        let notices = self.consensus.store().notices();
        let recorded = membership
            .members
            .get(&node)
            .map(|known| &known.peer_address);
        let reserved = notices.expected.get(&node).map(|known| &known.peer_address);
        if let Some(url) = recorded.or(reserved).filter(|address| is_url(address))
            && !is_url(&member.peer_address)
        {
            member.peer_address.clone_from(url);
        }
        member
    }

    async fn make_voter(
        &self,
        membership: &Membership,
        node: NodeId,
        member: &Member,
    ) -> Result<(), OpError> {
        self.check_memory(node)?;
        let old_ids = same_name_ids(membership, node, member);
        if !old_ids.is_empty() {
            tracing::info!(%node, before = ?old_ids, name = member.name, "replacing the node's old IDs");
        }
        commit(
            self.consensus
                .reconfiguration
                .promote(membership, node, &old_ids),
        )
        .await
    }

    /// Promotes a learner, or fails if it is not ready.
    async fn promote(&self, node: NodeId) -> Result<(), OpError> {
        let membership = self.stable_membership()?;
        let member = find_member(&membership, node)?;
        if membership.is_voter(node) {
            return Err(NodeError::NotALearner(node).into());
        }
        self.check_promotion(node).await?;
        self.make_voter(&membership, node, member).await
    }

    /// Checks that a member can be changed to `kind` now, or already has that type. Returns the
    /// membership for which this holds, and the permission for a demotion.
    async fn check_type(
        &self,
        node: NodeId,
        kind: NodeType,
    ) -> Result<(Membership, Option<Leaving>), OpError> {
        let membership = self.stable_membership()?;
        find_member(&membership, node)?;
        match (kind, membership.is_voter(node)) {
            (NodeType::Voter, true) | (NodeType::Learner, false) => {}
            (NodeType::Voter, false) => self.check_promotion(node).await?,
            (NodeType::Learner, true) => {
                let leaving = self.permit_removal(&membership, node).await?;
                return Ok((membership, Some(leaving)));
            }
        }
        Ok((membership, None))
    }

    /// Promotes or demotes a member, unless it already has the type `kind`.
    pub(crate) async fn set_type(&self, node: NodeId, kind: NodeType) -> Result<(), OpError> {
        let (membership, _leaving) = self.check_type(node, kind).await?;
        match (kind, membership.is_voter(node)) {
            (NodeType::Voter, true) | (NodeType::Learner, false) => Ok(()),
            (NodeType::Voter, false) => {
                let member = find_member(&membership, node)?;
                self.make_voter(&membership, node, member).await
            }
            (NodeType::Learner, true) if node == self.consensus.node() => {
                // Another leader demotes this node, so that the cluster never waits for an
                // election.
                self.transfers.hand_over(Reason::Departure).await?;
                Err(OpError::Retry)
            }
            (NodeType::Learner, true) => {
                commit(self.consensus.reconfiguration.demote(&membership, node)).await
            }
        }
    }

    /// Checks that an ID can be reserved for a new member. As in etcd, the responding voters
    /// must be a majority of the enlarged cluster, even if the new member is a learner.
    async fn check_add(&self, peer_address: &str, learner: bool) -> Result<(), OpError> {
        let membership = self.stable_membership()?;
        let mut members = membership.members.iter();
        if let Some((holder, _)) =
            members.find(|(_, known)| host_port(&known.peer_address) == host_port(peer_address))
        {
            return Err(NodeError::AddressTaken(*holder).into());
        }
        let voters: Vec<NodeId> = membership.voters.iter().flatten().copied().collect();
        let notices = self.consensus.store().notices();
        // Unstarted voters are not part of the quorum, so they do not hold back a learner.
        let unstarted = notices
            .expected
            .values()
            .filter(|reserved| !reserved.learner && !learner);
        let all = voters.len() + unstarted.count() + 1;
        // A single voter may always add a second member.
        if all == 2 {
            return Ok(());
        }
        if voters.len() <= all / 2 {
            return Err(
                NodeError::TooFewStarted("previously added members have not started yet").into(),
            );
        }
        let error = NodeError::Unhealthy(
            "the responding voters would not form a majority with another member",
        );
        self.require_responses(&voters, all / 2 + 1, error).await
    }

    /// Checks that the member's name is unique. A wiped node may reuse its former name, even if the
    /// cluster has renamed it since.
    fn check_name(
        &self,
        membership: &Membership,
        node: NodeId,
        member: &Member,
    ) -> Result<(), OpError> {
        let others = membership.members.iter().filter(|(id, _)| **id != node);
        // A member that changes its name does not replace the one that has it.
        let is_renamed = membership
            .members
            .get(&node)
            .is_some_and(|known| !has_same_name(known, member));
        for (&holder, other) in others {
            let is_predecessor = has_same_name(other, member)
                && !is_renamed
                && other.incarnation != member.incarnation
                && !self.consensus.replica.is_responsive(holder);
            if is_predecessor && self.consensus.election.is_newly_elected() {
                return Err(OpError::Retry);
            }
            let is_taken = other.name == member.name || has_same_name(other, member);
            if is_taken && !is_predecessor {
                return Err(OpError::Rejected(NodeError::NameTaken {
                    name: member.name.clone(),
                    holder,
                }));
            }
        }
        Ok(())
    }

    /// Prevents a retried join from re-adding a removed node, even after a leader change.
    fn check_not_removed(&self, newest: &Membership, node: NodeId) -> Result<(), OpError> {
        let store = self.consensus.store();
        let notices = store.notices();
        let applied = self.consensus.apply.applied();
        let applied = applied.borrow();
        if applied.removed.contains(&node) {
            return Err(NodeError::MemberRemoved(node).into());
        }
        if applied.membership.log_id != newest.log_id {
            // The newest membership may be the one that removes it.
            return Err(OpError::Retry);
        }
        // The member was removed after it had obtained its reserved ID.
        if notices.learners.contains(&node) && !notices.expected.contains_key(&node) {
            return Err(NodeError::MemberRemoved(node).into());
        }
        Ok(())
    }

    /// Checks that the ID was allocated through the log. An entry that allocates several IDs can
    /// exceed its own index.
    fn check_allocated(&self, node: NodeId) -> Result<(), OpError> {
        if node.0 != 0 && node <= self.consensus.store().notices().newest {
            return Ok(());
        }
        if self.consensus.apply.applied().borrow().index() < self.consensus.replica.last_index() {
            // A new leader may not have applied the allocating entry yet.
            return Err(OpError::Retry);
        }
        Err(NodeError::Invalid("this node ID was not allocated by this cluster").into())
    }

    /// Removes the former IDs of a wiped node. Only a voter replaces a voter.
    async fn remove_old_ids(
        &self,
        membership: &Membership,
        node: NodeId,
        member: &Member,
    ) -> Result<(), OpError> {
        let mut old_ids = same_name_ids(membership, node, member).into_iter();
        let Some(old) = old_ids.find(|old| membership.is_voter(node) || !membership.is_voter(*old))
        else {
            return Ok(());
        };
        tracing::info!(%node, %old, name = member.name, "removing a wiped node's old ID");
        commit(self.consensus.reconfiguration.remove(membership, old)).await?;
        // The membership is now stale. The next step removes any further IDs.
        Err(OpError::Retry)
    }

    async fn remove(&self, node: NodeId) -> Result<(), OpError> {
        let membership = self.stable_membership()?;
        find_member(&membership, node)?;
        let _leaving = if membership.is_voter(node) {
            Some(self.permit_removal(&membership, node).await?)
        } else {
            None
        };
        if node == self.consensus.node() {
            // Another leader removes this node, so that the cluster never waits for an election.
            self.transfers.hand_over(Reason::Departure).await?;
            return Err(OpError::Retry);
        }
        commit(self.consensus.reconfiguration.remove(&membership, node)).await
    }

    /// Updates a member's name and addresses.
    async fn update(&self, node: NodeId, member: Member) -> Result<(), OpError> {
        let membership = self.stable_membership()?;
        let known = find_member(&membership, node)?;
        let member = self.apply_name(node, self.apply_url(&membership, node, member));
        check_incarnation(known, &member)?;
        if *known == member {
            return Ok(());
        }
        let updates = match self.check_name(&membership, node, &member) {
            Ok(()) => BTreeMap::from([(node, member)]),
            Err(taken) if !has_same_name(known, &member) => return Err(taken),
            Err(taken) => self.batch_renames(&membership, node, member).ok_or(taken)?,
        };
        commit(
            self.consensus
                .reconfiguration
                .update_members(&membership, updates),
        )
        .await
    }

    /// Returns the update for `node` together with all other pending renames, if the resulting
    /// names are unique. Members can only swap names in a single change.
    fn batch_renames(
        &self,
        membership: &Membership,
        node: NodeId,
        member: Member,
    ) -> Option<BTreeMap<NodeId, Member>> {
        let mut next = membership.clone();
        for (id, known) in &mut next.members {
            *known = self.apply_name(*id, known.clone());
        }
        next.members.insert(node, member);
        let mut updates = next.members.clone();
        updates.retain(|id, member| membership.members.get(id) != Some(member));
        let mut all = updates.iter();
        let are_unique = all.all(|(id, member)| self.check_name(&next, *id, member).is_ok());
        are_unique.then_some(updates)
    }
}

fn find_member(membership: &Membership, node: NodeId) -> Result<&Member, NodeError> {
    let member = membership.members.get(&node);
    member.ok_or(NodeError::MemberNotFound(node))
}

fn check_incarnation(known: &Member, member: &Member) -> Result<(), OpError> {
    if known.incarnation != member.incarnation {
        return Err(NodeError::Invalid("this node ID belongs to another data directory").into());
    }
    Ok(())
}

fn same_name_ids(membership: &Membership, node: NodeId, member: &Member) -> BTreeSet<NodeId> {
    let others = membership.members.iter().filter(|(id, _)| **id != node);
    let same = others.filter(|(_, other)| has_same_name(other, member));
    same.map(|(id, _)| *id).collect()
}

/// Returns whether two members were started with the same name, as a wiped node and its former ID
/// are.
fn has_same_name(one: &Member, other: &Member) -> bool {
    one.startup_name() == other.startup_name()
}

/// Waits for a membership change for at most [`CHANGE_TIMEOUT`].
async fn commit(change: impl Future<Output = Result<(), ChangeError>>) -> Result<(), OpError> {
    match timeout(CHANGE_TIMEOUT, change).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(ChangeError::Busy | ChangeError::NotLeader)) => Err(OpError::Retry),
        Ok(Err(ChangeError::Unknown)) | Err(_) => Err(OpError::Unknown),
    }
}
