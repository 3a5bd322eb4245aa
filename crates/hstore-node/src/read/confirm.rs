//! Confirms the leader for reads and renewals, in one round trip from any node (ADR 0005).
//!
//! The node that serves the client asks the nearest voters which leader they follow. These are its
//! *witnesses*. At the same time it sends its request to the leader, which responds at once if the
//! two of them and the witnesses are a quorum.
//!
//! Invariants:
//! - Every node counted toward the quorum followed this leader, in this term, after the call began.
//! - The leader's membership decides what is a quorum.
//! - Times only choose whom to ask.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hstore_core::id::NodeId;
use hstore_core::injected_bugs::Bug;
use hstore_core::version::ClusterVersion;
use tokio::time::{Instant, timeout, timeout_at};

use crate::peer::wire::TermResponse;
use crate::peer::{RpcClient, decode, encode, kind};
use crate::raft::{Consensus, ReadIndex, View};
use crate::sync::Mutex;

/// Added to twice the expected time, after which the witnesses are late.
const LATE_MARGIN: Duration = Duration::from_millis(1);

pub(crate) struct Confirmer {
    consensus: Consensus,
    rpc: RpcClient,
    /// The voters that were late and have not confirmed a round since.
    late: Mutex<BTreeSet<NodeId>>,
    /// The duration of the last round that witnesses confirmed.
    latency: Mutex<Duration>,
}

/// The voters to ask in one round.
#[derive(Default)]
struct Selection {
    /// The voters that complete a quorum with this node and the leader.
    witnesses: Vec<NodeId>,
    /// The witnesses, and any nearer voters that were late or have never responded.
    asked: Vec<NodeId>,
    /// The time after which the fallback starts.
    timeout: Duration,
}

impl Confirmer {
    pub(crate) fn new(consensus: Consensus, rpc: RpcClient) -> Confirmer {
        Confirmer {
            consensus,
            rpc,
            late: Mutex::default(),
            latency: Mutex::default(),
        }
    }

    /// Returns a confirmed read index on the leader.
    pub(super) async fn read_index(&self, deadline: Instant) -> Option<ReadIndex> {
        let fallback = || async {
            timeout_at(
                deadline,
                self.consensus.replication.read_index_by_heartbeats(),
            )
            .await
            .ok()?
        };
        let view = timeout_at(deadline, self.consensus.replication.view())
            .await
            .ok()??;
        if view.index.is_none() {
            return Box::pin(fallback()).await;
        }
        if view.is_quorum(&[view.leader.node]) {
            return view.index;
        }
        let selection = self.select(&view);
        let round = async {
            let is_complete = |confirmed: &[NodeId]| view.is_quorum(confirmed);
            // The index was taken before the poll. If a quorum still follows this leader afterward,
            // no later leader had committed anything when the read began.
            let is_confirmed = self.poll(&view, &selection, is_complete, deadline).await;
            if is_confirmed { view.index } else { None }
        };
        self.with_fallback(&selection, round, fallback).await
    }

    /// Sends a request to the leader, and returns the response once the leader is confirmed.
    ///
    /// `request` encodes the arguments of the leader's [`Self::index_for`]: this node's term, or 0,
    /// and its witnesses. The leader may receive the request twice.
    pub(crate) async fn call_leader(
        &self,
        leader: NodeId,
        kind: u32,
        request: impl Fn(u64, Vec<u64>) -> Bytes,
        deadline: Instant,
    ) -> Option<(u64, Bytes)> {
        let view = self
            .consensus
            .replication
            .follower_view()
            .filter(|it| it.leader.node == leader);
        let term = view.as_ref().map_or(0, |it| it.leader.term.0);
        let call = |witnesses: &[NodeId]| {
            let body = request(term, witnesses.iter().map(|it| it.0).collect());
            async move {
                Some((
                    term,
                    self.rpc.call(leader, kind, body, deadline).await.ok()?,
                ))
            }
        };
        // Below this version, the leader may be of a release that does not know witnesses, and that
        // no probe has exposed yet.
        let needs_witnesses = |view: &View| {
            !view.is_quorum(&[self.consensus.node(), leader])
                && self.consensus.store().cluster_version() >= ClusterVersion::MINIMUM
        };
        let Some(view) = view.filter(needs_witnesses) else {
            return call(&[]).await;
        };
        let selection = self.select(&view);
        // The leader counts on all of them, and its membership may differ from this one.
        let is_complete = |confirmed: &[NodeId]| {
            selection.witnesses.iter().all(|it| confirmed.contains(it))
                || Bug::WitnessesNotAwaited.is_enabled()
        };
        let both = async {
            let polling = self.poll(&view, &selection, is_complete, deadline);
            let (response, is_confirmed) = futures::join!(call(&selection.witnesses), polling);
            // The leader has only assumed that the witnesses follow it.
            if is_confirmed { response } else { None }
        };
        Box::pin(self.with_fallback(&selection, both, || call(&[]))).await
    }

