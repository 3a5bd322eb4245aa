//! The cluster's time: the time of day on which a majority of the voters agrees (ADR 0041).
//!
//! Probes measure each peer's clock against this node's steady clock, which never steps. A step of
//! this node's own wall clock therefore changes only its own vote.
//!
//! Invariant: neither consensus nor leases depend on this module.

mod agreement;
mod reading;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hstore_core::clock_history::{DRIFT_DIVISOR, STEP_MIN_MS};
use hstore_core::id::NodeId;
use hstore_core::membership::Membership;
use hstore_core::stamp::TimeStatus;
use tokio::time::Instant;

use self::agreement::{Offset, agree};
pub(crate) use self::reading::ClockReading;
use crate::env::WallClock;
use crate::sync::Mutex;

/// A peer's clock counts for this long after its last response. It drifts by at most 60 ms meanwhile.
const SAMPLE_LIFETIME: Duration = Duration::from_mins(1);

/// After the last agreement, the steady clock continues the time for this long. Then each node
/// returns to its own clock, so that a corrected one cannot stay locked out by certificate dates.
const HOLDOVER_MAX: Duration = Duration::from_mins(10);

/// Object stores accept the requests of a clock that is wrong by this much.
const SKEW_MAX: Duration = Duration::from_mins(1);

/// The two clocks are read again if the thread was suspended for longer in between.
const READ_US_MAX: i64 = 10_000;

/// A reading of the cluster's time.
#[derive(Clone, Copy, Debug)]
pub struct ClusterTime {
    /// The time since the Unix epoch.
    pub now: Duration,
    /// Whether a majority of the voters agrees on it.
    pub is_agreed: bool,
    /// Whether it continues an agreed time. Otherwise it is this node's own clock.
    pub is_known: bool,
    /// Whether a majority of the voters has responded, but does not agree.
    pub is_disputed: bool,
    /// How far this node's own clock is ahead of it.
    pub own_ahead_us: i64,
    /// For how long this process has known it without a step.
    pub steady_for: Duration,
}

impl ClusterTime {
    /// Returns the time in milliseconds since the Unix epoch.
    pub fn now_ms(self) -> u64 {
        self.now.as_millis() as u64
    }
}

/// A peer's clock as of a probe.
#[derive(Clone, Copy, Debug)]
struct Sample {
    offset: Offset,
    /// The cluster's time minus that clock, if the peer has derived it from the voters.
    correction_us: Option<i64>,
    at_us: i64,
}

/// The last agreement.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "integers carry their unit")]
struct Agreement {
    offset_us: i64,
    at_us: i64,
    /// The first agreement after the last step, or after a time without any.
    steady_since_us: i64,
}

#[derive(Default)]
struct State {
    voters: BTreeSet<NodeId>,
    samples: BTreeMap<NodeId, Sample>,
    agreement: Option<Agreement>,
    /// Whether the time has stepped, and the log may not show it yet.
    has_stepped: bool,
    /// Earlier times may select the wrong revision in a log that records no steps.
    doubtful_until_ms: u64,
    /// When the voters last disagreed. This node's own clock may have been the wrong one.
    disputed_at_us: Option<i64>,
}

/// A node's view of the cluster's time. Times in microseconds are on the steady clock, and offsets
/// are relative to it.
pub(crate) struct ClusterClock {
    node: NodeId,
    wall: Arc<dyn WallClock>,
    started: Instant,
    state: Mutex<State>,
}

/// The two local clocks at one moment.
#[derive(Clone, Copy)]
struct Local {
    steady_us: i64,
    offset_us: i64,
}

impl Local {
    fn time(self, offset_us: i64) -> Duration {
        Duration::from_micros(
            self.steady_us
                .saturating_add(offset_us)
                .max(0)
                .unsigned_abs(),
        )
    }
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

impl ClusterClock {
    pub(crate) fn new(node: NodeId, wall: Arc<dyn WallClock>) -> ClusterClock {
        ClusterClock {
            node,
            wall,
            started: Instant::now(),
            state: Mutex::default(),
        }
    }

    /// Reads the steady clock.
    pub(crate) fn steady_us(&self) -> i64 {
        let since_boot = self.wall.since_boot();
        micros(since_boot.unwrap_or_else(|| self.started.elapsed()))
    }

