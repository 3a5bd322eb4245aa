//! Node ID allocation and reservation.
//!
//! Invariants:
//! - New IDs strictly increase, so none is reused even after its allocation is evicted.
//! - Allocation is idempotent per incarnation until the allocation is evicted.
//! - A reserved ID goes to the first new incarnation with the reserved peer address, and each
//!   address has at most one reservation.
//! - With [`Rules::keeps_reservations`], a reservation lasts until its node is a member. An ID
//!   in `learners` that is neither reserved nor a member has therefore been removed.

use std::collections::{BTreeMap, BTreeSet};

use super::Rules;
use crate::command::ReserveNode;
use crate::id::{Incarnation, LogIndex, NodeId};
use crate::injected_bugs::Bug;
use crate::outcome::Refusal;

/// Maximum number of retained allocations. Beyond it the oldest is evicted, and that incarnation
/// would get a new ID if it requested one again.
pub(super) const NODES_MAX: usize = 10_000;

/// Maximum number of reservations. Further ones are rejected.
pub(super) const RESERVED_MAX: usize = 64;

/// Maximum number of tracked learners. Beyond it the oldest is evicted.
pub(super) const LEARNERS_MAX: usize = 1024;

/// Number of allocations after which `Bug::NodeIdReused` triggers, so that a cluster can form
/// first.
const REUSE_BUG_THRESHOLD: usize = 6;

#[derive(Clone, Debug)]
pub(super) struct NodeIds {
    /// The highest allocated ID. Starts at 1, the implicit ID of the bootstrap node.
    pub(super) last: NodeId,
    pub(super) by_incarnation: BTreeMap<Incarnation, NodeId>,
    pub(super) reserved: BTreeMap<NodeId, Reservation>,
    /// Nodes that need explicit promotion. May include nodes already promoted or removed.
    pub(super) learners: BTreeSet<NodeId>,
}

/// A node ID reservation for a node that has not started yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reservation {
    /// The node's peer address.
    pub peer_address: String,
    /// Whether the node stays a learner until it is explicitly promoted.
    pub learner: bool,
}

impl Default for NodeIds {
    fn default() -> NodeIds {
        NodeIds {
            last: NodeId(1),
            by_incarnation: BTreeMap::new(),
            reserved: BTreeMap::new(),
            learners: BTreeSet::new(),
        }
    }
}

impl NodeIds {
    /// Returns the ID for `incarnation`: its existing ID, the one reserved for its address, or a
    /// new one. A new ID is the log index, or the next free ID if that is taken.
    pub(super) fn allocate(
        &mut self,
        incarnation: Incarnation,
        peer_address: &str,
        index: LogIndex,
        rules: Rules,
    ) -> NodeId {
        if let Some(node) = self.by_incarnation.get(&incarnation) {
            return *node;
        }
        if Bug::NodeIdReused.is_enabled() && self.by_incarnation.len() > REUSE_BUG_THRESHOLD {
            return self.last;
        }
        if self.by_incarnation.len() >= NODES_MAX {
            let oldest = self.by_incarnation.iter().min_by_key(|(_, node)| **node);
            if let Some(oldest) = oldest.map(|(incarnation, _)| *incarnation) {
                self.by_incarnation.remove(&oldest);
            }
        }
        let node = self
            .claim(peer_address, index, rules)
            .unwrap_or_else(|| self.next_id(index));
        self.by_incarnation.insert(incarnation, node);
        node
    }

    fn next_id(&mut self, index: LogIndex) -> NodeId {
        // `last` is replicated and never decreases. A node with a former member's ID could vote a
        // second time in a term, or be counted for entries that it does not have.
        self.last = NodeId(index.0.max(self.last.0.saturating_add(1)));
        self.last
    }

    /// Returns the ID of the reservation for `peer_address`.
    fn claim(&mut self, peer_address: &str, index: LogIndex, rules: Rules) -> Option<NodeId> {
        let mut node = self.reserved_at(peer_address)?;
        let reservation = self.reserved.remove(&node)?;
        if self.is_claimed(node) {
            // The node lost its directory while joining. Two directories never share an ID.
            self.add_learner(node);
            node = self.next_id(index);
        }
        if reservation.learner {
            self.add_learner(node);
        }
        if rules.keeps_reservations {
            self.reserved.insert(node, reservation);
        }
        Some(node)
    }

    fn is_claimed(&self, node: NodeId) -> bool {
        self.by_incarnation.values().any(|other| *other == node)
    }

    fn add_learner(&mut self, node: NodeId) {
        if self.learners.len() >= LEARNERS_MAX {
            self.learners.pop_first();
        }
        self.learners.insert(node);
    }

    fn reserved_at(&self, peer_address: &str) -> Option<NodeId> {
        let mut reserved = self.reserved.iter();
        let found = reserved.find(|(_, entry)| entry.peer_address == peer_address);
        found.map(|(node, _)| *node)
    }

    /// Reserves a new ID, or changes the address of an existing reservation.
    pub(super) fn reserve(
        &mut self,
        request: ReserveNode,
        index: LogIndex,
    ) -> Result<NodeId, Refusal> {
        let holder = self.reserved_at(&request.peer_address);
        if holder.is_some() && holder != request.node {
            return Err(Refusal::AddressReserved);
        }
        if let Some(node) = request.node {
            let reservation = self.reserved.get_mut(&node).ok_or(Refusal::NotReserved)?;
            reservation.peer_address = request.peer_address;
            return Ok(node);
        }
        if self.reserved.len() >= RESERVED_MAX {
            return Err(Refusal::TooManyReserved);
        }
        let node = self.next_id(index);
        let reservation = Reservation {
            peer_address: request.peer_address,
            learner: request.learner,
        };
        self.reserved.insert(node, reservation);
        Ok(node)
    }

    /// Cancels a reservation.
    pub(super) fn release(&mut self, node: NodeId) -> Result<NodeId, Refusal> {
        self.reserved.remove(&node).ok_or(Refusal::NotReserved)?;
        if self.is_claimed(node) {
            // This marks the ID as removed, which ends the node's join.
            self.add_learner(node);
        }
        Ok(node)
    }
}
