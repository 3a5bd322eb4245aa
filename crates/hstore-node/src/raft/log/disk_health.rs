//! Decides whether this node's disk is hung, too slow (ADR 0007) or too short of space (ADR 0033)
//! for a leader.
//!
//! Invariants:
//! - Time is counted in samples, so a paused or starved process does not blame its disk.
//! - Sampling waits for neither the disk nor openraft, which stops while it saves a vote.
//! - A disk that is as slow as the other voters' is reported, but is no reason to avoid this node.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tokio::sync::Notify;

use super::admission::{Admission, Refused};
use crate::sync::Mutex;

/// An operation is slow once this many samples have seen it.
const SLOW: u32 = 4;
/// The disk is unhealthy once consecutive slow operations add up to this many samples.
pub(crate) const UNHEALTHY: u32 = 11;
/// After one operation of this length, a leader accepts any successor with a healthy disk.
const ANY_HEALTHY_SUCCESSOR: u32 = 15;
/// After one operation of this length, requests stop waiting for it.
const BLOCKED: u32 = 30;
/// The samples without a slow operation after which the disk is healthy again.
const RECOVERED: u32 = 10;
/// The samples without a slow operation after which the disk is [`Grade::Fast`].
const FAST: u32 = 50;

/// How suitable a disk is for a leader. The numbers are part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Grade {
    Unhealthy = 0,
    Healthy = 1,
    Fast = 2,
}

/// The progress of one kind of operation.
#[derive(Clone, Copy, Default)]
pub(in crate::raft) struct Activity {
    /// Changes whenever an operation completes.
    pub(in crate::raft) completed: u64,
    pub(in crate::raft) pending: u32,
}

/// How this node's syncs compare with those of the other voters; see `sync_times`.
#[derive(Clone, Copy, Default)]
pub(in crate::raft) struct Comparison {
    /// The samples that a majority may need for a sync.
    pub(in crate::raft) allowance: u32,
    /// Whether every other voter's syncs are about as slow.
    pub(in crate::raft) is_like_all: bool,
    /// Whether those of the fastest majority are.
    pub(in crate::raft) is_like_majority: bool,
}

#[derive(Default)]
struct Tracker {
    completed: u64,
    /// The samples that have seen the current operation.
    current: u32,
    /// The samples that saw the slow operations directly before it.
    earlier: u32,
    /// The samples that saw each of the last two operations.
    recent: [u32; 2],
}

impl Tracker {
    /// Returns the length of the run of slow operations, or 0 unless the current one is slow.
    fn sample(&mut self, activity: Activity) -> u32 {
        let count = activity.completed.wrapping_sub(self.completed);
        if count > 0 {
            let continues = count == 1 && self.current >= SLOW;
            self.earlier = if continues { self.total() } else { 0 };
            self.recent = match count {
                1 => [self.recent[1], self.current],
                _ => [self.current, 0],
            };
            self.completed = activity.completed;
            self.current = 0;
        }
        self.current = match activity.pending {
            0 => 0,
            _ => self.current.saturating_add(1),
        };
        if self.current >= SLOW {
            self.total()
        } else {
            0
        }
    }

    fn total(&self) -> u32 {
        self.earlier.saturating_add(self.current)
    }
}

/// The reason that a disk is unhealthy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unhealthy disk: {detail}")]
pub struct DiskProblem {
    /// Whether it lacks space. Otherwise it is hung or slow.
    pub is_short: bool,
    /// What was observed.
    pub detail: String,
}

#[derive(Default)]
struct State {
    trackers: [Tracker; 3],
    /// The samples since the last slow operation, until the disk is fast again.
    calm: Option<u32>,
    /// Why the disk is hung or slow.
    problem: Option<DiskProblem>,
    /// Why it lacks space.
    shortage: Option<DiskProblem>,
    comparison: Comparison,
}

impl State {
    fn any_problem(&self) -> Option<&DiskProblem> {
        self.problem.as_ref().or(self.shortage.as_ref())
    }

