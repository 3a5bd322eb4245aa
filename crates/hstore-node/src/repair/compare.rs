//! Compares this replica's hashes with those of the voters.
//!
//! A node asks one voter first, and all of them only if that does not confirm its hashes. A scrub
//! of an intact cluster thus hashes each store about twice, whatever the size of the cluster.
//!
//! Invariant: a replica is outvoted only by a majority of all voters, whose members agree with each
//! other and each differ from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all};
use hstore_core::error::ErrorCode;
use hstore_core::id::{NodeId, Revision};
use hstore_storage::scrub::STEP_BYTES;
use hstore_storage::store::HashWalk;
use tokio::time::{Instant, timeout};

use super::Obstacle;
use super::context::Context;
use crate::peer::{Rejection, decode, decode_request, encode, kind};

/// How long a replica may take to apply the entry at which hashes are compared.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Hashing is rate-limited and can take long. A failed peer ends the call much earlier.
const HASH_TIMEOUT: Duration = Duration::from_hours(12);

/// The number of rounds with all voters. A concurrent compaction makes hashes incomparable.
const ROUNDS_MAX: usize = 2;

/// Requests a [`Digest`] of the history up to `revision`, which the entry `index` has reached.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct DigestRequest {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(int64, tag = "2")]
    revision: i64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Digest {
    /// The hash of the records from `compacted` to the requested revision.
    #[prost(fixed32, tag = "1")]
    key_hash: u32,
    #[prost(int64, tag = "2")]
    compacted: i64,
    /// The running hash of the entries up to `applied`.
    #[prost(fixed64, tag = "3")]
    state_hash: u64,
    #[prost(uint64, tag = "4")]
    applied: u64,
}

