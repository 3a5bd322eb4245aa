//! Measures whether the leader's entries reach the voters, which heartbeats do not show. A leader
//! that cannot commit gives way if the others can do without it (ADR 0007).
//!
//! Invariants:
//! - A voter that is slow, but receives data, has not stalled.
//! - Time is counted in samples, so a paused process blames no link.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Fuse, FusedFuture as _, FutureExt as _};
use hstore_core::id::{NodeId, Term};

use crate::membership::successor::Reason;
use crate::membership::transfer::Transfers;
use crate::peer::{Monitor, RpcClient};
use crate::raft::{Consensus, Quorum as _};
use crate::sync::Mutex;

/// Fewer bytes are no progress: the header of an append may arrive at every attempt to send it.
pub(super) const PROGRESS_BYTES_MIN: u64 = 4 << 10;

pub(crate) struct StallCheck {
    pub(crate) consensus: Consensus,
    pub(crate) monitor: Monitor,
    pub(crate) rpc: RpcClient,
    pub(crate) transfers: Transfers,
    /// The voters for which the commit has been waiting for too long, if it has.
    pub(crate) blocking_voters: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl StallCheck {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let mut changes = self.consensus.replica.changes();
        loop {
            if !self.consensus.election.is_leader() {
                changes.next().await;
                continue;
            }
            self.watch_term(self.consensus.replica.term()).await;
            self.consensus.replication.set_replication_stalled(false);
            self.blocking_voters.lock().clear();
        }
    }

    async fn watch_term(&self, term: Term) {
        let consensus = &self.consensus;
        let timing = self.consensus.timing();
        let mut voters = BTreeMap::<NodeId, Progress>::new();
        let mut giving_way = Box::pin(Fuse::terminated());
        let mut retry_in = Duration::ZERO;
        while consensus.election.is_leader() && consensus.replica.term() == term {
            tokio::select! {
                // Sampling continues while a successor is tested.
                biased;
                _result = &mut giving_way => retry_in = timing.lease,
                () = timing.tick(timing.leader_check) => {}
            }
            retry_in = retry_in.saturating_sub(timing.leader_check);
            let membership = consensus.replica.membership();
            let last = consensus.replica.last_index();
            voters.retain(|node, _| membership.is_voter(*node));
            for (node, matched) in consensus.replica.matched_indexes() {
                if node != consensus.node() && membership.is_voter(node) {
                    let position = Position {
                        matched,
                        delivered_bytes: self.rpc.delivered_bytes(node),
                    };
                    voters
                        .entry(node)
                        .or_default()
                        .sample(position, last.0, timing.leader_check);
                }
            }
            let stalled_for = |limit| -> BTreeSet<NodeId> {
                let limit = timing.with_sync(limit);
                let stalled = voters.iter().filter(|(_, it)| it.stalled_for >= limit);
                stalled.map(|(node, _)| *node).collect()
            };
            let is_stalled = stalled_for(timing.voter_stall)
                .iter()
                .any(|it| consensus.replica.is_responsive(*it));
            if consensus.replication.set_replication_stalled(is_stalled) && is_stalled {
                self.monitor.record_stall();
            }
            let mut blocking = stalled_for(timing.commit_stall);
            if membership.is_quorum(|it| !blocking.contains(&it)) {
                blocking.clear();
                // An election would now only interrupt the writes.
                giving_way.set(Fuse::terminated());
            } else if giving_way.is_terminated() && retry_in.is_zero() {
                giving_way.set(self.transfers.hand_over(Reason::Stalled).fuse());
            }
            *self.blocking_voters.lock() = blocking;
        }
    }
}

/// How far replication to a voter has come.
#[derive(Clone, Copy, Default)]
struct Position {
    matched: u64,
    delivered_bytes: u64,
}

#[derive(Default)]
struct Progress {
    /// Its position when it last made progress or lacked nothing.
    position: Position,
    stalled_for: Duration,
}

impl Progress {
    fn sample(&mut self, position: Position, last_index: u64, interval: Duration) {
        let has_advanced = position.matched > self.position.matched
            || position
                .delivered_bytes
                .abs_diff(self.position.delivered_bytes)
                >= PROGRESS_BYTES_MIN;
        if has_advanced || position.matched >= last_index {
            self.position = position;
            self.stalled_for = Duration::ZERO;
        } else {
            self.stalled_for += interval;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_voter_that_lacks_entries_and_receives_nothing_has_stalled() {
        let mut progress = Progress::default();
        for (case, matched, delivered_bytes, last_index, seconds) in [
            ("idle", 5, 0, 5, 0),
            ("still idle", 5, 0, 5, 0),
            ("a new entry", 5, 0, 6, 1),
            ("only its header", 5, 60, 6, 2),
            ("a thin link", 5, 5_000, 6, 0),
            ("no further fragment", 5, 5_000, 9, 1),
            ("behind, but advancing", 6, 5_000, 9, 0),
        ] {
            let position = Position {
                matched,
                delivered_bytes,
            };
            progress.sample(position, last_index, Duration::from_secs(1));
            assert_eq!(progress.stalled_for.as_secs(), seconds, "{case}");
        }
    }
}