    /// Returns whether the disk has a problem beyond slowness that it `shares` with others.
    fn has_own_problem(&self, shares: bool) -> bool {
        let is_shared = shares && !self.is_pending_beyond(BLOCKED);
        self.shortage.is_some() || self.problem.is_some() && !is_shared
    }

    fn is_worse_than_others(&self) -> bool {
        self.has_own_problem(self.comparison.is_like_all)
    }

    /// Returns whether an operation has taken `samples` longer than a majority's sync may.
    fn is_pending_beyond(&self, samples: u32) -> bool {
        self.longest_pending() >= samples + self.comparison.allowance
    }

    fn longest_pending(&self) -> u32 {
        let pending = self.trackers.iter().map(|tracker| tracker.current);
        pending.max().unwrap_or(0)
    }
}

/// The verdict on this node's disk.
#[derive(Default)]
pub(crate) struct DiskHealth {
    state: Mutex<State>,
    is_unhealthy: AtomicBool,
    is_blocked: AtomicBool,
    is_hung: AtomicBool,
    is_short: AtomicBool,
    pub(crate) admission: Admission,
    /// Notified at every sample while the node is blocked.
    blocked: Notify,
    /// The leadership transfers that the disk has caused.
    pub(crate) handovers: AtomicU64,
}

impl DiskHealth {
    pub(crate) fn is_unhealthy(&self) -> bool {
        self.is_unhealthy.load(Relaxed)
    }

    /// Returns whether the disk is unhealthy, and the other voters' disks may not be.
    pub(crate) fn is_worse_than_others(&self) -> bool {
        self.is_unhealthy() && self.state.lock().is_worse_than_others()
    }

    /// Returns the whole sampling intervals that the longest of the recent syncs has taken.
    pub(in crate::raft) fn sync_samples(&self) -> u32 {
        let Tracker {
            current, recent, ..
        } = self.state.lock().trackers[0];
        current.max(recent[0]).max(recent[1]).saturating_sub(1)
    }

    pub(in crate::raft) fn compare(&self, comparison: Comparison) {
        self.state.lock().comparison = comparison;
    }

    /// Returns the problem, unless the node still serves as fast as its cluster can.
    pub(crate) fn failure(&self) -> Option<DiskProblem> {
        let state = self.state.lock();
        let is_failing = state.has_own_problem(state.comparison.is_like_majority);
        state.any_problem().filter(|_| is_failing).cloned()
    }

    /// Returns why the disk is unhealthy, if it is.
    pub(crate) fn problem(&self) -> Option<DiskProblem> {
        self.state.lock().any_problem().cloned()
    }

    /// Sets whether the free space is a reason to avoid this node, as of the next sample.
    pub(crate) fn set_short(&self, is_short: bool) {
        self.is_short.store(is_short, Relaxed);
    }

    /// Returns whether the node is blocked because openraft waits for the disk.
    pub(in crate::raft) fn is_hung(&self) -> bool {
        self.is_hung.load(Relaxed)
    }

    /// Returns whether the leader's connections for entries and snapshots must be refused.
    pub(crate) fn refuses_replication(&self) -> bool {
        self.is_hung() || self.admission.is_backing_off()
    }

