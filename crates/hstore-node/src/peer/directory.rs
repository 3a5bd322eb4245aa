//! Tracks peer addresses, opens connections and decides which peers may connect.
//!
//! Invariants:
//! - A connection is admitted or rejected before any of its frames is read.
//! - A member that this node does not know yet may replicate to it (Raft thesis, section 4.1: a
//!   server accepts leaders outside its own configuration). A removed member may not.
//! - A peer that uses a member's ID with a different data directory is always rejected.
//! - A peer whose latest probe shows a release before the previous one only receives probes and
//!   requests for its status. The handshake names no release, so it is admitted until then.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, LogIndex, NodeId};
use hstore_core::injected_bugs::Bug;
use hstore_core::membership::{Member, Membership};
use hstore_core::peer_url::{host_port, is_url, uses_tls, with_scheme};
use hstore_core::topology::Topology;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::env::{Class, Duplex, Hello, PeerAddress, Transport, TransportError};
use crate::error::{AcceptError, StopReason};
use crate::identity::Identity;
use crate::runtime::Shutdown;
use crate::sync::Mutex;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval between parallel connection attempts. An attempt whose packets were dropped can
/// hang for seconds after the link is back.
pub(super) const REDIAL: Duration = Duration::from_millis(700);

/// How long one address of a member may take before the next is dialed too (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(250);

/// The maximum number of dials in `is_down`. An exiting process closes its connections and its
/// listener in any order.
const DIAL_ATTEMPTS: u32 = 5;

const DIAL_INTERVAL: Duration = Duration::from_millis(5);

/// A dial that takes longer than this does not count as refused.
const DIAL_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Default)]
struct State {
    /// The latest known members and addresses. Removed members are dropped.
    members: BTreeMap<NodeId, Member>,
    applied: Arc<Membership>,
    /// An address that takes precedence over the membership; see `override_address`.
    overridden: Option<(NodeId, String)>,
    /// At most one hint per member.
    hints: BTreeMap<NodeId, Hint>,
    /// The clusters that this one has replaced.
    fenced_clusters: Vec<ClusterId>,
    topology: Arc<Topology>,
    /// The address at which each member with several last accepted a connection.
    working: BTreeMap<NodeId, String>,
    /// The peers that run a release before the previous one.
    outdated: BTreeSet<NodeId>,
}

/// Another address at which a member may be listening.
struct Hint {
    address: String,
    /// The hint applies only while the membership records this address.
    recorded: String,
    /// Whether to dial `address` next, instead of `recorded`.
    is_preferred: bool,
}

impl State {
    /// Keeps a member reachable from the time that it is assigned `url` until it restarts there.
    /// Otherwise an election in between could find no quorum.
    fn keep_previous_address(&mut self, node: NodeId, url: &str) {
        let is_changed = |known: &Member| is_url(url) && known.peer_address != url;
        if self.members.get(&node).is_some_and(is_changed)
            && let Some(previous) = self.address_of(node)
        {
            let hint = Hint {
                address: match uses_tls(url) {
                    Some(true) => with_scheme(previous, true),
                    _ => previous.clone(),
                },
                recorded: url.to_owned(),
                is_preferred: true,
            };
            self.hints.insert(node, hint);
        }
    }

    fn record_dial(&mut self, peer: &PeerAddress, is_connected: bool) {
        let Some(hint) = self.hints.get_mut(&peer.node) else {
            return;
        };
        if !is_connected && [&hint.address, &hint.recorded].contains(&&peer.address) {
            // A wrong hint must not hide a member that is at its recorded address.
            hint.is_preferred = peer.address != hint.address;
        } else if peer.address == hint.recorded && is_url(&peer.address) {
            self.hints.remove(&peer.node);
        }
    }

    /// Returns all addresses of a member, in the order in which to dial them.
    fn addresses_of(&self, node: NodeId) -> Vec<String> {
        let mut addresses = Vec::from_iter(self.address_of(node).cloned());
        if let Some(Member { peer_address, .. }) = self.members.get(&node) {
            let urls = self.topology.peer_urls(node, peer_address);
            let others = urls
                .iter()
                .map(|url| host_port(url))
                .filter(|it| *it != host_port(peer_address));
            // All peer listeners of a member have the same scheme.
            addresses.extend(others.map(|other| match uses_tls(peer_address) {
                Some(uses_tls) => with_scheme(other, uses_tls),
                None => other.to_owned(),
            }));
        }
        addresses.sort_by_key(|address| self.working.get(&node) != Some(address));
        addresses
    }

