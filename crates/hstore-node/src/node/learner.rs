//! Whether a learner serves clients, and how far behind it is (ADR 0034).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use tokio::time::{Instant, timeout, timeout_at};

use super::Node;
use crate::error::NodeError;
use crate::peer::{decode, encode, kind};
use crate::raft::Consensus;

/// How long open streams outlast the refusal of new requests. Moving them is expensive.
const STREAM_GRACE: Duration = Duration::from_secs(3);

impl Node {
    /// Returns the lag of the learners that have responded to the current leader, by node ID.
    pub async fn learner_lags(&self, deadline: Instant) -> Option<BTreeMap<u64, u64>> {
        let shared = &self.shared;
        let leader = shared
            .consensus
            .election
            .reported_state(&shared.peers.monitor)
            .leader?;
        let body = if leader == shared.identity.node {
            encode_lags(&shared.consensus)
        } else {
            let call = shared
                .peers
                .rpc
                .call(leader, kind::LEARNER_LAGS, Bytes::new(), deadline);
            call.await.ok()?
        };
        decode::<LagsWire>(&body).map(|wire| wire.lags)
    }

    /// Returns whether this node is a learner that serves only what etcd's learners do.
    pub fn is_passive_learner(&self) -> bool {
        !self.shared.config.serves_as_learner && self.is_learner()
    }

    /// Returns whether this node is a learner that serves clients, and not a joining voter.
    pub fn is_serving_learner(&self) -> bool {
        let shared = &self.shared;
        let config = &self.shared.config;
        config.serves_as_learner
            && self.is_learner()
            && (config.is_replica || shared.members.stays_learner(shared.identity.node))
    }

    /// Fails while this node is a learner that is catching up or cut off, or is out of memory.
    pub fn check_lag(&self) -> Result<(), NodeError> {
        if *self.shared.reads.is_behind.borrow() {
            return Err(self.behind());
        }
        Ok(())
    }

    /// Waits until [`Node::check_lag`] succeeds, or until the deadline.
    pub async fn await_lag(&self, deadline: Instant) {
        let mut is_behind = self.shared.reads.is_behind.subscribe();
        drop(timeout_at(deadline, is_behind.wait_for(|it| !it)).await);
    }

    /// Resolves once [`Node::check_lag`] has failed for so long that streams should move elsewhere.
    pub async fn fell_behind(&self) -> NodeError {
        let mut is_behind = self.shared.reads.is_behind.subscribe();
        loop {
            // This node owns the sender, so the channel stays open.
            drop(is_behind.wait_for(|it| *it).await);
            // Boxed, because every stream holds this future.
            let caught_up = Box::pin(timeout(STREAM_GRACE, is_behind.changed()));
            if caught_up.await.is_err() {
                return self.behind();
            }
        }
    }

    /// With this code, etcd's client sends even a write to another endpoint.
    fn behind(&self) -> NodeError {
        let reason = if self.shared.consensus.election.is_out_of_memory() {
            "this member has too little memory for the cluster's keys; use another one"
        } else {
            "this learner is catching up, or cannot reach a leader"
        };
        NodeError::refused(ErrorCode::NotForLearners, reason.to_owned())
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct LagsWire {
    #[prost(btree_map = "uint64, uint64", tag = "1")]
    lags: BTreeMap<u64, u64>,
}

pub(super) fn encode_lags(consensus: &Consensus) -> Bytes {
    let membership = consensus.replica.membership();
    let learners = membership
        .members
        .keys()
        .filter(|it| !membership.is_voter(**it));
    let lags = learners.filter_map(|it| Some((it.0, consensus.replica.replication_lag(*it)?)));
    encode(&LagsWire {
        lags: lags.collect(),
    })
}
