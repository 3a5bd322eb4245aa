//! Finds the links that carry probes, but would not carry entries: those that lose large packets,
//! or over which no new connection opens. It finds them before a failover depends on them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use hstore_core::id::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::stall::PROGRESS_BYTES_MIN;
use crate::peer::{LinkFault, Monitor, RpcClient, kind, test_link};
use crate::raft::{Consensus, Quorum as _};

/// The round trips that a test may take in addition to its usual limit. A saturated link has long
/// ones, and loses packets of any size.
const SLOW_ROUND_TRIPS: u32 = 10;

pub(crate) struct LinkCheck {
    pub(crate) consensus: Consensus,
    pub(crate) monitor: Monitor,
    pub(crate) rpc: RpcClient,
}

impl LinkCheck {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let timing = self.consensus.timing();
        loop {
            // The end of a fault should show soon.
            let interval = if self.monitor.faulty_links().is_empty() {
                timing.link_test_interval
            } else {
                timing.lease
            };
            let _elapsed = timeout(interval, self.monitor.demand.stalled.notified()).await;
            join_all(self.targets().into_iter().map(|peer| self.check(peer))).await;
            sleep(timing.lease).await;
        }
    }

    /// Returns the peers that respond and are voters, are behind, or were faulty. A learner has no
    /// part in a failover, and a cluster may have many, so it tests no link by itself.
    fn targets(&self) -> BTreeSet<NodeId> {
        let membership = self.consensus.replica.membership();
        let mut targets: BTreeSet<NodeId> = self.monitor.faulty_links().into_keys().collect();
        if membership.is_voter(self.consensus.node()) {
            targets.extend(membership.members.keys().filter(|peer| {
                let report = self.monitor.report(**peer);
                report.is_some_and(|it| membership.is_voter(**peer) || !it.is_caught_up)
            }));
        }
        targets
    }

    /// Returns whether a test could only add to the queue of a thin link. No failover relies on a
    /// peer that is behind, so only its leader tests it, and only if it receives nothing.
    async fn is_catching_up(&self, peer: NodeId) -> bool {
        let is_behind = self.monitor.report(peer).is_some_and(|it| !it.is_caught_up);
        if !is_behind || self.monitor.faulty_links().contains_key(&peer) {
            return false;
        }
        if !self.consensus.election.is_leader() {
            return true;
        }
        let before = self.rpc.delivered_bytes(peer);
        sleep(self.consensus.timing().voter_stall).await;
        self.rpc.delivered_bytes(peer).abs_diff(before) >= PROGRESS_BYTES_MIN
    }

    async fn check(&self, peer: NodeId) {
        if self.is_catching_up(peer).await {
            return;
        }
        let timing = self.consensus.timing();
        let started_at = Instant::now();
        let limit = timing.append + SLOW_ROUND_TRIPS * self.monitor.loaded_round_trip(peer);
        let delivered_bytes = self.rpc.delivered_bytes(peer);
        // One lost packet can delay a test by seconds, so a second test starts beside a slow one.
        let attempt = |delay| {
            Box::pin(async move {
                sleep(delay).await;
                test_link(self.rpc.directory(), peer, kind::PING, limit).await
            })
        };
        let attempts = [Duration::ZERO, timing.election].map(attempt);
        let mut fault = select_ok(attempts).await.err();
        // Receipts for fragments prove that large packets arrive.
        if self.rpc.delivered_bytes(peer).abs_diff(delivered_bytes) >= PROGRESS_BYTES_MIN {
            fault.take_if(|it| *it == LinkFault::LargePackets);
        }
        if self
            .monitor
            .record_link_test(peer, started_at, fault.clone())
        {
            let name = self
                .consensus
                .replica
                .recorded_member(peer)
                .unwrap_or_default()
                .name;
            if let Some(fault) = fault {
                tracing::warn!(%peer, name, %fault, "the link to a peer carries heartbeats, but not entries; check its MTU and firewalls");
            } else {
                tracing::info!(%peer, name, "the link to a peer carries entries again");
            }
        }
    }
}

/// Decides whether this node could replicate to no majority, from the tests at both ends of its links.
pub(super) fn update_fitness(consensus: &Consensus, monitor: &Monitor) {
    let own = consensus.node();
    let outbound = monitor.faulty_links();
    let is_intact = |peer| {
        let is_inbound_faulty = monitor
            .report(peer)
            .is_some_and(|it| it.faulty_links.contains(&own.0));
        !outbound.contains_key(&peer) && !is_inbound_faulty
    };
    let membership = consensus.replica.membership();
    let is_poorly_linked = membership.is_voter(own) && !membership.is_quorum(is_intact);
    consensus
        .election
        .fitness
        .is_poorly_linked
        .store(is_poorly_linked, Ordering::Relaxed);
}