    fn address_of(&self, node: NodeId) -> Option<&String> {
        if let Some((overridden, address)) = &self.overridden
            && *overridden == node
        {
            return Some(address);
        }
        let recorded = &self.members.get(&node)?.peer_address;
        match self.hints.get(&node) {
            Some(hint) if hint.is_preferred && hint.recorded == *recorded => Some(&hint.address),
            _ => Some(recorded),
        }
    }
}

/// A node's directory of peers. Clones share the state.
#[derive(Clone)]
pub(crate) struct Directory {
    local: Arc<Identity>,
    transport: Arc<dyn Transport>,
    state: Arc<Mutex<State>>,
    /// Incremented on membership updates, to wake `admission_revoked`.
    generation: Arc<watch::Sender<u64>>,
    shutdown: Shutdown,
}

impl Directory {
    pub(crate) fn new(
        local: Identity,
        transport: Arc<dyn Transport>,
        shutdown: Shutdown,
    ) -> Directory {
        Directory {
            local: Arc::new(local),
            transport,
            state: Arc::default(),
            generation: Arc::new(watch::Sender::new(0)),
            shutdown,
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.local.node
    }

    /// Returns [`Transport::generation`].
    pub(crate) fn transport_generation(&self) -> u64 {
        self.transport.generation()
    }

    /// Records the latest membership in the local log, which may not be applied yet.
    pub(crate) fn set_membership(&self, newest: &Membership) {
        let mut state = self.state.lock();
        if state.members != newest.members {
            for (node, member) in &newest.members {
                if *node != self.local.node {
                    state.keep_previous_address(*node, &member.peer_address);
                }
            }
            state.members = newest.members.clone();
            state
                .hints
                .retain(|node, _| newest.members.contains_key(node));
            state
                .working
                .retain(|node, _| newest.members.contains_key(node));
            self.generation.send_modify(|count| *count += 1);
        }
    }

    pub(crate) fn set_member(&self, node: NodeId, member: &Member) {
        let mut state = self.state.lock();
        state.keep_previous_address(node, &member.peer_address);
        state.members.insert(node, member.clone());
    }

    /// Sets the address of one peer, for a node that can no longer learn it from the log.
    pub(crate) fn override_address(&self, node: NodeId, address: String) {
        self.state.lock().overridden = Some((node, address));
    }

    /// Records a possible new address of another member. This node's own ID is ignored, because the
    /// duplicate check must dial the recorded address. A hint never selects a scheme.
    pub(crate) fn hint_address(&self, node: NodeId, mut address: String) {
        let mut state = self.state.lock();
        if node != self.local.node
            && let Some(member) = state.members.get(&node)
            && !is_url(&member.peer_address)
        {
            address.drain(..address.len() - host_port(&address).len());
            let hint = Hint {
                address,
                recorded: member.peer_address.clone(),
                is_preferred: true,
            };
            state.hints.insert(node, hint);
        }
    }

    pub(crate) fn fence_cluster(&self, cluster: ClusterId) {
        self.state.lock().fenced_clusters.push(cluster);
    }

    pub(crate) fn set_topology(&self, topology: Arc<Topology>) {
        self.state.lock().topology = topology;
    }

    /// Records the applied membership.
    pub(crate) fn set_applied(&self, applied: Arc<Membership>) {
        self.state.lock().applied = applied;
        self.generation.send_modify(|count| *count += 1);
    }

    /// Records whether the latest probe of a peer has shown an unsupported release.
    pub(crate) fn set_outdated(&self, node: NodeId, is_outdated: bool) {
        if !is_outdated {
            self.state.lock().outdated.remove(&node);
        } else if self.state.lock().outdated.insert(node) {
            tracing::error!("{}", AcceptError::Outdated(node));
            self.generation.send_modify(|count| *count += 1);
        }
    }

    /// Forgets the releases of the peers that are no longer probed, whose upgrade would go unnoticed.
    pub(crate) fn retain_outdated(&self, probed: &BTreeSet<NodeId>) {
        self.state.lock().outdated.retain(|it| probed.contains(it));
    }

    /// Fails if a peer runs a release before the previous one.
    pub(crate) fn check_release(&self, node: NodeId) -> Result<(), AcceptError> {
        if self.state.lock().outdated.contains(&node) {
            return Err(AcceptError::Outdated(node));
        }
        Ok(())
    }

    /// Waits until a connected peer would no longer be admitted.
    pub(crate) async fn admission_revoked(&self, hello: &Hello) {
        let mut changes = self.generation.subscribe();
        while self.admit(hello).is_ok() {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Connects to a peer. Stops this node if the peer reports that this node was removed.
    pub(crate) async fn connect(&self, to: NodeId, class: Class) -> Result<Duplex, TransportError> {
        if class != Class::Control
            && let Err(error) = self.check_release(to)
        {
            let reason = error.to_string();
            return Err(TransportError::Unreachable { reason });
        }
        let addresses = self.state.lock().addresses_of(to);
        if let [only] = &addresses[..] {
            return self.connect_at(to, only.clone(), class).await;
        }
        let dial = |address: String| async move {
            let connection = self.connect_at(to, address.clone(), class).await?;
            self.state.lock().working.insert(to, address);
            Ok(connection)
        };
        let mut waiting = addresses.into_iter();
        let mut running = FuturesUnordered::new();
        let mut failure = None;
        loop {
            running.extend(waiting.next().map(dial));
            match timeout(HEAD_START, running.next()).await {
                Ok(Some(Ok(connection))) => return Ok(connection),
                // The member counts as down only if nothing listens at any of its addresses.
                Ok(Some(Err(TransportError::ConnectionRefused { .. }))) if failure.is_some() => {}
                Ok(Some(Err(error))) => failure = Some(error),
                Ok(None) => break,
                Err(_still_dialing) => {}
            }
        }
        Err(failure.unwrap_or_else(|| TransportError::Unreachable {
            reason: format!("the address of node {to} is unknown"),
        }))
    }

    async fn connect_at(
        &self,
        to: NodeId,
        address: String,
        class: Class,
    ) -> Result<Duplex, TransportError> {
        let membership = self.membership_index(&self.state.lock().applied);
        let hello = Hello {
            cluster: self.local.cluster,
            from: self.local.node,
            incarnation: self.local.incarnation,
            to,
            class,
            membership,
        };
        let peer = PeerAddress { node: to, address };
        let connecting = async {
            let mut attempts = FuturesUnordered::new();
            loop {
                attempts.push(self.transport.connect(peer.clone(), hello));
                if let Ok(Some(result)) = timeout(REDIAL, attempts.next()).await {
                    return result;
                }
            }
        };
        let result = timeout(CONNECT_TIMEOUT, connecting).await;
        self.state
            .lock()
            .record_dial(&peer, matches!(result, Ok(Ok(_))));
        match result {
            Ok(Err(TransportError::Refused { code, reason })) => {
                if code == ErrorCode::NodeRemoved {
                    // The peer has a newer membership that excludes this node.
                    self.shutdown.trigger(StopReason::Removed);
                }
                Err(TransportError::Refused { code, reason })
            }
            Ok(result) => result,
            Err(_elapsed) => Err(TransportError::Unreachable {
                reason: format!("connection timed out after {} s", CONNECT_TIMEOUT.as_secs()),
            }),
        }
    }

    /// Returns whether the member's host refuses connections because no process is listening.
    pub(crate) async fn is_down(&self, node: NodeId) -> bool {
        for _ in 0..DIAL_ATTEMPTS {
            let dial = self.connect(node, Class::Control);
            match timeout(DIAL_TIMEOUT, dial).await {
                Ok(Err(TransportError::ConnectionRefused { .. })) => return true,
                Ok(Err(TransportError::Unreachable { .. })) => sleep(DIAL_INTERVAL).await,
                Ok(Ok(_) | Err(TransportError::Refused { .. })) | Err(_) => return false,
            }
        }
        false
    }

    /// Returns the log index of an applied membership that includes this node.
    fn membership_index(&self, applied: &Membership) -> Option<LogIndex> {
        if !applied.members.contains_key(&self.local.node) {
            return self.local.member_since;
        }
        applied.log_id.map(|id| id.index)
    }

    /// Checks whether a peer may connect.
    pub(crate) fn admit(&self, hello: &Hello) -> Result<(), AcceptError> {
        let local = &self.local;
        if hello.cluster != local.cluster {
            let state = self.state.lock();
            if state.fenced_clusters.contains(&hello.cluster)
                || state.topology.has_replaced(hello.cluster)
            {
                return Err(AcceptError::Removed(hello.from));
            }
            return Err(AcceptError::OtherCluster {
                ours: local.cluster,
                theirs: hello.cluster,
            });
        }
        if hello.to != local.node {
            return Err(AcceptError::OtherNode {
                ours: local.node,
                wanted: hello.to,
            });
        }
        self.check_release(hello.from)?;
        let state = self.state.lock();
        // The latest and the applied membership are updated separately, in either order. A peer
        // that is in either one has not been removed.
        let latest = state.members.get(&hello.from);
        if let Some(member) = latest.or_else(|| state.applied.members.get(&hello.from)) {
            // Another directory has neither the votes nor the entries that this ID has acknowledged.
            let same = member.incarnation == hello.incarnation;
            if !same && !Bug::IncarnationNotChecked.is_enabled() {
                return Err(AcceptError::OtherIncarnation(hello.from));
            }
            return Ok(());
        }
        let ours = state.applied.log_id.map(|id| id.index);
        match (hello.membership, ours) {
            // The peer was a member, but this node's newer membership excludes it.
            (Some(theirs), Some(ours)) if theirs < ours => Err(AcceptError::Removed(hello.from)),
            // The peer belongs to a membership that this node has not received yet.
            (Some(_), _) => Ok(()),
            // The peer is not a member yet.
            (None, _) => Err(AcceptError::Unknown(hello.from)),
        }
    }
}

#[cfg(test)]
mod tests {

    use hstore_core::id::Incarnation;

    use super::*;
    use crate::testing::{DialFn, first_node, voters};

    /// Returns the directory of node 1, whose peers all report that it was removed.
    fn directory() -> Directory {
        let transport = DialFn(|| {
            let code = ErrorCode::NodeRemoved;
            let reason = "removed".to_owned();
            Err(TransportError::Refused { code, reason })
        });
        let directory = Directory::new(first_node(), Arc::new(transport), Shutdown::default());
        directory.set_applied(Arc::new(voters(10, &[1, 2])));
        directory
    }

    fn hello(cluster: u64, from: u64, incarnation: u64, to: u64, index: Option<u64>) -> Hello {
        Hello {
            cluster: ClusterId(cluster),
            from: NodeId(from),
            incarnation: Incarnation(incarnation),
            to: NodeId(to),
            class: Class::Control,
            membership: index.map(LogIndex),
        }
    }

    #[test]
    fn admission_checks_cluster_incarnation_and_membership() {
        let directory = directory();
        directory.set_membership(&voters(10, &[1, 2]));
        let mismatch = Err(ErrorCode::ClusterMismatch);
        for (hello, expected) in [
            (hello(1, 2, 200, 1, Some(10)), Ok(())),
            // The wrong cluster, recipient and incarnation.
            (hello(2, 2, 200, 1, Some(10)), mismatch),
            (hello(1, 2, 200, 3, Some(10)), mismatch),
            (hello(1, 2, 201, 1, Some(10)), mismatch),
            // A newly joined member, a removed member and a node that never was a member.
            (hello(1, 7, 700, 1, Some(11)), Ok(())),
            (hello(1, 7, 700, 1, Some(9)), Err(ErrorCode::NodeRemoved)),
            (hello(1, 7, 700, 1, None), Err(ErrorCode::NodeNotFound)),
        ] {
            let admitted = directory.admit(&hello).map_err(AcceptError::code);
            assert_eq!(admitted, expected, "{hello:?}");
        }
    }

    #[test]
    fn applied_member_is_admitted_despite_old_membership_index() {
        let directory = directory();
        let hello = hello(1, 2, 200, 1, Some(0));
        assert_eq!(directory.admit(&hello), Ok(()));
        directory.set_applied(Arc::new(voters(11, &[1])));
        let removed = AcceptError::Removed(NodeId(2));
        assert_eq!(directory.admit(&hello), Err(removed));
    }

    #[tokio::test]
    async fn hint_alternates_with_the_recorded_address_until_the_member_moves() {
        let directory = directory();
        let mut membership = voters(10, &[1, 2]);
        directory.set_membership(&membership);
        let address = |node| directory.state.lock().address_of(NodeId(node)).cloned();
        let own = address(1);
        let recorded = address(2);
        let hint = Some("hint:1".to_owned());
        for node in 1..=3 {
            directory.hint_address(NodeId(node), "hint:1".to_owned());
        }
        assert_eq!((address(1), address(3)), (own, None));
        for expected in [&hint, &recorded] {
            assert_eq!(address(2), *expected);
            assert!(directory.connect(NodeId(2), Class::Control).await.is_err());
        }
        assert_eq!(address(2), hint);
        membership.members.get_mut(&NodeId(2)).unwrap().peer_address = "moved:1".to_owned();
        directory.set_membership(&membership);
        assert_eq!(address(2).as_deref(), Some("moved:1"));
    }

    #[tokio::test]
    async fn node_stops_when_a_known_peer_reports_its_removal() {
        let directory = directory();
        directory.set_membership(&voters(10, &[1, 2]));
        let unknown = directory.connect(NodeId(9), Class::Control).await;
        assert!(matches!(unknown, Err(TransportError::Unreachable { .. })));
        let refused = directory.connect(NodeId(2), Class::Control).await;
        assert!(matches!(refused, Err(TransportError::Refused { .. })));
        assert_eq!(directory.shutdown.reason(), Some(StopReason::Removed));
    }
}
