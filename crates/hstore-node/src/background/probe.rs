//! Probes peers periodically, feeds the results to the monitor and logs reachability changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hstore_core::id::NodeId;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

use super::link_check::update_fitness;
use crate::capacity::Capacity;
use crate::membership::prober::Prober;
use crate::peer::{CallError, MESH_VOTERS_MAX, Monitor, Report};
use crate::raft::Consensus;
use crate::status::LeaderState;

pub(crate) struct Probes {
    pub(crate) consensus: Consensus,
    pub(crate) monitor: Monitor,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) prober: Arc<Prober>,
}

impl Probes {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let mut changes = self.consensus.replica.changes();
        let mut probes = FuturesUnordered::new();
        let mut in_flight = BTreeSet::new();
        let mut unreachable = BTreeSet::new();
        let mut sync_time = Duration::ZERO;
        let mut due = Instant::now();
        loop {
            let now = Instant::now();
            if now >= due {
                let timing = self.consensus.timing();
                due = timing.next_tick(timing.probe_interval);
                let state = self.consensus.election.leader_state();
                self.consensus.cluster_clock().set_voters(&state.membership);
                let targets = targets(self.consensus.node(), &state);
                self.monitor.track(&targets);
                self.prober.rpc.directory().retain_outdated(&targets);
                update_fitness(&self.consensus, &self.monitor);
                self.consensus.election.compare_sync_times(
                    &state.membership,
                    &self.monitor,
                    &mut sync_time,
                );
                unreachable.retain(|peer| targets.contains(peer));
                for peer in targets.into_iter().filter(|peer| in_flight.insert(*peer)) {
                    probes.push(self.probe(peer, now));
                }
            }
            tokio::select! {
                // Results first: they free the peer for its next probe.
                biased;
                Some((peer, sent, result)) = probes.next() => {
                    in_flight.remove(&peer);
                    self.record(peer, sent, result, &mut unreachable).await;
                }
                () = changes.next() => due = now,
                () = self.monitor.demand.requested.notified() => due = now,
                () = sleep_until(due) => {}
            }
        }
    }

    async fn probe(
        &self,
        peer: NodeId,
        sent: Instant,
    ) -> (NodeId, Instant, Result<Report, CallError>) {
        let clock = self.consensus.cluster_clock();
        let sent_us = clock.steady_us();
        let result = self.prober.probe(peer).await;
        if let Ok(report) = &result {
            clock.record(peer, sent_us, report.clock);
        }
        (peer, sent, result)
    }

    async fn record(
        &self,
        peer: NodeId,
        sent: Instant,
        result: Result<Report, CallError>,
        unreachable: &mut BTreeSet<NodeId>,
    ) {
        let result = match result {
            Ok(report) if report.is_fenced => Err("it lost data and is being replaced".to_owned()),
            result => result.map_err(|error| error.to_string()),
        };
        if let Ok(report) = &result {
            if report.space.is_short {
                self.capacity.changed.notify_one();
            }
            let is_adaptive = !report.needs_full_timeout;
            self.consensus
                .election
                .record_probe(peer, sent.elapsed(), is_adaptive);
        }
        let error = result.as_ref().err().cloned();
        self.monitor.record_outbound(peer, sent, result.ok());
        let member = || {
            self.consensus
                .replica
                .recorded_member(peer)
                .unwrap_or_default()
        };
        if let Some(error) = error {
            if self.monitor.is_unreachable(peer) && unreachable.insert(peer) {
                let name = member().name;
                let address = member().peer_address;
                tracing::warn!(%peer, name, address, error, "peer is unreachable");
            }
        } else if unreachable.remove(&peer) {
            tracing::info!(%peer, name = member().name, "peer is reachable again");
            self.consensus.replication.resume_replication(peer).await;
        }
    }
}

fn targets(node: NodeId, state: &LeaderState) -> BTreeSet<NodeId> {
    let membership = &state.membership;
    let is_small = membership
        .voters
        .iter()
        .all(|voters| voters.len() <= MESH_VOTERS_MAX);
    let is_target = |peer: &NodeId| {
        let pair = [node, *peer];
        let in_mesh = is_small && pair.iter().all(|node| membership.is_voter(*node));
        *peer != node && (in_mesh || state.leader.is_some_and(|leader| pair.contains(&leader)))
    };
    let members = membership.members.keys().copied();
    members.filter(is_target).collect()
}
