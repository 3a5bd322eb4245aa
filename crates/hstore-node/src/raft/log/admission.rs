//! Keeps a follower from accepting more than its disk holds (ADR 0033).
//!
//! A follower that has refused entries or a snapshot is *full*: it keeps running, but is out of the
//! quorum until one of the leader's retries fits.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::sync::Mutex;

const POLL: Duration = Duration::from_millis(20);

/// How long entries wait for a purge or a rewrite to make room.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// How long replication connections are refused after a refusal, so that the leader backs off.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A refusal that is not repeated expires, because the next leader may not have those entries.
const REFUSAL_TTL: Duration = Duration::from_secs(5);

/// Entries wait while the recent ones exceed this fraction of the free space. If the quorum needs
/// this node, that leaves the leader time to raise the alarm.
const PACE_DIVISOR: u64 = 16;

/// The space for new entries, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// The free space after a flush.
    pub(crate) free: u64,
    /// The unused part of the WAL's files.
    pub(crate) in_wal: u64,
    pub(crate) segment: u64,
}

impl Room {
    /// Entries are stored in the WAL, the engine and a segment, perhaps during a rewrite. The
    /// margin is for votes, purge records and manifests.
    fn fits(self, bytes: u64) -> bool {
        let margin = self.segment / 32;
        let wal_growth = (2 * bytes + margin).saturating_sub(self.in_wal);
        wal_growth.next_multiple_of(self.segment) + 3 * bytes + margin <= self.free
    }
}

/// The data that did not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    Entries,
    Snapshot { needed_bytes: u64 },
}

#[derive(Default)]
struct State {
    room: Option<Room>,
    /// The admitted bytes that `room` may not reflect. Each measurement halves them, because
    /// entries are applied some time after they are admitted.
    recent_bytes: u64,
    refused: Option<(Refused, Instant)>,
}

#[derive(Default)]
pub(crate) struct Admission {
    /// Whether there is a room or a refusal. Otherwise an append reads only this flag.
    is_limited: AtomicBool,
    state: Mutex<State>,
}

impl Admission {
    /// Records a measurement. `None` admits all entries.
    pub(crate) fn set_room(&self, room: Option<Room>) {
        let mut state = self.state.lock();
        state.room = room;
        state.recent_bytes /= 2;
        self.is_limited
            .store(room.is_some() || state.refused.is_some(), Relaxed);
    }

    pub(in crate::raft) fn is_limited(&self) -> bool {
        self.is_limited.load(Relaxed)
    }

    /// Waits until entries of this size may be appended. Returns false if they do not fit.
    pub(in crate::raft) async fn admit_entries(&self, bytes: u64) -> bool {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let (room, recent) = {
                let state = self.state.lock();
                (state.room, state.recent_bytes)
            };
            let is_due =
                |room: Room| recent <= room.free / PACE_DIVISOR && room.fits(recent + bytes);
            if room.is_none_or(is_due) {
                self.state.lock().recent_bytes += bytes;
                self.record(None);
                return true;
            }
            if Instant::now() >= deadline && room.is_some_and(|room| !room.fits(bytes)) {
                self.record(Some(Refused::Entries));
                return false;
            }
            sleep(POLL).await;
        }
    }

    /// Records whether the leader's latest data was refused.
    pub(in crate::raft) fn record(&self, refused: Option<Refused>) {
        self.state.lock().refused = refused.map(|refused| (refused, Instant::now()));
    }

    /// Returns the reason while this node is full.
    pub(crate) fn refused(&self) -> Option<Refused> {
        self.refused_within(REFUSAL_TTL)
    }

    pub(super) fn is_backing_off(&self) -> bool {
        self.refused_within(RETRY_PAUSE).is_some()
    }

    fn refused_within(&self, age: Duration) -> Option<Refused> {
        let (refused, at) = self.state.lock().refused?;
        (at.elapsed() < age).then_some(refused)
    }
}
