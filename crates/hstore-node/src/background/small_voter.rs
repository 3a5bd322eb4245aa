//! Keeps a voter with less memory than a majority from exhausting it (ADR 0025).
//!
//! The voter stops following while the leader's snapshot or log could grow its index too far. The
//! deletes that would help come later in that log, so the voter must skip the peak: once the
//! leader's index has shrunk, the leader replaces its log with a snapshot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hstore_core::id::NodeId;
use hstore_core::membership::Membership;
use hstore_storage::store::IndexUsage;
use tokio::time::Instant;

use crate::capacity::Capacity;
use crate::local_member::LocalMember;
use crate::peer::{Monitor, Report};
use crate::raft::{Consensus, LogRetention, Quorum as _};

/// The share of its budget beyond which a small voter's index must not grow.
const REFUSAL_PERCENT: usize = 150;

/// How long a voter stays small after a larger one has been removed. A replacement usually follows,
/// and a compaction cannot be undone.
const REPLACEMENT_TIME: Duration = Duration::from_hours(1);

pub(super) struct MemoryGuard<'a> {
    consensus: &'a Consensus,
    local: &'a LocalMember,
    monitor: &'a Monitor,
    capacity: &'a Capacity,
    /// The memory that each voter last reported.
    memories: BTreeMap<NodeId, u64>,
    peaks: Peaks,
    /// When this process first knew a leader.
    led_since: Option<Instant>,
    /// The voters among which this one was last small, and when that was.
    last_small: Option<(Vec<BTreeSet<NodeId>>, Instant)>,
}

impl<'a> MemoryGuard<'a> {
    pub(super) fn new(
        consensus: &'a Consensus,
        local: &'a LocalMember,
        monitor: &'a Monitor,
        capacity: &'a Capacity,
    ) -> MemoryGuard<'a> {
        MemoryGuard {
            consensus,
            local,
            monitor,
            capacity,
            memories: BTreeMap::new(),
            peaks: Peaks::default(),
            led_since: None,
            last_small: None,
        }
    }

    pub(super) fn role(&mut self) -> Role {
        let membership = self.local.leader_state.borrow().membership.clone();
        self.memories.retain(|node, _| membership.is_voter(*node));
        for &node in membership.voters.iter().flatten() {
            if let Some(report) = self.monitor.report(node) {
                self.memories.insert(node, report.memory_bytes);
            }
        }
        // The leader's links decide the quorum, and a large cluster's followers probe only the leader.
        let leader = self.leader_report();
        let memory_of = |node: NodeId| {
            let known = self.memories.get(&node).copied();
            match &leader {
                Some(leader) if leader.links.contains(&node.0) => {
                    known.or(Some(leader.memory_bytes))
                }
                _ => known.filter(|_| !self.monitor.is_unreachable(node)),
            }
        };
        let own_bytes = self.local.config.memory_bytes;
        match Role::of(self.consensus.node(), own_bytes, &membership, memory_of) {
            Role::Small { is_needed } => {
                // Peers that have never responded may turn out to be no larger.
                if !is_needed || self.last_small.is_some() {
                    self.last_small = Some((membership.voters, Instant::now()));
                }
                Role::Small {
                    is_needed: self.has_met_peers() && is_needed,
                }
            }
            Role::Voter if self.awaits_replacement(&membership) => Role::Small { is_needed: true },
            role => role,
        }
    }

    /// Returns whether the peers that are up have had time to respond since this node started.
    fn has_met_peers(&mut self) -> bool {
        if self.consensus.election.leader().is_some() {
            self.led_since.get_or_insert_with(Instant::now);
        }
        let limit = self.consensus.timing().connect;
        self.led_since.is_some_and(|at| at.elapsed() >= limit)
    }

    /// Returns whether only a recent change of the voters has put this one into every majority.
    fn awaits_replacement(&self, membership: &Membership) -> bool {
        let own_bytes = self.local.config.memory_bytes.unwrap_or(u64::MAX);
        let is_recent = |(voters, at): &(Vec<BTreeSet<NodeId>>, Instant)| {
            *voters != membership.voters && at.elapsed() < REPLACEMENT_TIME
        };
        self.last_small.as_ref().is_some_and(is_recent)
            && self.memories.values().any(|it| is_larger(*it, own_bytes))
    }

    /// Keeps a small voter from leading and from running out of memory. Returns whether it refuses
    /// entries and snapshots.
    pub(super) fn update_fitness(&self, role: Role, is_full: bool) -> bool {
        let is_too_large =
            |bytes| bytes / REFUSAL_PERCENT > self.local.config.index_bytes_max / 100;
        let is_small = matches!(role, Role::Small { .. });
        let was_out = self.consensus.election.is_out_of_memory();
        let expected_bytes = self.leader_report().map(|it| it.index_peak_bytes as usize);
        let is_out = is_small && expected_bytes.map_or(was_out, is_too_large);
        let fitness = &self.consensus.election.fitness;
        fitness
            .is_short_of_memory
            .store(is_out || is_small && is_full, Relaxed);
        fitness.is_out_of_memory.store(is_out, Relaxed);
        match (was_out, is_out) {
            (false, true) => tracing::error!(
                "this member has too little memory for the cluster's keys, and stops following the leader; give it as much as the other voters"
            ),
            (true, false) => tracing::info!("following the leader again"),
            _ => {}
        }
        is_out
    }

    /// Publishes the largest index that this node's log leads through. As the leader, removes that
    /// part of the log if it keeps a voter out.
    pub(super) async fn update_peak(&mut self, usage: &IndexUsage) {
        let applied = self.consensus.apply.applied().borrow().index().0;
        let peak = self
            .peaks
            .record(applied, usage.bytes, self.consensus.log.purged_index());
        self.capacity.index_peak_bytes.store(peak.bytes, Relaxed);
        let has_shrunk = !usage.is_sweeping && peak.bytes / 5 > usage.bytes / 4;
        let is_out = |node: &NodeId| {
            self.monitor
                .report(*node)
                .is_some_and(|it| it.is_out_of_memory)
        };
        if !has_shrunk || !self.consensus.election.is_leader() || !self.memories.keys().any(is_out)
        {
            return;
        }
        if self
            .consensus
            .log
            .snapshot_log_id()
            .is_none_or(|id| id.index.0 < peak.until)
        {
            // openraft ignores the request while a build is in progress.
            self.consensus.replica.build_snapshot().await;
        } else if let Err(error) = self
            .consensus
            .replication
            .purge(LogRetention::default())
            .await
        {
            tracing::debug!(%error, "failed to purge the log for a small voter");
        }
    }

    fn leader_report(&self) -> Option<Report> {
        self.monitor.report(self.consensus.election.leader()?)
    }
}