    fn local(&self) -> Local {
        loop {
            let steady_us = self.steady_us();
            let offset_us = micros(self.wall.since_epoch()) - steady_us;
            if self.steady_us() - steady_us <= READ_US_MAX {
                return Local {
                    steady_us,
                    offset_us,
                };
            }
        }
    }

    pub(crate) fn set_voters(&self, membership: &Membership) {
        self.state.lock().voters = membership.voters.iter().flatten().copied().collect();
    }

    /// Records a peer's response to a request that was sent at `sent_us`.
    pub(crate) fn record(&self, peer: NodeId, sent_us: i64, reading: ClockReading) {
        let at_us = self.steady_us();
        let mut offset = Offset {
            min_us: reading.clock_us.saturating_sub(at_us),
            max_us: reading.clock_us.saturating_sub(sent_us),
        };
        let mut state = self.state.lock();
        if let Some(earlier) = state.samples.get(&peer) {
            offset = offset.narrowed_by(
                earlier.offset,
                (at_us - earlier.at_us) / DRIFT_DIVISOR.cast_signed(),
            );
        }
        let correction_us = reading.correction_us;
        let sample = Sample {
            offset,
            correction_us,
            at_us,
        };
        state.samples.insert(peer, sample);
    }

    /// Returns this node's clock, for a peer.
    pub(crate) fn reading(&self) -> ClockReading {
        let mut state = self.state.lock();
        let local = self.local();
        let agreed_us = state.poll_voters(self.node, local);
        ClockReading {
            clock_us: local.steady_us.saturating_add(local.offset_us),
            correction_us: agreed_us.map(|us| us.saturating_sub(local.offset_us)),
        }
    }

    pub(crate) fn now(&self) -> ClusterTime {
        self.state.lock().update(self.node, self.local())
    }

    /// Returns the time for a log entry, which then shows any step.
    pub(crate) fn stamp(&self) -> (u64, TimeStatus) {
        let mut state = self.state.lock();
        let time = state.update(self.node, self.local());
        let status = if !time.is_agreed {
            TimeStatus::Uncertain
        } else if std::mem::take(&mut state.has_stepped) {
            TimeStatus::Stepped
        } else {
            TimeStatus::Agreed
        };
        (time.now_ms(), status)
    }

    /// Returns the time of the slowest voter, if a majority has responded.
    pub(crate) fn earliest_ms(&self) -> Option<u64> {
        let state = self.state.lock();
        let local = self.local();
        let clocks = state.clocks(self.node, local);
        let earliest_us = clocks.iter().map(|it| it.max_us).min()?;
        (clocks.len() >= state.quorum()).then(|| local.time(earliest_us).as_millis() as u64)
    }

    /// Returns whether the time has stepped since the last entry that this node knows to show it.
    pub(crate) fn has_stepped(&self) -> bool {
        self.state.lock().has_stepped
    }

    /// Forgets a step if `is_logged` finds that the log has reached the given time without a jump.
    pub(crate) fn confirm_step(&self, is_logged: impl FnOnce(u64) -> bool) {
        let mut state = self.state.lock();
        let time = state.update(self.node, self.local());
        if state.has_stepped && is_logged(time.now_ms()) {
            state.has_stepped = false;
        }
    }

    /// Returns the latest time that a step or a disagreement seen by this process has affected.
    pub(crate) fn doubtful_until_ms(&self) -> u64 {
        let mut state = self.state.lock();
        let local = self.local();
        let now_ms = state.update(self.node, local).now_ms();
        let age_ms = state
            .disputed_at_us
            .map(|at_us| local.steady_us.abs_diff(at_us) / 1000);
        let disputed_ms = age_ms.map_or(0, |age_ms| now_ms.saturating_sub(age_ms));
        state.doubtful_until_ms.max(disputed_ms)
    }

    /// Returns the peers whose clocks are right, if this node's own is far from the agreed time.
    pub(crate) fn better_clocks(&self) -> BTreeSet<NodeId> {
        let time = self.now();
        let is_wrong = |ahead_us: i64| ahead_us.saturating_abs() > micros(SKEW_MAX);
        let mut peers = self.peer_offsets_us();
        peers.retain(|(_, ahead_us)| {
            time.is_agreed
                && is_wrong(time.own_ahead_us)
                && !is_wrong(ahead_us.saturating_add(time.own_ahead_us))
        });
        peers.into_iter().map(|(peer, _)| peer).collect()
    }

