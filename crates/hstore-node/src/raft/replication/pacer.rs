//! Decides when the appends to one follower are sent, and which of them it must sync (ADR 0005).
//!
//! Under a steady stream of small writes, most of a commit's cost is waking up the followers.
//! - A *spare* follower, which the fastest quorum does not include, receives an entry once it is
//!   committed, as a notice. It applies the entry at once, and syncs many entries together.
//! - A follower without watches learns the commit index with the next append, unless one of its
//!   requests depends on it.
//!
//! Invariants:
//! - An entry is never held back from a follower of the fastest quorum. If that quorum is late,
//!   the spare followers are asked as well.
//! - Entries are sent in order, and everything held or unsynced has a deadline.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hstore_core::id::{LogIndex, NodeId};
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use super::followers::{Follower, Followers};
use super::inflight_appends::{end_of, entry_bytes};
use crate::raft::types::{Entry, RaftLogId, TypeConfig};

/// How long committed entries and the commit index may be held. Serializable reads on the follower
/// can be staler by this much.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(5);

/// How long a spare follower may leave an entry unsynced.
const SYNC_DELAY_MAX: Duration = Duration::from_millis(100);

/// The number of entries and notices after which a spare follower syncs. openraft stops reading
/// appends when 64 wait for a sync.
const UNSYNCED_MAX: usize = 32;

/// The size above which entries are not held, because their transfer time matters.
const HELD_BYTES_MAX: usize = 64 * 1024;

/// The number of uncommitted appends that may be held. A stall of the quorum delays all of them.
const HELD_APPENDS_MAX: usize = 8;

/// Pacing starts after this many appends, each within [`SYNC_DELAY_MAX`] of the previous one.
const STEADY_APPENDS_MIN: u32 = 8;

/// Added to twice the quorum's usual latency, the time after which a spare follower is asked too.
const HEDGE_MARGIN: Duration = Duration::from_millis(1);

/// The maximum number of appends for which a follower is not spare after the quorum was late.
const BACKOFF_APPENDS_MAX: u32 = 1024;

type Request = AppendEntriesRequest<TypeConfig>;

/// The next step of an append stream.
pub(super) enum Pace {
    /// Send a request. The follower must sync and acknowledge its entries and all earlier ones.
    Sync(Request),
    /// Send a request that the quorum does not depend on.
    Notify(Request),
    /// Wait for the deadline, if any, or for another event.
    Wait(Option<Instant>),
}

/// The entries and notices that the follower has not been asked to sync.
#[derive(Clone, Copy)]
struct Unsynced {
    /// When it must sync them.
    deadline: Instant,
    count: usize,
}

pub(super) struct Pacer {
    node: NodeId,
    followers: Followers,
    follower: Arc<Follower>,
    /// The unsent requests, merged. Once sent, an empty request at the end of the follower's log.
    held: Request,
    /// Whether `held` must be sent now, even if it carries nothing new.
    is_due: bool,
    /// The end of each uncommitted append in `held`, and when it must be sent.
    hedges: VecDeque<(Option<RaftLogId>, Instant)>,
    /// When the commit index in `held` must be sent, if it is new.
    notify_at: Option<Instant>,
    unsynced: Option<Unsynced>,
    last_append_at: Instant,
    steady_appends: u32,
    /// Whether another append is likely within [`COMMIT_DELAY_MAX`].
    is_dense: bool,
    /// Doubles when the quorum is late, and halves when it is not.
    backoff_appends: u32,
    /// The remaining appends before the follower may be spare again.
    appends_until_spare: u32,
    /// Whether the follower has reported that it serves no watches.
    is_unwatched: bool,
    /// Whether the follower commits the entries itself, and so must sync them at once.
    pub(in crate::raft) commits_early: bool,
}

