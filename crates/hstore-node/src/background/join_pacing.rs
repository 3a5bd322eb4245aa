//! Paces writes to the progress of a new member, for which the leader must keep them in its log.
//! Writers at full speed would otherwise fill the disk, and the member might never catch up.
//!
//! Invariants:
//! - Writes get at least a minimum rate.
//! - Only a learner that has acknowledged no entry to this leader starts the pacing. It ends if the
//!   learner is slow, and pauses while it is silent or stuck.
//! - A replica is paced only for its first copy. A later copy yields to the writes instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hstore_core::id::NodeId;
use tokio::time::Instant;

use crate::capacity::Capacity;
use crate::local_member::LocalMember;
use crate::peer::Monitor;
use crate::propose::Queue;
use crate::raft::Consensus;
use crate::raft::LearnerProgress;

const IDLE_POLL: Duration = Duration::from_millis(200);
const TICK: Duration = Duration::from_millis(20);

/// The writes that are allowed at once, over the transfer of the snapshot, and over the replay of
/// the log, in units of the log between two snapshots.
const BURST: f64 = 0.5;
const TRANSFER_BUDGET: f64 = 1.0;
const REPLAY_BUDGET: f64 = 0.5;

/// The minimum rates of writes and of the join, in the same units per second.
const WRITE_RATE_MIN: f64 = 1.0 / 32.0;
const JOIN_RATE_MIN: f64 = 1.0 / 4.0;

/// How long a member may make no progress, or be behind the minimum rate.
const GRACE: Duration = Duration::from_secs(5);

/// A member has caught up when it has the entries that the leader had one such period ago.
const LAG_MAX: Duration = Duration::from_millis(500);

/// The time to collect the garbage that an interrupted copy has retained.
const COPY_PAUSE: Duration = Duration::from_secs(30);

pub(crate) struct JoinPacing {
    pub(crate) consensus: Consensus,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) monitor: Monitor,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) queue: Queue,
}

impl JoinPacing {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let config = &self.local.config;
        let consensus = &self.consensus;
        let unit = (2 * u64::from(config.segment_bytes)).max(config.snapshot_log_bytes_min);
        // A join stays as `None` once it has ended, so that another snapshot does not restart it.
        let mut joins = BTreeMap::<NodeId, Option<Join>>::new();
        let mut was_pacing = false;
        loop {
            let period = if was_pacing { TICK } else { IDLE_POLL };
            consensus.timing().tick(period).await;
            let now = Instant::now();
            let members = consensus.replication.join_progress();
            joins.retain(|node, _| members.contains_key(node));
            let grants = members.into_iter().filter_map(|(node, progress)| {
                let report = self.monitor.report(node);
                if report
                    .as_ref()
                    .is_some_and(|it| it.is_replica && it.applied > 0)
                {
                    self.limit_copy(node, &progress);
                } else if report.is_some() && progress.matched == 0 && progress.snapshot.len > 0 {
                    let join = || Some(Join::new(unit, now));
                    joins.entry(node).or_insert_with(join);
                }
                let join = joins.get_mut(&node)?;
                join.take_if(|join| join.is_over(&progress, now));
                let grant = join.as_mut()?.grant(progress, now);
                grant.filter(|_| consensus.replica.is_responsive(node))
            });
            let grant = grants.min();
            self.queue.throttle.grant(grant);
            match (was_pacing, grant) {
                (false, Some(_)) => {
                    tracing::info!("pacing writes until a new member has caught up");
                }
                (true, None) => tracing::info!("writes are no longer paced"),
                _ => {}
            }
            was_pacing = grant.is_some();
        }
    }

    /// Interrupts a copy to a replica if this node needs the space of the replaced data that it retains.
    fn limit_copy(&self, node: NodeId, progress: &LearnerProgress) {
        let sent = progress.snapshot;
        let newest = self.consensus.log.snapshot_log_id();
        if sent.received < sent.len
            && newest.is_some_and(|id| id.index.0 > sent.index)
            && (self.capacity.is_disk_low() || self.capacity.is_near_quota())
        {
            tracing::warn!(%node, "postponing a snapshot for a replica: the disk or the quota is nearly full");
            self.consensus
                .log
                .postpone_snapshot(node, Instant::now() + COPY_PAUSE);
        }
    }
}

struct Join {
    unit: f64,
    started_at: Instant,
    progress: LearnerProgress,
    progressed_at: Instant,
    /// A transfer that starts over earns no further time until it gets beyond this.
    received_max: u64,
    /// The index at which the member has caught up, and when it was the leader's last.
    target: (u64, Instant),
    /// The part of the replay that is left.
    unreplayed: f64,
    granted: f64,
    granted_at: Instant,
}

