//! Obtains read indexes from the leader, once this follower has verified that it has its history.
//!
//! Raft assumes that equal log IDs mean equal entries. Voters that are restored from copies can
//! elect the same leader in the same term again, and then reuse IDs. A follower therefore compares
//! state hashes once with each leader, at an entry that follows all those that it had before.
//!
//! Invariant: a hash fences a follower only if a majority of the voters has it. One faulty leader
//! cannot fence the others.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use hstore_core::id::{LogId, LogIndex, NodeId};
use hstore_core::injected_bugs::Bug;
use tokio::time::{Instant, sleep, timeout};

use super::confirm::Confirmer;
use crate::damage::Cause;
use crate::error::NodeError;
use crate::peer::wire::{HistoryWire, IndexWire, ReadIndexRequest, ReadIndexResponse};
use crate::peer::{Rejection, RpcClient, decode, decode_request, encode, kind};
use crate::raft::{Consensus, Quorum as _, ReadIndex};
use crate::sync::Mutex;

/// Obtains read indexes from the leader.
pub(super) struct LeaderClient {
    consensus: Consensus,
    rpc: RpcClient,
    /// The term and the process of the last leader whose history matched.
    verified: Mutex<(u64, u64)>,
}

impl LeaderClient {
    pub(super) fn new(consensus: Consensus, rpc: RpcClient) -> LeaderClient {
        LeaderClient {
            consensus,
            rpc,
            verified: Mutex::default(),
        }
    }

    /// Returns a read index that is valid for this replica. The first one of a leader also waits,
    /// without a deadline, until it is applied.
    pub(super) async fn read_index(
        &self,
        confirmer: &Confirmer,
        leader: NodeId,
        deadline: Instant,
    ) -> Option<ReadIndex> {
        let consensus = &self.consensus;
        let last = consensus.log.last_log_id();
        let (verified_term, process) = *self.verified.lock();
        let request = |term, witnesses| {
            encode(&ReadIndexRequest {
                term,
                last_index: last.map(|id| id.index.0),
                verified_process: (verified_term == term).then_some(process),
                witnesses,
            })
        };
        let (term, response) = confirmer
            .call_leader(leader, kind::READ_INDEX, request, deadline)
            .await?;
        let ReadIndexResponse {
            index,
            history,
            uncommitted_of,
        } = decode(&response)?;
        if let Some((history, last)) = history.zip(last)
            && !Bug::HistoryNotCompared.is_enabled()
        {
            Box::pin(self.verify(leader, history, last)).await?;
            *self.verified.lock() = (term, history.process);
        }
        // A read index is in the leader's term. If an older entry is applied there, this replica has
        // diverged, and the leader's next append fences it.
        let applied = consensus.apply.applied().borrow().last;
        let has_diverged = applied.is_some_and(|id| id.index.0 >= index && id.term.0 < term);
        (!has_diverged && !consensus.replica.is_fenced()).then_some(ReadIndex {
            index: LogIndex(index),
            uncommitted_of: uncommitted_of.map(Into::into),
        })
    }

    /// Succeeds if this replica, whose log ended at `last`, has the cluster's history.
    async fn verify(&self, leader: NodeId, theirs: HistoryWire, last: LogId) -> Option<()> {
        let consensus = &self.consensus;
        let index = LogIndex(theirs.index);
        // A leader never loses its own entries, and it has applied those that it has up to `last`.
        if (last.term.0, last.leader.0) == (theirs.term, theirs.leader) && index < last.index {
            consensus
                .replica
                .fence
                .raise(Cause::OtherHistory(last.index));
            return None;
        }
        let own = hash_at(consensus, index).await?;
        if own == theirs.state_hash {
            return Some(());
        }
        let membership = consensus.replica.membership();
        let lease = consensus.timing().lease;
        let mut hashes = BTreeMap::from([(consensus.node(), own), (leader, theirs.state_hash)]);
        let others = membership
            .voters
            .iter()
            .flatten()
            .filter(|it| !hashes.contains_key(it));
        let calls = others.map(|voter| self.ask_hash(*voter, index));
        let responses = join_all(calls).await;
        hashes.extend(responses.into_iter().flatten());
        let has_majority = |hash| membership.is_quorum(|it| hashes.get(&it) == Some(&hash));
        if has_majority(theirs.state_hash) {
            consensus.replica.fence.raise(Cause::OtherHistory(index));
            return None;
        }
        tracing::error!(%leader, %index, "the leader's history differs from this node's");
        // The scrub replaces a leader that is outvoted, and otherwise reports the dispute.
        let scrub = self
            .rpc
            .call(leader, kind::SCRUB, Bytes::new(), Instant::now() + lease);
        let _missed = scrub.await;
        if has_majority(own) {
            return Some(());
        }
        sleep(lease).await;
        None
    }

    async fn ask_hash(&self, voter: NodeId, index: LogIndex) -> Option<(NodeId, u64)> {
        let deadline = Instant::now() + self.consensus.timing().read_round;
        let request = encode(&IndexWire { index: index.0 });
        let response = self
            .rpc
            .call(voter, kind::STATE_HASH, request, deadline)
            .await;
        Some((voter, decode(&response.ok()?)?))
    }
}

/// Waits until `index` is applied. Returns `None` if its hash is no longer known.
async fn hash_at(consensus: &Consensus, index: LogIndex) -> Option<u64> {
    consensus
        .apply
        .applied()
        .wait_for(|it| it.index() >= index)
        .await
        .ok()?;
    consensus.store().state_hash_at(index)
}

/// Describes the leader's history, up to `index` at least.
pub(crate) async fn describe(
    consensus: &Consensus,
    process: u64,
    index: LogIndex,
) -> Result<HistoryWire, NodeError> {
    let applying = timeout(consensus.timing().lease, hash_at(consensus, index));
    applying.await.map_err(|_elapsed| NodeError::Timeout)?;
    let last = consensus
        .apply
        .applied()
        .borrow()
        .last
        .filter(|id| id.index >= index);
    let last = last.ok_or(NodeError::ShuttingDown)?;
    Ok(HistoryWire {
        process,
        term: last.term.0,
        leader: last.leader.0,
        index: last.index.0,
        state_hash: consensus
            .store()
            .state_hash_at(last.index)
            .ok_or(NodeError::Timeout)?,
    })
}

/// Handles a peer's request for the state hash at an index.
pub(crate) async fn respond_with_hash(
    consensus: &Consensus,
    body: &Bytes,
) -> Result<Bytes, Rejection> {
    let IndexWire { index } = decode_request(body)?;
    let hash = timeout(
        consensus.timing().lease,
        hash_at(consensus, LogIndex(index)),
    )
    .await;
    Ok(encode(&hash.ok().flatten().ok_or(NodeError::Timeout)?))
}