    /// Returns by how many microseconds, at least, each peer's clock is ahead of this node's.
    pub(crate) fn peer_offsets_us(&self) -> Vec<(NodeId, i64)> {
        let mut state = self.state.lock();
        let local = self.local();
        state.expire_samples(local);
        let ahead = |it: &Sample| {
            it.offset
                .nearest(local.offset_us)
                .saturating_sub(local.offset_us)
        };
        let samples = state.samples.iter();
        samples.map(|(peer, it)| (*peer, ahead(it))).collect()
    }
}

impl State {
    fn expire_samples(&mut self, local: Local) {
        let oldest_us = local.steady_us - micros(SAMPLE_LIFETIME);
        self.samples.retain(|_, it| it.at_us >= oldest_us);
    }

    fn clocks(&self, node: NodeId, local: Local) -> Vec<Offset> {
        let clock = |voter: &NodeId| {
            if *voter == node {
                Some(Offset::exact(local.offset_us))
            } else {
                self.samples.get(voter).map(|it| it.offset)
            }
        };
        self.voters.iter().filter_map(clock).collect()
    }

    fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    fn poll_voters(&mut self, node: NodeId, local: Local) -> Option<i64> {
        self.expire_samples(local);
        agree(
            &mut self.clocks(node, local),
            self.quorum(),
            local.offset_us,
        )
    }

    /// Adopts the agreement of the peer that responded last. A learner probes only the leader.
    fn follow_peer(&self, local: Local) -> Option<i64> {
        let newest = self.samples.values().max_by_key(|it| it.at_us)?;
        let correction_us = newest.correction_us?;
        let own_us = local.offset_us.saturating_sub(correction_us);
        Some(newest.offset.nearest(own_us).saturating_add(correction_us))
    }

    fn update(&mut self, node: NodeId, local: Local) -> ClusterTime {
        let agreed_us = self
            .poll_voters(node, local)
            .or_else(|| self.follow_peer(local));
        let now_us = local.steady_us;
        if let Some(offset_us) = agreed_us {
            self.record_agreement(offset_us, local);
        }
        let recent = self
            .agreement
            .filter(|it| now_us - it.at_us <= micros(HOLDOVER_MAX));
        let offset_us = recent.map_or(local.offset_us, |it| it.offset_us);
        let now = local.time(offset_us);
        // Unreachable voters are no evidence of a wrong time.
        let is_disputed = agreed_us.is_none() && self.clocks(node, local).len() >= self.quorum();
        if is_disputed && recent.is_none() {
            self.disputed_at_us = Some(now_us);
        }
        let steady_us = recent.map_or(0, |it| now_us - it.steady_since_us);
        ClusterTime {
            now,
            is_agreed: agreed_us.is_some(),
            is_known: recent.is_some(),
            is_disputed,
            own_ahead_us: local.offset_us.saturating_sub(offset_us),
            steady_for: Duration::from_micros(steady_us.max(0).unsigned_abs()),
        }
    }

    fn record_agreement(&mut self, offset_us: i64, local: Local) {
        let at_us = local.steady_us;
        let mut steady_since_us = at_us;
        if let Some(last) = self.agreement {
            let elapsed_us = at_us - last.at_us;
            let tolerance_us =
                STEP_MIN_MS.cast_signed() * 1000 + elapsed_us / DRIFT_DIVISOR.cast_signed();
            if offset_us.abs_diff(last.offset_us) > tolerance_us.unsigned_abs() {
                let later = local.time(offset_us.max(last.offset_us));
                self.doubtful_until_ms = self.doubtful_until_ms.max(later.as_millis() as u64);
                self.has_stepped = true;
            } else if elapsed_us <= micros(HOLDOVER_MAX) {
                steady_since_us = last.steady_since_us;
            }
        }
        self.agreement = Some(Agreement {
            offset_us,
            at_us,
            steady_since_us,
        });
    }
}