    /// Returns whether a hung or full disk keeps this node, which does not lead, from following the
    /// log.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Relaxed)
    }

    /// Runs `future`, unless a sample finds the node blocked first.
    pub(crate) async fn unless_blocked<F: Future + Unpin>(&self, future: F) -> Option<F::Output> {
        tokio::select! {
            // A result that needs no disk is still returned.
            biased;
            output = future => Some(output),
            () = self.blocked.notified() => None,
        }
    }

    /// Returns the grade that a successor needs, while this disk is a reason to hand over. It is
    /// clearly better than this disk, so that leadership does not circle among slow ones.
    pub(crate) fn successor_grade(&self) -> Option<Grade> {
        let state = self.state.lock();
        match state.longest_pending() {
            _ if !state.is_worse_than_others() => None,
            _ if state.is_pending_beyond(BLOCKED) => Some(Grade::Unhealthy),
            ANY_HEALTHY_SUCCESSOR.. => Some(Grade::Healthy),
            _ if state.shortage.is_some() => Some(Grade::Healthy),
            SLOW.. => Some(Grade::Fast),
            _ => None,
        }
    }

    /// Updates the verdict. Returns whether the disk needs an operation, because a slow disk would
    /// otherwise recover by being idle. The first activity is that of the WAL's syncs.
    pub(in crate::raft) fn sample(
        &self,
        activities: [(&str, Activity); 3],
        interval: Duration,
    ) -> bool {
        let state = &mut *self.state.lock();
        state.calm = state.calm.map(|calm| calm + 1).filter(|calm| *calm < FAST);
        for (tracker, (name, activity)) in state.trackers.iter_mut().zip(activities) {
            let run = tracker.sample(activity);
            if run > 0 {
                state.calm = Some(0);
            }
            if run >= UNHEALTHY {
                let is_hung = tracker.current >= UNHEALTHY.max(2 * tracker.recent[1]);
                let (verb, samples) = if is_hung {
                    ("hung", tracker.current)
                } else {
                    ("been slow", run)
                };
                let seconds = (interval * (samples - 1)).as_secs();
                state.problem = Some(DiskProblem {
                    is_short: false,
                    detail: format!("{name} have {verb} for {seconds} s"),
                });
            }
        }
        let has_recovered = state.calm == Some(RECOVERED) && state.problem.take().is_some();
        state.shortage = describe_shortage(self.admission.refused(), self.is_short.load(Relaxed));
        self.is_unhealthy
            .store(state.any_problem().is_some(), Relaxed);
        let is_recovering = state.problem.is_some() && state.calm == Some(RECOVERED - SLOW - 1);
        // Until a second sync, `sync_samples` would report the slow one, and delay elections.
        (is_recovering || has_recovered) && state.longest_pending() == 0
    }

    /// Decides after a sample whether requests stop waiting for the disk.
    pub(in crate::raft) fn update_blocked(&self, is_leader: bool, is_saving_vote: bool) {
        let state = self.state.lock();
        let is_hung = state.is_pending_beyond(BLOCKED) && !is_leader
            || state.is_pending_beyond(UNHEALTHY) && is_saving_vote;
        drop(state);
        self.is_hung.store(is_hung, Relaxed);
        let is_blocked = is_hung || self.admission.refused().is_some() && !is_leader;
        self.is_blocked.store(is_blocked, Relaxed);
        if is_blocked {
            self.blocked.notify_waiters();
        }
    }

    /// Returns whether an operation has been pending for so long that a test would only wait.
    pub(in crate::raft) fn is_stuck(&self) -> bool {
        self.state.lock().is_pending_beyond(UNHEALTHY)
    }

    /// Grades the disk, given whether it has just completed a sync quickly.
    pub(in crate::raft) fn grade(&self, is_fast: bool) -> Grade {
        let state = self.state.lock();
        match state.calm {
            _ if state.is_worse_than_others() => Grade::Unhealthy,
            None if is_fast => Grade::Fast,
            _ => Grade::Healthy,
        }
    }
}

/// The `doctor` of 0.5.0 recognizes the start of the description.
fn describe_shortage(refused: Option<Refused>, is_short: bool) -> Option<DiskProblem> {
    let detail = match refused {
        Some(Refused::Entries) => " for the leader's entries".to_owned(),
        Some(Refused::Snapshot { needed_bytes }) => {
            format!(
                " for a snapshot that needs {} MiB",
                needed_bytes.div_ceil(1 << 20)
            )
        }
        None if is_short => String::new(),
        None => return None,
    };
    Some(DiskProblem {
        is_short: true,
        detail: format!("too little free space{detail}"),
    })
}