impl Pacer {
    pub(in crate::raft) fn new(node: NodeId, followers: Followers, first: Request) -> Pacer {
        Pacer {
            node,
            follower: followers.register(node),
            followers,
            held: first,
            is_due: true,
            hedges: VecDeque::new(),
            notify_at: None,
            unsynced: None,
            last_append_at: Instant::now(),
            steady_appends: 0,
            is_dense: false,
            backoff_appends: 0,
            appends_until_spare: 0,
            is_unwatched: false,
            commits_early: false,
        }
    }

    /// Waits until another task changes what is due. Cancel safe.
    pub(in crate::raft) async fn changed(&self) {
        self.follower.wake.notified().await;
    }

    /// Returns whether the entries after the last request are waiting to be purged.
    pub(super) fn delays_purge(&self) -> bool {
        let next = end_of(&self.held).map_or(0, |id| id.index + 1);
        next < self.follower.state.lock().first_retained
    }

    /// Stops delaying anything, because the stream ends.
    pub(in crate::raft) fn finish(&mut self) {
        self.follower.state.lock().is_urgent = true;
    }

    /// Records an acknowledgment, with its latency if it waited for a sync.
    pub(super) fn on_ack(&mut self, latency: Option<Duration>, is_unwatched: bool) {
        self.is_unwatched = is_unwatched;
        if let Some(sample) = latency {
            let average = &mut self.follower.state.lock().latency;
            *average = Some(average.map_or(sample, |average| (7 * average + sample) / 8));
        }
    }

    /// Adds the stream's next request. `configs` are the sets of voters.
    pub(in crate::raft) fn push(&mut self, request: Request, configs: &[BTreeSet<u64>]) {
        assert_eq!(
            request.prev_log_id,
            end_of(&self.held),
            "the appends of a stream are consecutive"
        );
        let now = Instant::now();
        let committed = request.leader_commit;
        while self
            .hedges
            .pop_front_if(|(end, _)| *end <= committed)
            .is_some()
        {
            self.backoff_appends /= 2;
        }
        if request.leader_commit > self.held.leader_commit {
            self.notify_at.get_or_insert(now + COMMIT_DELAY_MAX);
        }
        let has_entries = !request.entries.is_empty();
        self.held.leader_commit = request.leader_commit;
        self.held.entries.extend(request.entries);
        if !has_entries {
            return;
        }
        if self.hedges.len() >= HELD_APPENDS_MAX {
            self.back_off();
        }
        self.record_append(now);
        match self.choose_role(configs) {
            Some(_) if self.held.leader_commit >= end_of(&self.held) => {
                self.notify_at.get_or_insert(now);
            }
            Some(latency) => {
                let at = now + 2 * latency + HEDGE_MARGIN;
                self.hedges.push_back((end_of(&self.held), at));
            }
            None => self.is_due = true,
        }
    }

    fn record_append(&mut self, now: Instant) {
        let gap = now - std::mem::replace(&mut self.last_append_at, now);
        self.steady_appends = if gap < SYNC_DELAY_MAX {
            (self.steady_appends + 1).min(STEADY_APPENDS_MIN)
        } else {
            0
        };
        self.is_dense = self.steady_appends == STEADY_APPENDS_MIN && gap < COMMIT_DELAY_MAX;
        self.appends_until_spare = self.appends_until_spare.saturating_sub(1);
    }

    /// Decides whether the follower is spare for the held entries. If so, returns the latency of
    /// the quorum that commits them.
    fn choose_role(&self, configs: &[BTreeSet<u64>]) -> Option<Duration> {
        let state = *self.follower.state.lock();
        let may_hold = self.steady_appends == STEADY_APPENDS_MIN
            && !self.commits_early
            && self.appends_until_spare == 0
            && self.held.entries.len() <= UNSYNCED_MAX
            && self.held.entries.iter().map(entry_bytes).sum::<usize>() <= HELD_BYTES_MAX;
        let quorum = state.latency.filter(|_| may_hold).and_then(|own| {
            // Hysteresis keeps followers with similar latencies from switching roles repeatedly.
            let latency_max = if state.is_spare { own * 5 / 4 } else { own };
            (self.followers).quorum_latency_without(self.node, configs, latency_max)
        });
        self.follower.state.lock().is_spare = quorum.is_some();
        quorum
    }