impl Digest {
    /// Returns whether two replicas have the same data, or `None` if that is unknown.
    fn matches(&self, other: &Digest) -> Option<bool> {
        if self.applied == other.applied && self.state_hash != other.state_hash {
            return Some(false);
        }
        (self.compacted == other.compacted).then_some(self.key_hash == other.key_hash)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// No other voter exists, or this replica matches those that count.
    Consistent,
    /// These voters are a majority with the same data, which this replica does not have.
    Outvoted(BTreeSet<NodeId>),
    /// These voters differ from this replica, but neither side is known to be a majority.
    Disputed(BTreeSet<NodeId>),
}

/// Compares this replica with the voters. If its store is unreadable, it differs from all of them.
pub(super) async fn compare(context: &Context, is_readable: bool) -> Result<Verdict, Obstacle> {
    let node = context.consensus.node();
    let voters = voters(context)?;
    let before = voters.range(..node);
    let after = voters.range(node..);
    let others: Vec<NodeId> = after
        .chain(before)
        .copied()
        .filter(|it| *it != node)
        .collect();
    if others.is_empty() {
        return Ok(Verdict::Consistent);
    }
    context
        .barrier
        .caught_up(Instant::now() + CATCH_UP_TIMEOUT)
        .await?;
    if is_readable {
        let (own, mut next) = collect(context, &others[..1], true).await?;
        if next
            .pop_first()
            .zip(own)
            .and_then(|((_, next), own)| own.matches(&next))
            == Some(true)
        {
            return Ok(Verdict::Consistent);
        }
    }
    for _ in 0..ROUNDS_MAX {
        let (own, digests) = collect(context, &others, is_readable).await?;
        if let Some(verdict) = decide(own, &digests, voters.contains(&node), voters.len()) {
            return Ok(verdict);
        }
    }
    Err(Obstacle::NoComparableHash)
}

/// Returns the voters, unless they are being changed.
pub(super) fn voters(context: &Context) -> Result<BTreeSet<NodeId>, Obstacle> {
    match <[_; 1]>::try_from(context.consensus.replica.membership().voters) {
        Ok([voters]) => Ok(voters),
        Err(_joint) => Err(Obstacle::MembershipChanging),
    }
}

/// Returns this replica's digest, if it is readable, and those of the peers that respond.
async fn collect(
    context: &Context,
    peers: &[NodeId],
    is_readable: bool,
) -> Result<(Option<Digest>, BTreeMap<NodeId, Digest>), Obstacle> {
    let stats = context.consensus.store().stats();
    let request = DigestRequest {
        index: stats.applied.map_or(0, |id| id.index.0),
        revision: stats.revision.0,
    };
    let deadline = Instant::now() + HASH_TIMEOUT;
    let calls = peers.iter().map(|&peer| async move {
        let call = context
            .rpc
            .call(peer, kind::DIGEST, encode(&request), deadline);
        let response = call.await.inspect_err(|error| {
            tracing::info!(%peer, %error, "a peer did not return its hashes");
        });
        Some((peer, decode(&response.ok()?)?))
    });
    let own = async {
        if !is_readable {
            return Ok(None);
        }
        let count = |bytes| context.state.count_verified(bytes);
        digest(context, request, count).await.map(Some)
    };
    let (own, digests) = join(own, join_all(calls)).await;
    Ok((own?, digests.into_iter().flatten().collect()))
}

/// Judges this replica by the digests of other voters. Returns `None` if none is comparable.
fn decide(
    own: Option<Digest>,
    digests: &BTreeMap<NodeId, Digest>,
    is_voter: bool,
    voters: usize,
) -> Option<Verdict> {
    let select = |is_match: bool| -> BTreeSet<NodeId> {
        let matches = |other| own.map_or(Some(false), |own| own.matches(other));
        let selected = digests
            .iter()
            .filter(|(_, it)| matches(it) == Some(is_match));
        selected.map(|(node, _)| *node).collect()
    };
    let same = select(true);
    let different = select(false);
    let agree = |a: &NodeId, b: &NodeId| digests[a].matches(&digests[b]) == Some(true);
    for first in &different {
        let group = different.iter().filter(|other| agree(first, other));
        let group: BTreeSet<NodeId> = group.copied().collect();
        if group.len() > voters / 2 && group.iter().all(|a| group.iter().all(|b| agree(a, b))) {
            return Some(Verdict::Outvoted(group));
        }
    }
    let is_in_majority = same.len() + usize::from(is_voter) > voters / 2;
    if !different.is_empty() && !is_in_majority {
        return Some(Verdict::Disputed(different));
    }
    (!same.is_empty()).then_some(Verdict::Consistent)
}

/// Handles a peer's request for a digest.
pub(crate) async fn respond_with_digest(
    context: &Context,
    body: &Bytes,
) -> Result<Bytes, Rejection> {
    let request = decode_request(body)?;
    let permit = context.state.peer_hashes.try_acquire();
    let busy = |_full| Rejection::new(ErrorCode::Overloaded, "too many hashes are being computed");
    let _permit = permit.map_err(busy)?;
    match digest(context, request, |_bytes| {}).await {
        Ok(digest) => Ok(encode(&digest)),
        Err(reason) => Err(Rejection::new(ErrorCode::Internal, reason.to_string())),
    }
}

/// Hashes the store at the configured rate.
async fn digest(
    context: &Context,
    request: DigestRequest,
    on_progress: impl Fn(u64),
) -> Result<Digest, Obstacle> {
    let mut applied = context.consensus.apply.applied();
    let reached = applied.wait_for(|applied| applied.index().0 >= request.index);
    if !matches!(timeout(CATCH_UP_TIMEOUT, reached).await, Ok(Ok(_))) {
        return Err(Obstacle::Lagging);
    }
    let stats = context.consensus.store().stats();
    // A lower revision is itself a divergence, which shows in the hash.
    let revision = stats.revision.min(Revision(request.revision));
    let mut walk = HashWalk::begin(context.consensus.store().clone(), revision)??;
    loop {
        if needs_compaction(context) {
            return Err(Obstacle::CompactionDue);
        }
        let step = move || (walk.step(STEP_BYTES as usize), walk);
        let result;
        (result, walk) = context.state.run(step).await?;
        if let Some(hash) = result? {
            return Ok(Digest {
                key_hash: hash.hash,
                compacted: hash.compacted.0,
                state_hash: stats.state_hash,
                applied: stats.applied.map_or(0, |id| id.index.0),
            });
        }
        on_progress(STEP_BYTES.into());
        // Hashing holds up a compaction, and the disk use grows meanwhile.
        let now = context.consensus.store().stats();
        if now.compacted == stats.compacted || now.block_bytes < stats.block_bytes / 8 * 9 {
            context.state.throttle(STEP_BYTES.into()).await;
        }
    }
}

/// Returns whether space is waiting to be reclaimed while the disk or the quota is nearly full.
fn needs_compaction(context: &Context) -> bool {
    let store = context.consensus.store();
    let quota = context.local.effective().quota_bytes;
    store.reclaimed() < store.compacted()
        && (context.capacity.is_disk_low()
            || quota.is_some_and(|quota| store.stats().used_bytes() > quota / 4 * 3))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: Digest = Digest {
        key_hash: 1,
        compacted: 5,
        state_hash: 1,
        applied: 9,
    };

    #[test]
    fn only_a_unanimous_majority_outvotes_a_replica() {
        let [keys, other] = [2, 3].map(|key_hash| Digest { key_hash, ..GOOD });
        let state_hash = 2;
        let applied = 10;
        let compacted = 6;
        let state = Digest { state_hash, ..GOOD };
        let ahead = Digest { applied, ..state };
        let newer = Digest { compacted, ..keys };
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let outvoted = |by| Some(Verdict::Outvoted(ids(by)));
        let disputed = |by| Some(Verdict::Disputed(ids(by)));
        let consistent = || Some(Verdict::Consistent);
        for (own, others, voters, expected) in [
            (Some(GOOD), &[GOOD, keys][..], 3, consistent()),
            (Some(GOOD), &[ahead], 5, consistent()),
            (Some(keys), &[GOOD, ahead], 3, outvoted(&[1, 2])),
            (Some(state), &[GOOD, GOOD], 3, outvoted(&[1, 2])),
            (
                Some(keys),
                &[other, GOOD, GOOD, GOOD],
                5,
                outvoted(&[2, 3, 4]),
            ),
            (None, &[GOOD, GOOD], 3, outvoted(&[1, 2])),
            // Two voters, a missing response, three versions, and a majority of responses only.
            (Some(keys), &[GOOD], 2, disputed(&[1])),
            (Some(keys), &[GOOD], 3, disputed(&[1])),
            (Some(keys), &[GOOD, other], 3, disputed(&[1, 2])),
            (Some(keys), &[GOOD, GOOD], 5, disputed(&[1, 2])),
            (None, &[GOOD, keys], 3, disputed(&[1, 2])),
            // The first voter matches both others, which differ from each other.
            (Some(keys), &[ahead, GOOD, state], 5, disputed(&[1, 2, 3])),
            // A concurrent write or compaction is not a difference.
            (Some(GOOD), &[ahead, ahead], 3, consistent()),
            (Some(GOOD), &[newer, newer], 3, None),
        ] {
            let digests = (1..).map(NodeId).zip(others.iter().copied()).collect();
            assert_eq!(decide(own, &digests, true, voters), expected, "{others:?}");
        }
    }
}
