//! Sends and responds to probes. They also detect two processes that run as the same member, from
//! copies of one data directory: the one at the recorded peer address is the original, and the
//! other one stops.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::membership::Member;
use hstore_core::peer_url::host_port;
use hstore_core::version::ClusterVersion;
use tokio::time::Instant;

use super::Shared;
use crate::error::{Halt, NodeError};
use crate::peer::{CallError, PeerSpace, Report, SpaceReport, decode, encode, kind};
use crate::repair::DiskSpace;

impl Shared {
    /// Probes the process at a member's recorded address.
    pub(crate) async fn probe(&self, peer: NodeId) -> Result<Report, CallError> {
        let deadline = Instant::now() + self.consensus.timing().lease;
        let request = encode(&self.peer_address());
        match self.rpc.call(peer, kind::PROBE, request, deadline).await {
            Ok(body) => decode(&body).ok_or(CallError::Disconnected),
            Err(CallError::Rejected(rejection)) if rejection.code == ErrorCode::Unsupported => {
                // The peer predates probes. It sends none, so assume that the way back works.
                self.monitor.record_inbound(peer);
                Ok(Report {
                    version: ClusterVersion::INITIAL.0,
                    ..Report::default()
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Handles a probe from a peer. The request holds the sender's peer address.
    pub(crate) fn respond_to_probe(&self, from: NodeId, request: &Bytes) -> Bytes {
        if self.consensus.is_fenced()
            && self.consensus.leader() == Some(from)
            && let Some(address) = decode(request)
        {
            // The leader may have joined or moved in the entries that this node lost.
            self.directory.override_address(from, address);
        }
        self.monitor.record_inbound(from);
        let mut links = self.monitor.established_links();
        if self.members.is_leaving() || self.consensus.disk().is_unhealthy() {
            // Such a node must not attract leadership.
            links.clear();
        }
        let rollback_window = self.history.lock().rollback_window;
        encode(&Report {
            version: ClusterVersion::SUPPORTED.0,
            links: links.into_iter().map(|peer| peer.0).collect(),
            process: self.process,
            peer_address: self.config.peer_address.clone(),
            is_fenced: self.consensus.is_fenced(),
            needs_full_timeout: !self.consensus.is_adaptive(),
            space: Some(self.space_report()),
            replacements_per_day: Some(self.repair.config().replacements_per_day),
            memory_bytes: self.config.memory_bytes.unwrap_or(0),
            is_replica: self.config.is_replica,
            stores_stamps: true,
            rollback_window,
            is_caught_up: Some(self.members.is_caught_up()),
            applied: self.consensus.applied().borrow().index().0,
        })
    }

    pub(crate) fn is_short_of_space(&self, member: NodeId) -> bool {
        if member == self.identity.node {
            return self.space_report().is_short;
        }
        matches!(self.monitor.space(member), PeerSpace::Reported(it) if it.is_short)
    }

    pub(crate) fn space_report(&self) -> SpaceReport {
        let data_bytes = self.store().stats().block_bytes;
        SpaceReport {
            is_short: self.repair.disk_space() == DiskSpace::Exhausted,
            is_full: self.consensus.disk().admission.refused().is_some(),
            is_over_quota: self.is_index_full.load(Ordering::Relaxed)
                || self
                    .effective()
                    .quota_bytes
                    .is_some_and(|quota| data_bytes > quota),
            data_bytes,
        }
    }

    /// Returns a member's name and addresses according to the log.
    pub(crate) fn recorded_member(&self, node: NodeId) -> Option<Member> {
        self.consensus.membership().members.remove(&node)
    }

    pub(crate) fn recorded_address(&self, node: NodeId) -> Option<String> {
        Some(self.recorded_member(node)?.peer_address)
    }

    /// Stops this node if another process responds as the same member.
    pub(crate) async fn halt_if_duplicate(&self) {
        let node = self.identity.node;
        if let Some(address) = self.recorded_address(node)
            && let Ok(report) = self.probe(node).await
            && report.process != self.process
        {
            self.shutdown.halt(Halt::Duplicate(address));
        }
    }

    /// Refuses a member's report of a new peer address while it still runs at the old one. This
    /// catches a copy that cannot reach the original itself.
    pub(crate) async fn check_moved(&self, node: NodeId, to: &Member) -> Result<(), NodeError> {
        if let Some(address) = self.recorded_address(node)
            && host_port(&address) != to.peer_address
            && !self.monitor.is_unreachable(node)
            && let Ok(report) = self.probe(node).await
            && report.peer_address == host_port(&address)
        {
            let reason = Halt::Duplicate(address).to_string();
            return Err(NodeError::refused(ErrorCode::DataInUse, reason));
        }
        Ok(())
    }
}