    /// Makes the follower part of the quorum for a while.
    fn back_off(&mut self) {
        self.backoff_appends = (2 * self.backoff_appends + 1).min(BACKOFF_APPENDS_MAX);
        self.appends_until_spare = self.backoff_appends + 1;
        self.follower.state.lock().is_spare = false;
        self.is_due = true;
    }

    /// Returns the next step. Call it until it says to wait.
    pub(in crate::raft) fn next(&mut self) -> Pace {
        let now = Instant::now();
        let has_passed = |deadline: Option<Instant>| deadline.is_some_and(|at| at <= now);
        let hedge_at = self.hedges.front().map(|(_end, at)| *at);
        if has_passed(hedge_at) {
            self.back_off();
        }
        let state = {
            let mut shared = self.follower.state.lock();
            let state = *shared;
            shared.needs_sync = false;
            state
        };
        let sync_at = self.unsynced.map(|it| it.deadline);
        let deadlines = [hedge_at, self.notify_at, sync_at];
        let deadline = deadlines.into_iter().flatten().min();
        let is_full = self.unsynced.is_some_and(|it| it.count >= UNSYNCED_MAX);
        let is_urgent = (state.is_urgent || state.needs_sync) && deadline.is_some();
        if self.is_due || is_full || has_passed(sync_at) || is_urgent {
            self.is_due = false;
            self.unsynced = None;
            self.hedges.clear();
            return Pace::Sync(self.take(self.held.entries.len()));
        }
        let may_wait = self.is_dense
            && self.is_unwatched
            && state.needed_commit <= state.sent_commit
            && !has_passed(self.notify_at);
        if self.notify_at.is_none() || may_wait {
            return Pace::Wait(deadline);
        }
        let is_committed = |entry: &Entry| Some(entry.log_id) <= self.held.leader_commit;
        let count = self.held.entries.partition_point(is_committed);
        if count > 0 || self.unsynced.is_some() {
            let unsynced = self.unsynced.get_or_insert(Unsynced {
                deadline: now + SYNC_DELAY_MAX,
                count: 0,
            });
            // A notice without entries also waits in the follower's queue.
            unsynced.count += count.max(1);
        }
        Pace::Notify(self.take(count))
    }

