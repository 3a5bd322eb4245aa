//! The leader's side of follower commit: announces the entries that it has synced (ADR 0037).
//!
//! Invariants:
//! - Only a synced entry is announced.
//! - Read indexes cover an entry before its announcement is sent.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hstore_core::id::NodeId;
use hstore_core::injected_bugs::Bug;
use openraft::raft::LogProgress;
use tokio::time::Instant;

use crate::raft::types::{RaftLogId, TypeConfig, Vote};
use crate::sync::Mutex;

/// How long the announcements continue after a follower has needed them.
const DEMAND_TIME: Duration = Duration::from_secs(1);

/// Reads wait for an announced entry. If its acknowledgment takes over two round trips and this
/// margin, the announcements pause for `PAUSE_FACTOR` times that delay.
const LATE_MARGIN: Duration = Duration::from_millis(5);
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The state that all append streams share with the reads.
#[derive(Default)]
pub(in crate::raft) struct Announcements {
    /// Available once openraft has started.
    pub(in crate::raft) synced: OnceLock<LogProgress<TypeConfig>>,
    /// The last entry announced to each follower. None is removed, because a read in progress may
    /// have taken its commit index before that entry was committed.
    highest: Mutex<BTreeMap<NodeId, RaftLogId>>,
    /// Whether a responding voter receives no entries. An announced entry might then never commit.
    pub(super) is_stalled: AtomicBool,
    demanded_at: Mutex<Option<Instant>>,
}

impl Announcements {
    /// Returns the last entry that a follower may have committed on an announcement.
    pub(super) fn highest(&self) -> Option<RaftLogId> {
        self.highest.lock().values().copied().max()
    }

    /// Returns the followers that have been announced an entry after `committed`.
    pub(super) fn followers_beyond(&self, committed: RaftLogId) -> Vec<NodeId> {
        let highest = self.highest.lock();
        let beyond = highest.iter().filter(|(_, id)| **id > committed);
        beyond.map(|(node, _)| *node).collect()
    }

    /// Starts the announcements to both followers. The reads of one without them would wait longer.
    pub(super) fn demand(&self) {
        *self.demanded_at.lock() = Some(Instant::now());
    }
}

/// Chooses the announcements of one append stream.
pub(super) struct Announcer {
    shared: Arc<Announcements>,
    synced: Option<LogProgress<TypeConfig>>,
    follower: NodeId,
    vote: Vote,
    /// The follower's last response.
    commits_early: bool,
    is_watched: bool,
    is_active: bool,
    /// The last entry that the follower has been sent.
    sent: Option<RaftLogId>,
    /// The last entry that it has been told is synced or committed.
    announced: Option<RaftLogId>,
    acknowledged: Option<RaftLogId>,
    /// An announced entry that it has not acknowledged, and the time of the announcement.
    awaited: Option<(RaftLogId, Instant)>,
    paused_until: Option<Instant>,
}

impl Announcer {
    pub(in crate::raft) fn new(
        shared: Arc<Announcements>,
        follower: NodeId,
        vote: Vote,
    ) -> Announcer {
        Announcer {
            synced: shared.synced.get().cloned(),
            shared,
            follower,
            vote,
            commits_early: false,
            is_watched: false,
            is_active: false,
            sent: None,
            announced: None,
            acknowledged: None,
            awaited: None,
            paused_until: None,
        }
    }

    pub(super) fn on_ack(
        &mut self,
        matching: Option<RaftLogId>,
        round_trip: impl FnOnce() -> Duration,
    ) {
        self.acknowledged = matching;
        if let Some((_id, at)) = self.awaited.take_if(|(id, _)| Some(*id) <= matching)
            && at.elapsed() > 2 * round_trip() + LATE_MARGIN
        {
            self.paused_until = Some(Instant::now() + PAUSE_MAX.min(PAUSE_FACTOR * at.elapsed()));
        }
    }

    pub(super) fn on_response(&mut self, commits_early: bool, is_watched: bool) {
        self.commits_early = commits_early;
        self.is_watched = is_watched;
        self.update();
    }

    /// Decides whether the next entries are announced, and returns that.
    pub(super) fn update(&mut self) -> bool {
        if self.commits_early && self.is_watched {
            self.shared.demand();
        }
        self.is_active = self.commits_early
            && !self.shared.is_stalled.load(Relaxed)
            && self.paused_until.is_none_or(|at| at <= Instant::now())
            && self
                .shared
                .demanded_at
                .lock()
                .is_some_and(|at| at.elapsed() < DEMAND_TIME);
        self.is_active
    }

    pub(super) fn on_send(&mut self, end: Option<RaftLogId>, committed: Option<RaftLogId>) {
        self.sent = end;
        self.announced = self.announced.max(committed);
    }

    /// Returns the entry to announce now, if any. Reads wait until it commits, so the connection
    /// must have no backlog.
    pub(in crate::raft) fn next(&mut self) -> Option<RaftLogId> {
        let synced = self.progress_if_due()?.get()?;
        let id = if Bug::UnsyncedEntryAnnounced.is_enabled() {
            self.sent
        } else {
            // Under this vote, both IDs are from the same log.
            synced
                .last_log_id
                .filter(|_| synced.vote == self.vote)
                .min(self.sent)
        };
        if id <= self.announced {
            return None;
        }
        self.announced = id;
        if self.awaited.is_none() && id > self.acknowledged {
            self.awaited = id.zip(Some(Instant::now()));
        }
        let id = id?;
        // The follower may commit the entry, and respond to a client, as soon as it is announced.
        // Recording it first makes every later read index cover it.
        let mut highest = self.shared.highest.lock();
        let recorded = highest.entry(self.follower).or_insert(id);
        *recorded = id.max(*recorded);
        Some(id)
    }

    /// Waits until [`Self::next`] may have an entry. Cancel safe.
    pub(in crate::raft) async fn changed(&mut self) {
        if let Some(synced) = self.progress_if_due()
            && synced.changed().await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }

    fn progress_if_due(&mut self) -> Option<&mut LogProgress<TypeConfig>> {
        self.synced
            .as_mut()
            .filter(|_| self.is_active && self.announced < self.sent)
    }
}
