//! Reserves IDs for members that have not joined, and lists them with those that have.

use std::collections::BTreeMap;
use std::sync::Arc;

use hstore_core::auth::Principal;
use hstore_core::command::{Command, ReserveNode};
use hstore_core::error::ErrorCode;
use hstore_core::id::{Incarnation, NodeId};
use hstore_core::machine::Reservation;
use hstore_core::membership::Membership;
use hstore_core::outcome::Reply;
use hstore_core::peer_url::{host_port, is_url};
use hstore_core::topology::{Topology, Urls};
use tokio::time::Instant;

use super::Node;
use crate::background::topology::unpublished;
use crate::error::NodeError;
use crate::membership::op::{LeaderOp, NewMember};
use crate::status::Allocation;

/// All members. An added member is in exactly one of the fields until it is removed.
#[derive(Clone, Debug)]
pub struct Roster {
    /// The members that have joined.
    pub membership: Membership,
    /// The others.
    pub reserved: BTreeMap<NodeId, Reservation>,
}

impl Roster {
    /// Returns the peer address of each member.
    pub fn peer_addresses(&self) -> BTreeMap<NodeId, &str> {
        let joined = self.membership.members.iter();
        let joined = joined.map(|(node, member)| (*node, member.peer_address.as_str()));
        let reserved = self.reserved.iter();
        let reserved = reserved.map(|(node, member)| (*node, member.peer_address.as_str()));
        joined.chain(reserved).collect()
    }
}

impl Node {
    /// Returns the members that this node knows.
    pub fn roster(&self) -> Roster {
        // A member moves from the reservations to the membership, so they are read in that order.
        let mut reserved = self.notices().expected.clone();
        let (_last, applied) = self.shared.store().applied();
        // openraft publishes the latest membership asynchronously, so it may be the older one.
        let latest = self.shared.consensus.replica.membership();
        let index = |membership: &Membership| membership.log_id.map(|id| id.index);
        let membership = std::cmp::max_by_key(applied, latest, index);
        reserved.retain(|node, _| !membership.members.contains_key(node));
        Roster {
            membership,
            reserved,
        }
    }

    /// Returns the members' URLs and the cluster's predecessors, including this node's own.
    pub fn topology(&self) -> Arc<Topology> {
        let change = unpublished(&self.shared.local);
        let mut topology = self.shared.store().topology();
        if let Some(change) = change {
            Arc::make_mut(&mut topology).apply(change);
        }
        topology
    }

    /// Catches up, and checks that `node`, or else a new member, may have all of `urls`.
    pub async fn check_peer_urls(
        &self,
        node: Option<NodeId>,
        urls: &[String],
        deadline: Instant,
    ) -> Result<(), NodeError> {
        self.caught_up(deadline).await?;
        urls.iter().try_for_each(|url| self.check_unused(node, url))
    }

    /// Records the peer URLs of a member, which must include its address.
    pub async fn assign_peer_urls(
        &self,
        principal: &Principal,
        node: NodeId,
        peer: Vec<String>,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let mut change = Box::<Topology>::default();
        change.assigned.insert(
            node.0,
            Urls {
                peer,
                ..Urls::default()
            },
        );
        let command = Command::ChangeTopology(change);
        Box::pin(self.shared.execute(principal, command, deadline))
            .await
            .map(drop)
    }

    /// Reserves a node ID for a member that will start at `peer_address`. The responding voters
    /// must be a majority of the enlarged cluster, except for [`Principal::Node`], which lists the
    /// members of a new cluster.
    pub async fn reserve_member(
        &self,
        principal: &Principal,
        peer_address: String,
        learner: bool,
        deadline: Instant,
    ) -> Result<NodeId, NodeError> {
        if *principal != Principal::Node {
            let op = LeaderOp::CheckAdd(NewMember {
                peer_address: peer_address.clone(),
                learner,
            });
            self.shared.router.run_op(&op, deadline).await?;
        }
        self.check_address(None, &peer_address, deadline).await?;
        self.reserve(principal, None, &peer_address, learner, deadline)
            .await
    }

    /// Like [`Node::allocate`], for a node named `name` that has no reservation. It stays a learner
    /// if it replaces one, and a URL in `peer_address` is assigned to it.
    pub async fn allocate_unreserved(
        &self,
        principal: &Principal,
        incarnation: Incarnation,
        name: &str,
        peer_address: &str,
        deadline: Instant,
    ) -> Result<Allocation, NodeError> {
        self.caught_up(deadline).await?;
        let learner = self.replaces_learner(name, peer_address);
        let mut reserved = None;
        if learner || is_url(peer_address) {
            match self
                .reserve(principal, None, peer_address, learner, deadline)
                .await
            {
                // An earlier attempt has made the reservation.
                Err(error) if error.code() == ErrorCode::PeerAddressTaken => {}
                result => reserved = Some(result?),
            }
        }
        let allocation = self
            .allocate(principal, incarnation, peer_address, deadline)
            .await?;
        if let Some(unused) = reserved.filter(|node| *node != allocation.node) {
            self.release(unused, deadline).await?;
        }
        Ok(allocation)
    }

    fn replaces_learner(&self, name: &str, peer_address: &str) -> bool {
        let mut former = self.roster().membership;
        former.members.retain(|_, member| {
            member.startup_name() == name
                || host_port(&member.peer_address) == host_port(peer_address)
        });
        let nodes = || former.members.keys().copied();
        nodes().any(|node| self.shared.members.stays_learner(node))
            && !nodes().any(|node| former.is_voter(node))
    }

    /// Catches up, and checks that `node`, or else a new member, may have `address`.
    pub(super) async fn check_address(
        &self,
        node: Option<NodeId>,
        address: &str,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        self.caught_up(deadline).await?;
        self.check_unused(node, address)
    }

    fn check_unused(&self, node: Option<NodeId>, address: &str) -> Result<(), NodeError> {
        let topology = self.topology();
        for (holder, first) in self.roster().peer_addresses() {
            let taken = topology.peer_urls(holder, first);
            if Some(holder) != node && taken.iter().any(|url| host_port(url) == host_port(address))
            {
                return Err(NodeError::AddressTaken(holder));
            }
        }
        Ok(())
    }

    /// Changes the address of the reservation of `node`, or else makes a new one.
    pub(super) async fn reserve(
        &self,
        principal: &Principal,
        node: Option<NodeId>,
        peer_address: &str,
        learner: bool,
        deadline: Instant,
    ) -> Result<NodeId, NodeError> {
        let command = Command::ReserveNode(ReserveNode {
            node,
            peer_address: peer_address.to_owned(),
            learner,
        });
        match self.shared.execute(principal, command, deadline).await? {
            Reply::Node(node) => Ok(node),
            _other => Err(NodeError::Invalid("unexpected reply to an ID reservation")),
        }
    }

    /// Cancels a reservation, and returns whether it existed.
    pub(super) async fn release(&self, node: NodeId, deadline: Instant) -> Result<bool, NodeError> {
        // Membership changes are authorized by the API layer.
        let command = Command::ReleaseNode { node };
        let released = self.shared.execute(&Principal::Node, command, deadline);
        match released.await {
            Err(error) if error.code() == ErrorCode::NodeNotFound => Ok(false),
            result => result.map(|_reply| true),
        }
    }
}