impl Join {
    fn new(unit: u64, now: Instant) -> Join {
        Join {
            unit: unit as f64,
            started_at: now,
            progress: LearnerProgress::default(),
            progressed_at: now,
            received_max: 0,
            target: (u64::MAX, now),
            unreplayed: 1.0,
            granted: 0.0,
            granted_at: now,
        }
    }

    fn is_over(&self, progress: &LearnerProgress, now: Instant) -> bool {
        let received = progress.snapshot.received.max(self.received_max);
        let seconds = now.duration_since(self.started_at + GRACE).as_secs_f64();
        progress.matched >= self.target.0.min(progress.last)
            || (received as f64) < seconds * JOIN_RATE_MIN * self.unit
    }

    /// Returns the bytes of writes that the time since the last call allows, if there is a limit.
    fn grant(&mut self, mut progress: LearnerProgress, now: Instant) -> Option<u64> {
        let before = self.progress;
        if progress.snapshot.len == 0 {
            progress.snapshot = before.snapshot;
        }
        if progress.snapshot.index != before.snapshot.index {
            self.granted = 0.0;
        }
        self.received_max = self.received_max.max(progress.snapshot.received);
        if (progress.matched, progress.snapshot) != (before.matched, before.snapshot) {
            self.progressed_at = now;
        }
        if now >= self.target.1 + LAG_MAX {
            self.target = (progress.last, now);
        }
        if before.matched > 0 {
            let left = |matched| progress.last.saturating_sub(matched).max(1) as f64;
            self.unreplayed *= left(progress.matched) / left(before.matched);
        }
        let transferred = progress.snapshot.received as f64 / progress.snapshot.len as f64;
        let earned =
            BURST + TRANSFER_BUDGET * transferred + REPLAY_BUDGET * (1.0 - self.unreplayed);
        let minimum = WRITE_RATE_MIN * (now - self.granted_at).as_secs_f64();
        let grant = (earned - self.granted).max(minimum);
        self.progress = progress;
        self.granted += grant;
        self.granted_at = now;
        (now < self.progressed_at + GRACE).then_some((grant * self.unit) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Paces writers that use every grant, beside a member that receives `rate(second)` MiB a second.
    /// Returns the MiB that they write and the seconds for which they are paced.
    fn pace(snapshot_mib: u64, rate: impl Fn(u64) -> u64) -> (u64, u64) {
        let start = Instant::now();
        let mut join = Join::new(64 * MIB, start);
        let mut progress = LearnerProgress::default();
        // An entry is one byte.
        progress.snapshot.len = snapshot_mib * MIB;
        progress.last = 1;
        let mut elapsed = Duration::ZERO;
        let mut sent = 0;
        while !join.is_over(&progress, start + elapsed)
            && let Some(bytes) = join.grant(progress, start + elapsed)
        {
            sent += rate(elapsed.as_secs()) * MIB / 50;
            progress.snapshot.received = sent.min(progress.snapshot.len);
            progress.matched = (sent - progress.snapshot.received).min(progress.last);
            progress.last += bytes;
            elapsed += TICK;
        }
        (progress.last / MIB, elapsed.as_secs())
    }

    #[test]
    fn writes_during_a_join_are_bounded() {
        for (snapshot_mib, rate) in [(100, 50), (2000, 500), (5000, 200)] {
            let (written, seconds) = pace(snapshot_mib, |_| rate);
            assert!((96..=130).contains(&written), "{written}");
            assert!(seconds <= (snapshot_mib + written) / rate, "{seconds}");
        }
    }

    #[test]
    fn long_join_leaves_the_minimum_rate() {
        let (written, seconds) = pace(20_000, |_| 100);
        assert!(
            seconds >= 200 && written >= 2 * seconds,
            "{written} {seconds}"
        );
    }

    #[test]
    fn transfer_that_starts_over_is_paced_from_its_start() {
        let start = Instant::now();
        let mut join = Join::new(64 * MIB, start);
        let mut progress = LearnerProgress::default();
        progress.snapshot.len = 1000 * MIB;
        progress.snapshot.received = 500 * MIB;
        assert_eq!(join.grant(progress, start), Some(64 * MIB));
        assert_eq!(join.grant(progress, start + GRACE), None);
        progress.snapshot.index = 1;
        progress.snapshot.received = 0;
        assert_eq!(join.grant(progress, start + GRACE), Some(32 * MIB));
    }

    #[test]
    fn slow_or_stuck_member_stops_pacing() {
        assert_eq!(pace(5000, |_| 1).1, 5);
        assert_eq!(pace(5000, |second| if second < 2 { 1000 } else { 0 }).1, 7);
    }
}