    /// Returns the read index for a request from [`Self::call_leader`], or `None` if this node must
    /// confirm its leadership itself.
    pub(crate) async fn index_for(
        &self,
        from: NodeId,
        term: u64,
        witnesses: &[u64],
    ) -> Option<ReadIndex> {
        let view = self.consensus.replication.view().await?;
        let witnesses = witnesses.iter().copied().map(NodeId);
        let nodes: Vec<_> = witnesses.chain([from, self.consensus.node()]).collect();
        // The caller followed this term when it asked, and uses the index only if its witnesses do too.
        if view.leader.term.0 != term || !view.is_quorum(&nodes) {
            return None;
        }
        view.index
    }

    /// Responds as a witness.
    pub(crate) fn report_leader(&self, to: NodeId) -> Bytes {
        let leader = self
            .consensus
            .replication
            .follower_view()
            .map(|it| it.leader);
        encode(&TermResponse {
            term: leader.filter(|it| it.node == to).map_or(0, |it| it.term.0),
            leader: leader.map(Into::into),
        })
    }

    /// Selects the nearest voters that complete a quorum.
    fn select(&self, view: &View) -> Selection {
        let mut selection = Selection::default();
        let mut quorum = vec![self.consensus.node(), view.leader.node];
        let others = view.voters().filter(|it| !quorum.contains(it));
        let mut others: Vec<_> = others.map(|it| (self.rpc.round_trip(it), it)).collect();
        others.sort_by_key(|(round_trip, _voter)| round_trip.unwrap_or(Duration::MAX));
        let mut late = self.late.lock();
        late.retain(|node| others.iter().any(|(_, voter)| voter == node));
        for (round_trip, voter) in others {
            selection.asked.push(voter);
            if let Some(round_trip) = round_trip
                && !late.contains(&voter)
            {
                selection.witnesses.push(voter);
                quorum.push(voter);
                if view.is_quorum(&quorum) {
                    let to_leader = self.rpc.round_trip(view.leader.node).unwrap_or(round_trip);
                    // A much nearer leader may be faster by itself, so the fallback is not delayed.
                    if round_trip <= 2 * to_leader + LATE_MARGIN {
                        selection.timeout =
                            2 * round_trip.max(to_leader).max(*self.latency.lock()) + LATE_MARGIN;
                    }
                    return selection;
                }
            }
        }
        // Too few voters respond to this node. Ask them all, and do not delay the fallback.
        selection.witnesses.clone_from(&selection.asked);
        selection
    }

    /// Asks the selected voters until the nodes that follow the leader satisfy `is_complete`.
    /// Returns false if they never do.
    async fn poll(
        &self,
        view: &View,
        selection: &Selection,
        is_complete: impl Fn(&[NodeId]) -> bool,
        deadline: Instant,
    ) -> bool {
        let ask = |voter: NodeId| async move {
            let call = self
                .rpc
                .call(voter, kind::FOLLOWER_TERM, Bytes::new(), deadline);
            let TermResponse { term, leader } = decode(&call.await.ok()?)?;
            let follows_this_node =
                view.leader.node == self.consensus.node() && term == view.leader.term.0;
            (follows_this_node || leader == Some(view.leader.into())).then_some(voter)
        };
        let mut calls: FuturesUnordered<_> = selection.asked.iter().copied().map(ask).collect();
        let mut confirmed = vec![self.consensus.node(), view.leader.node];
        while !is_complete(&confirmed) {
            let Some(response) = calls.next().await else {
                return false;
            };
            if let Some(voter) = response {
                self.late.lock().remove(&voter);
                confirmed.push(voter);
            }
        }
        true
    }

    /// Runs `round`, and also `fallback` once that fails or is late. Returns the first success.
    async fn with_fallback<T, F: Future<Output = Option<T>>>(
        &self,
        selection: &Selection,
        round: impl Future<Output = Option<T>>,
        fallback: impl FnOnce() -> F,
    ) -> Option<T> {
        let started_at = Instant::now();
        let mut round = pin!(async {
            round
                .await
                .inspect(|_| *self.latency.lock() = started_at.elapsed())
        });
        let is_running = match timeout(selection.timeout, &mut round).await {
            Ok(Some(output)) => return Some(output),
            result => result.is_err(),
        };
        if !selection.timeout.is_zero() {
            self.late.lock().extend(&selection.witnesses);
        }
        tokio::select! {
            // Either result is valid. A failed fallback ends the round, which is then repeated.
            biased;
            Some(output) = round, if is_running => Some(output),
            output = Box::pin(fallback()) => output,
        }
    }
}
