//! Responds to probes.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use hstore_core::id::NodeId;
use hstore_core::version::ClusterVersion;

use super::Shared;
use crate::peer::{Report, decode, encode};

impl Shared {
    /// Handles a probe from a peer. The request holds the sender's peer address.
    pub(crate) fn respond_to_probe(&self, from: NodeId, request: &Bytes) -> Bytes {
        if self.consensus.replica.is_fenced()
            && self.consensus.election.leader() == Some(from)
            && let Some(address) = decode(request)
        {
            // The leader may have joined or moved in the entries that this node lost.
            self.peers.rpc.directory().override_address(from, address);
        }
        self.peers.monitor.record_inbound(from);
        let mut links = self.peers.monitor.established_links();
        if self.members.is_leaving() || self.consensus.election.avoids_leadership() {
            // Such a node must not attract leadership.
            links.clear();
        }
        let rollback_window = self.files.history.lock().rollback_window;
        let index_peak_bytes = self.capacity.index_peak_bytes.load(Ordering::Relaxed);
        encode(&Report {
            version: ClusterVersion::SUPPORTED.0,
            links: links.into_iter().map(|peer| peer.0).collect(),
            process: self.peers.prober.process,
            peer_address: self.config.peer_address.clone(),
            is_fenced: self.consensus.replica.is_fenced(),
            needs_full_timeout: !self.consensus.election.is_adaptive(),
            space: self.capacity.space_report(),
            replacements_per_day: self.repair.state.config().replacements_per_day,
            memory_bytes: self.config.memory_bytes.unwrap_or(0),
            is_replica: self.config.is_replica,
            stores_stamps: true,
            rollback_window,
            faulty_links: self
                .peers
                .monitor
                .faulty_links()
                .into_keys()
                .map(|peer| peer.0)
                .collect(),
            has_stalled: self.peers.monitor.has_stalled(),
            index_peak_bytes: index_peak_bytes.max(self.store().index_usage().bytes) as u64,
            is_out_of_memory: self.consensus.election.is_out_of_memory(),
            cannot_commit: !self.peers.blocking_voters.lock().is_empty(),
            is_caught_up: self.members.is_caught_up(),
            clock: self.consensus.cluster_clock().reading(),
            syncs: Some(self.consensus.election.sync_report()),
            applied: self.consensus.apply.applied().borrow().index().0,
        })
    }
}