/// Returns whether a peer that reports `bytes` has clearly more memory. 0 means no limit.
fn is_larger(bytes: u64, own_bytes: u64) -> bool {
    bytes == 0 || bytes / 10 * 9 > own_bytes
}

#[derive(Clone, Copy)]
struct Peak {
    bytes: usize,
    /// The last applied index at which the key index had about this size.
    until: u64,
}

/// The sizes that the index has not reached again, oldest first. Each is at least a sixteenth smaller
/// than its predecessor, which bounds their number.
#[derive(Default)]
struct Peaks(VecDeque<Peak>);

impl Peaks {
    /// Adds the current size, and returns the largest one after the entry `purged`.
    fn record(&mut self, applied: u64, bytes: usize, purged: u64) -> Peak {
        self.0.retain(|peak| peak.until > purged);
        let mut largest = bytes;
        while let Some(last) = self.0.back().filter(|it| it.bytes - it.bytes / 16 <= bytes) {
            largest = largest.max(last.bytes);
            self.0.pop_back();
        }
        self.0.push_back(Peak {
            bytes: largest,
            until: applied,
        });
        self.0[0]
    }
}

/// The say that a member's budget has in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Every majority includes a voter that has about this much memory, or less.
    Voter,
    /// A majority may have more memory. The voter is needed unless such a majority responds.
    Small {
        is_needed: bool,
    },
    Learner,
}

impl Role {
    /// `memory_of` returns a peer's memory if it responds.
    ///
    /// A peer that does not respond counts as large, so that its restart costs no history.
    fn of(
        own: NodeId,
        own_bytes: Option<u64>,
        membership: &Membership,
        memory_of: impl Fn(NodeId) -> Option<u64>,
    ) -> Role {
        if !membership.is_voter(own) {
            return Role::Learner;
        }
        let Some(own_bytes) = own_bytes else {
            return Role::Voter;
        };
        let is_larger = |bytes| is_larger(bytes, own_bytes);
        if membership.is_quorum(|it| it != own && memory_of(it).is_none_or(is_larger)) {
            let has_majority =
                membership.is_quorum(|it| it != own && memory_of(it).is_some_and(is_larger));
            return Role::Small {
                is_needed: !has_majority,
            };
        }
        Role::Voter
    }

    pub(super) fn decides(self) -> bool {
        self == Role::Voter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_is_small_only_if_a_majority_may_have_more_memory() {
        let small = |is_needed| Role::Small { is_needed };
        // The first voter has 100 bytes of memory.
        for (peers, expected) in [
            (&[][..], Role::Voter),
            (&[Some(400)], Role::Voter),
            (&[Some(105), Some(105)], Role::Voter),
            (&[Some(100), Some(400)], Role::Voter),
            (&[Some(100), None], Role::Voter),
            (&[Some(400), Some(0)], small(false)),
            (&[Some(400), None], small(true)),
            (&[Some(100), Some(400), Some(400), Some(400)], small(false)),
        ] {
            let ids: Vec<u64> = (1..=1 + peers.len() as u64).collect();
            let memory_of = |node: NodeId| peers[node.0 as usize - 2];
            let membership = crate::testing::voters(1, &ids);
            let role = Role::of(NodeId(1), Some(100), &membership, memory_of);
            assert_eq!(role, expected, "{peers:?}");
        }
    }

    #[test]
    fn peak_lasts_until_its_entries_are_purged() {
        let mut peaks = Peaks::default();
        for (applied, bytes, purged, expected) in [
            (1, 100, 0, 100),
            (2, 1600, 0, 1600),
            (3, 1550, 0, 1600),
            (4, 800, 2, 1600),
            (5, 100, 3, 800),
            (5, 100, 5, 100),
        ] {
            assert_eq!(
                peaks.record(applied, bytes, purged).bytes,
                expected,
                "{applied}"
            );
        }
    }
}
