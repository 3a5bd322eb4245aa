//! The inputs of health checks and of the metrics that indicate trouble.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use hstore_core::id::NodeId;
use tokio::time::{Instant, timeout_at};

use super::Node;
use crate::peer::LinkFault;
use crate::peer::kind;
use crate::raft::DiskProblem;
use crate::status::SlowLink;

/// A node's connectivity, and its failures since it started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthStats {
    /// The peers with recent contact in both directions.
    pub linked_peers: BTreeSet<NodeId>,
    /// The heartbeats that a peer did not acknowledge.
    pub failed_heartbeats: u64,
    /// The linearizable reads that could not be confirmed.
    pub failed_read_indexes: u64,
    /// The groups of entries that took more than 100 ms to apply.
    pub slow_applies: u64,
    /// Whether there is a [`Node::disk_problem`].
    pub is_disk_unhealthy: bool,
    /// The leadership transfers that an unhealthy disk caused.
    pub disk_handovers: u64,
    /// The elections that this node started early, because its leader was silent.
    pub early_elections: u64,
    /// The time after a heartbeat at which this node would currently give up on its leader.
    pub leader_timeout: Duration,
    /// The used share of the capacity for idempotency keys.
    pub idempotency_usage_thousandths: u64,
    /// How often this node has committed entries before its leader told it to.
    pub follower_commits: u64,
}

impl Node {
    /// Returns the current statistics.
    pub fn health_stats(&self) -> HealthStats {
        let shared = &self.shared;
        let disk = shared.consensus.log.disk();
        let detector = shared.consensus.election.detector();
        HealthStats {
            linked_peers: shared.peers.monitor.links(),
            failed_heartbeats: shared.peers.rpc.failed_heartbeats.load(Ordering::Relaxed),
            failed_read_indexes: shared
                .reads
                .barrier
                .failed_read_indexes
                .load(Ordering::Relaxed),
            slow_applies: shared.consensus.apply.applied().borrow().slow_chunks,
            is_disk_unhealthy: disk.is_unhealthy(),
            disk_handovers: disk.handovers.load(Ordering::Relaxed),
            early_elections: detector.elections.load(Ordering::Relaxed),
            leader_timeout: shared.consensus.election.leader_timeout(),
            follower_commits: shared.consensus.follower.commits.load(Ordering::Relaxed),
            idempotency_usage_thousandths: shared.store().idempotency_usage_thousandths(),
        }
    }

    /// Returns the problem while the disk is hung, too slow or short of space.
    pub fn disk_problem(&self) -> Option<DiskProblem> {
        self.shared.consensus.log.disk().problem()
    }

    /// Returns the [`Node::disk_problem`], unless a majority's disks are just as slow. Clients then
    /// gain nothing by moving to another node.
    pub fn disk_failure(&self) -> Option<DiskProblem> {
        self.shared.consensus.log.disk().failure()
    }

    /// Returns how long the fastest majority needs for a sync, rounded down to the sampling interval.
    pub fn majority_sync_time(&self) -> Duration {
        self.shared.consensus.timing().sync_time().bounded()
    }

    /// Returns the members that fall further behind this leader.
    pub fn slow_links(&self) -> Vec<SlowLink> {
        self.shared.peers.slow_links.lock().clone()
    }

    /// Returns the peers that respond to heartbeats but would get no entries from this node, by
    /// name and with the symptom.
    pub fn faulty_links(&self) -> Vec<(String, LinkFault)> {
        let links = self.shared.peers.monitor.faulty_links().into_iter();
        links
            .map(|(peer, fault)| (self.name_of(peer), fault))
            .collect()
    }

    /// Returns the names of the voters whose stalled replication keeps this leader from committing.
    pub fn blocking_voters(&self) -> Vec<String> {
        let voters = self.shared.peers.blocking_voters.lock().clone();
        voters.into_iter().map(|it| self.name_of(it)).collect()
    }

    /// Returns why this node's writes fail although it has a leader, if they do.
    pub fn write_problem(&self) -> Option<&'static str> {
        let consensus = &self.shared.consensus;
        let monitor = &self.shared.peers.monitor;
        let leader = consensus.election.leader()?;
        if !self.shared.peers.blocking_voters.lock().is_empty()
            || monitor.report(leader).is_some_and(|it| it.cannot_commit)
        {
            return Some("the leader's entries reach no majority");
        }
        // The link alone proves nothing, because small writes pass it.
        let is_stuck = monitor.faulty_links().contains_key(&leader)
            && monitor.has_stalled_within(consensus.timing().link_test_interval);
        is_stuck.then_some("writes do not pass the link to the leader")
    }

    fn name_of(&self, node: NodeId) -> String {
        let member = self.shared.consensus.replica.recorded_member(node);
        member.map_or_else(|| node.to_string(), |it| it.name)
    }

    /// Returns whether this node's index exceeds its budget, while a majority has more memory.
    pub fn is_short_of_memory(&self) -> bool {
        self.shared
            .consensus
            .election
            .fitness
            .is_short_of_memory
            .load(Ordering::Relaxed)
    }

    /// Returns whether this node has stopped following its leader for lack of memory.
    pub fn is_out_of_memory(&self) -> bool {
        self.shared.consensus.election.is_out_of_memory()
    }

    /// Returns whether `member` is known to have only its reserve of disk space left.
    pub fn is_short_of_space(&self, member: NodeId) -> bool {
        self.shared.capacity.is_short_of_space(member)
    }

    /// Sets whether a silent leader may be replaced before the election timeout, after a time
    /// derived from measured delays. That needs the consent of the leader and of a majority. It is
    /// off initially, and while the cluster has a `heartbeat` setting.
    pub fn set_adaptive_failover(&self, is_enabled: bool) {
        let detector = self.shared.consensus.election.detector();
        detector.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    /// Returns whether a peer reaches this node before the deadline, or there is no other voter.
    /// A linearizable read does not show this, because it uses only outgoing connections.
    pub async fn is_reachable(&self, deadline: Instant) -> bool {
        let shared = &self.shared;
        let demand = &self.shared.peers.monitor.demand;
        let membership = shared.consensus.replica.membership();
        let mut voters: Vec<NodeId> = membership.members.keys().copied().collect();
        voters.retain(|node| *node != shared.identity.node && membership.is_voter(*node));
        if voters.is_empty() {
            return true;
        }
        // A peer that does not know this request still sends its periodic probes.
        let ask = async {
            let _turn = demand.asking.acquire().await;
            let call = |node| {
                shared
                    .peers
                    .rpc
                    .call(node, kind::PROBE_NOW, Bytes::new(), deadline)
            };
            join_all(voters.into_iter().map(call)).await;
            std::future::pending::<bool>().await
        };
        tokio::select! {
            // Once a probe has arrived, there is no need to ask.
            biased;
            received = timeout_at(deadline, demand.received.notified()) => received.is_ok(),
            never = ask => never,
        }
    }
}
