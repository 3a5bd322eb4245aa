//! The status of this node and of the other members.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use hstore_core::id::{ClusterId, NodeId, Revision};
use hstore_core::machine::Notices;
use hstore_core::revision_gaps::RevisionGaps;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::Node;
use crate::peer::wire::decode_report;
use crate::peer::{RoundTrips, kind};
use crate::status::{Header, LeaderState, MemberStatus, NodeStatus, Role, StoreStatus};
use crate::trace::RemoteTrace;

/// Longer status notes are ignored.
const NOTE_BYTES_MAX: usize = 16 * 1024;

impl Node {
    /// Returns the node's current status.
    pub fn status(&self) -> NodeStatus {
        let shared = &self.shared;
        let positions = shared.consensus.replica.positions();
        let stats = shared.store().stats();
        let mut state = shared
            .consensus
            .election
            .reported_state(&shared.peers.monitor);
        if shared.shutdown.reason().is_some() {
            state.role = Role::Stopped;
            state.quorum = false;
        }
        let notices = shared.store().notices();
        let effective = shared.local.effective();
        NodeStatus {
            cluster: shared.identity.cluster,
            cluster_name: shared.identity.cluster_name.clone(),
            node: shared.identity.node,
            incarnation: shared.identity.incarnation,
            member: shared.local.member(),
            leader_state: state,
            version: shared.config.version.clone(),
            uptime: shared.started.elapsed(),
            last: positions.last,
            committed: positions.committed,
            applied: stats.applied,
            snapshot: positions.snapshot,
            purged: positions.purged,
            store: StoreStatus {
                revision: stats.revision,
                compacted: stats.compacted,
                keys: stats.keys,
                records: stats.records,
                write_buffer_bytes: stats.write_buffer_bytes,
                cache_hits: stats.cache_hits + stats.recent_hits,
                cache_misses: stats.cache_misses,
                cache_bytes: stats.cache_bytes,
                cache_bytes_max: effective.cache_bytes,
                blocks: stats.blocks,
                engine_bytes: shared.store().engine_bytes(),
                logical_bytes: stats.used_bytes(),
                live_bytes: stats.live_bytes + stats.write_buffer_bytes,
                state_hash: stats.state_hash,
            },
            log_bytes: shared.consensus.log.log_stats().bytes,
            proposals_waiting: shared.writes.queue.waiting(),
            reads_waiting: shared.reads.queue.waiting(),
            watches: shared.hub.stats(),
            quota_bytes: effective.quota_bytes,
            alarms: notices.alarms.clone(),
            settings: shared.store().settings().version(),
        }
    }

    /// Queries the status of every member. Members that miss the deadline are listed without a
    /// report.
    pub async fn cluster(&self, deadline: Instant) -> Vec<MemberStatus> {
        let shared = &self.shared;
        let membership = shared.consensus.replica.membership();
        let rows = membership.members.iter().map(|(node, member)| {
            let voter = membership.is_voter(*node);
            async move {
                let report = if *node == shared.identity.node {
                    let alive = shared.shutdown.reason().is_none();
                    alive.then(|| shared.member_report())
                } else {
                    let request =
                        shared
                            .peers
                            .rpc
                            .call(*node, kind::STATUS, Bytes::new(), deadline);
                    request.await.ok().as_ref().and_then(decode_report)
                };
                MemberStatus {
                    node: *node,
                    member: member.clone(),
                    voter,
                    answer: report,
                }
            }
        });
        join_all(rows).await
    }

    /// Returns the ID of this node's cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.shared.identity.cluster
    }

    /// Returns this node's ID.
    pub fn id(&self) -> NodeId {
        self.shared.identity.node
    }

    /// Returns a response header for `revision`.
    pub fn header(&self, revision: Revision) -> Header {
        self.shared.header(revision)
    }

    /// Subscribes to changes of role, term, leader and membership.
    pub fn leader_state(&self) -> watch::Receiver<LeaderState> {
        self.shared.local.leader_state.clone()
    }

    /// Returns the revisions that restores have skipped.
    pub fn revision_gaps(&self) -> RevisionGaps {
        self.shared.store().revision_gaps()
    }

    /// Resolves once this node has had no leader with a quorum for three consecutive election
    /// timeouts. Lets long-running requests fail instead of hanging.
    pub fn leader_lost(&self) -> impl Future<Output = ()> {
        self.shared.leader_lost()
    }

    /// Returns whether this node is a non-voting member.
    pub fn is_learner(&self) -> bool {
        let me = self.shared.identity.node;
        let state = self.shared.local.leader_state.borrow();
        let membership = &state.membership;
        membership.members.contains_key(&me) && !membership.is_voter(me)
    }

    /// Returns the alarms and member reservations that this node has applied.
    pub fn notices(&self) -> Arc<Notices> {
        self.shared.store().notices()
    }

    /// Sets opaque data from the host program to include in this node's [`MemberReport`]. Notes
    /// larger than 16 KiB are ignored.
    ///
    /// [`MemberReport`]: crate::MemberReport
    pub fn write_note(&self, note: Bytes) {
        if note.len() <= NOTE_BYTES_MAX {
            *self.shared.note.lock() = note;
        }
    }

    /// Returns the data last set by [`Node::write_note`].
    pub fn note(&self) -> Bytes {
        self.shared.note.lock().clone()
    }

    /// Returns the heartbeat round-trip times per peer, measured while this node was leader.
    pub fn round_trips(&self) -> Vec<(NodeId, RoundTrips)> {
        self.shared.peers.rpc.round_trips()
    }

    /// Takes the receiver of traces of forwarded requests. Returns `None` if it was already taken
    /// or tracing is disabled.
    pub fn take_remote_traces(&self) -> Option<mpsc::Receiver<RemoteTrace>> {
        self.shared.writes.remote_traces.take_receiver()
    }
}
