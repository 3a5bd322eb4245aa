//! The state that a leader's append streams share: which followers form the fastest quorum, and
//! which commit index each follower is waiting for.
//!
//! It only affects when appends are sent. Raft still counts nothing but synced acknowledgments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hstore_core::id::{LogIndex, NodeId};
use tokio::sync::Notify;

use crate::sync::Mutex;

/// The followers that have an open append stream. Clones share the state.
#[derive(Clone, Default)]
pub(in crate::raft) struct Followers(Arc<Mutex<BTreeMap<NodeId, Weak<Follower>>>>);

/// A follower, owned by its append stream.
#[derive(Default)]
pub(in crate::raft) struct Follower {
    pub(super) state: Mutex<FollowerState>,
    /// Notified when a held append may have become due.
    pub(in crate::raft) wake: Notify,
}

#[derive(Clone, Copy, Default)]
pub(super) struct FollowerState {
    /// The moving average of the time to sync and acknowledge an append.
    pub(in crate::raft) latency: Option<Duration>,
    /// Whether entries commit without this follower.
    pub(super) is_spare: bool,
    /// The commit index last sent to the follower.
    pub(super) sent_commit: LogIndex,
    /// The commit index that a request on the follower depends on.
    pub(super) needed_commit: LogIndex,
    /// Whether nothing may be delayed any more on this stream.
    pub(super) is_urgent: bool,
    /// Whether a task waits for the follower to sync its current entries.
    pub(super) needs_sync: bool,
    /// The entries before this index are waiting to be purged.
    pub(super) first_retained: u64,
}

impl Followers {
    /// Adds a follower, replacing that of an earlier stream.
    pub(super) fn register(&self, node: NodeId) -> Arc<Follower> {
        let follower = Arc::default();
        let mut all = self.0.lock();
        all.retain(|_node, follower| follower.strong_count() > 0);
        all.insert(node, Arc::downgrade(&follower));
        follower
    }

    /// Requests that the commit index be sent to `node` as soon as it reaches `index`.
    pub(super) fn need_commit(&self, node: NodeId, index: LogIndex) {
        self.update(node, |state| {
            state.needed_commit = state.needed_commit.max(index);
            state.sent_commit < index
        });
    }

    /// Disables pacing on the current stream to `node`, so that it syncs every entry immediately.
    pub(super) fn expedite(&self, node: NodeId) {
        self.update(node, |state| !std::mem::replace(&mut state.is_urgent, true));
    }

    /// Makes `node` sync once without delay.
    pub(super) fn need_sync(&self, node: NodeId) {
        self.update(node, |state| {
            !std::mem::replace(&mut state.needs_sync, true)
        });
    }

    /// Ends the open streams that go on to read entries before `index`. openraft purges nothing
    /// while they run, so a follower that is slower than the writes would fill the disk.
    pub(super) fn release_before(&self, index: u64) {
        for follower in self.0.lock().values().filter_map(Weak::upgrade) {
            follower.state.lock().first_retained = index;
            follower.wake.notify_one();
        }
    }

    /// Changes a follower's state, and wakes its stream if `change` returns true.
    fn update(&self, node: NodeId, change: impl FnOnce(&mut FollowerState) -> bool) {
        let follower = self.0.lock().get(&node).and_then(Weak::upgrade);
        if let Some(follower) = follower
            && change(&mut follower.state.lock())
        {
            follower.wake.notify_one();
        }
    }

    /// Returns the highest latency among the other followers that are not spare and whose latency
    /// is at most `latency_max`, if they and the leader are a majority of every configuration.
    pub(super) fn quorum_latency_without(
        &self,
        node: NodeId,
        configs: &[BTreeSet<u64>],
        latency_max: Duration,
    ) -> Option<Duration> {
        let all = self.0.lock();
        let mut slowest = Duration::ZERO;
        for voters in configs {
            let others = voters.iter().filter(|voter| **voter != node.0);
            let latencies = others.filter_map(|voter| {
                let state = *all.get(&NodeId(*voter))?.upgrade()?.state.lock();
                let counts = |latency: &Duration| !state.is_spare && *latency <= latency_max;
                state.latency.filter(counts)
            });
            let count = latencies.map(|it| slowest = slowest.max(it)).count();
            if count < voters.len() / 2 {
                return None;
            }
        }
        (!configs.is_empty()).then_some(slowest)
    }
}