    /// Removes a request with the first `count` held entries and the commit index.
    fn take(&mut self, count: usize) -> Request {
        let rest = self.held.entries.split_off(count);
        let request = Request {
            entries: std::mem::replace(&mut self.held.entries, rest),
            ..self.held
        };
        self.held.prev_log_id = end_of(&request);
        self.notify_at = None;
        // A follower that is behind can use the commit index only up to its last entry.
        let usable = request.leader_commit.min(end_of(&request));
        self.follower.state.lock().sent_commit = LogIndex(usable.map_or(0, |id| id.index));
        request
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry as _;
    use tokio::time::advance;

    use super::*;
    use crate::raft::types::{Vote, raft_log_id};
    use crate::testing::log_id;

    const LATENCY: Duration = Duration::from_millis(1);
    const NODE: NodeId = NodeId(3);

    fn id(index: u64) -> RaftLogId {
        raft_log_id(log_id(index))
    }

    fn request(prev: u64, end: u64, commit: u64) -> Request {
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(prev)),
            entries: (prev + 1..=end).map(id).map(Entry::new_blank).collect(),
            leader_commit: Some(id(commit)),
        }
    }

    /// The stream to one of two followers, in a steady state with entry 20 synced and committed.
    struct Stream {
        pacer: Pacer,
        _other: Arc<Follower>,
    }

    impl Stream {
        fn new(other_latency: Duration, is_unwatched: bool) -> Stream {
            let followers = Followers::default();
            let other = followers.register(NodeId(2));
            let mut stream = Stream {
                pacer: Pacer::new(NODE, followers, request(1, 1, 1)),
                _other: Arc::clone(&other),
            };
            for prev in 1..20 {
                stream.push(prev, prev + 1, prev + 1);
                stream.pacer.on_ack(Some(LATENCY), is_unwatched);
            }
            other.state.lock().latency = Some(other_latency);
            stream
        }

        fn push(&mut self, prev: u64, end: u64, commit: u64) -> String {
            let request = request(prev, end, commit);
            let voters = [[1, 2, 3].into()];
            self.pacer.push(request, &voters);
            self.sent()
        }

        /// Sends the requests that are due, and describes them.
        fn sent(&mut self) -> String {
            let mut sent = Vec::new();
            loop {
                let (request, kind) = match self.pacer.next() {
                    Pace::Sync(request) => (request, "sync"),
                    Pace::Notify(request) => (request, "notice"),
                    Pace::Wait(_deadline) => return sent.join(", "),
                };
                let ids = [request.prev_log_id, end_of(&request), request.leader_commit];
                let [prev, end, commit] = ids.map(|id| id.unwrap().index);
                sent.push(format!("{kind} {prev}..{end} commit {commit}"));
            }
        }

        async fn after(&mut self, delay: Duration) -> String {
            advance(delay).await;
            self.sent()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn spare_follower_receives_committed_entries_and_syncs_later() {
        let mut stream = Stream::new(LATENCY, false);
        assert_eq!(stream.push(20, 21, 20), "");
        assert_eq!(stream.push(21, 22, 21), "notice 20..21 commit 21");
        assert_eq!(stream.push(22, 22, 22), "notice 21..22 commit 22");
        assert_eq!(stream.after(SYNC_DELAY_MAX).await, "sync 22..22 commit 22");
        assert_eq!(stream.after(SYNC_DELAY_MAX).await, "");
    }

    #[tokio::test(start_paused = true)]
    async fn spare_follower_is_asked_when_the_quorum_is_late() {
        let mut stream = Stream::new(LATENCY, false);
        assert_eq!(stream.push(20, 21, 20), "");
        assert_eq!(stream.after(3 * LATENCY).await, "sync 20..21 commit 20");
        assert_eq!(stream.push(21, 22, 21), "sync 21..22 commit 21");
    }

    #[tokio::test(start_paused = true)]
    async fn overlapping_entries_are_held_until_the_oldest_is_late() {
        let mut stream = Stream::new(LATENCY, false);
        assert_eq!(stream.push(20, 21, 20), "");
        assert_eq!(stream.after(LATENCY).await, "");
        assert_eq!(stream.push(21, 22, 20), "");
        assert_eq!(stream.after(LATENCY).await, "");
        assert_eq!(stream.push(22, 23, 21), "notice 20..21 commit 21");
        assert_eq!(stream.after(LATENCY).await, "");
        assert_eq!(stream.after(LATENCY).await, "sync 21..23 commit 21");
    }

    #[tokio::test(start_paused = true)]
    async fn long_pipeline_is_not_held() {
        let mut stream = Stream::new(LATENCY, false);
        for prev in 20..28 {
            assert_eq!(stream.push(prev, prev + 1, 20), "");
        }
        assert_eq!(stream.push(28, 29, 20), "sync 20..29 commit 20");
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_waits_for_the_next_append_a_request_or_its_deadline() {
        let mut stream = Stream::new(2 * LATENCY, true);
        for (end, expected) in [(21, "sync 20..21 commit 20"), (22, "sync 21..22 commit 21")] {
            assert_eq!(stream.push(end - 1, end, end - 1), expected);
            assert_eq!(stream.push(end, end, end), "");
        }
        stream.pacer.followers.need_commit(NODE, LogIndex(22));
        assert_eq!(stream.sent(), "notice 22..22 commit 22");
        stream.push(22, 23, 22);
        assert_eq!(stream.push(23, 23, 23), "");
        let sent = stream.after(COMMIT_DELAY_MAX).await;
        assert_eq!(sent, "notice 23..23 commit 23");
    }
}
