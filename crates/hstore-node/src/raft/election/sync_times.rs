//! Compares the sync times of the voters' disks (ADR 0007).
//!
//! An election or a commit needs only the fastest majority, so one slow or hung disk among more
//! voters has no effect on the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hstore_core::id::NodeId;
use hstore_core::membership::Membership;

use super::Election;
use crate::peer::{Monitor, SyncReport};
use crate::raft::log::disk_health::Comparison;
use crate::timing::{SYNC_MAX, SyncTime};

/// Returns the time in which the fastest majority syncs, unless too few voters are in `times`.
fn majority_time(membership: &Membership, times: &BTreeMap<NodeId, Duration>) -> Option<Duration> {
    let of_config = |voters: &BTreeSet<NodeId>| {
        let mut times: Vec<_> = voters.iter().filter_map(|it| times.get(it)).collect();
        times.sort_unstable();
        times.get(voters.len() / 2).copied().copied()
    };
    let majorities: Option<Vec<_>> = membership.voters.iter().map(of_config).collect();
    majorities?.into_iter().max()
}

impl Election {
    /// Returns what this node tells the peers that probe it.
    pub(crate) fn sync_report(&self) -> SyncReport {
        let majority = match self.timing.sync_time() {
            SyncTime::Reported(time) => Some(time),
            SyncTime::Guessed(_) => None,
        };
        SyncReport {
            own_ms: self.own_sync_time().as_millis() as u64,
            majority_ms: majority.map(|it| it.as_millis() as u64),
        }
    }

    /// Returns how long this node's recent syncs have taken, including one in progress.
    fn own_sync_time(&self) -> Duration {
        self.timing.disk_sample * self.log.disk.sync_samples()
    }

    /// Adapts the timers and the verdict on the disk to the latest probes. `known` keeps the last
    /// time that a majority has reported, to this node or to a peer.
    pub(crate) fn compare_sync_times(
        &self,
        membership: &Membership,
        monitor: &Monitor,
        known: &mut Duration,
    ) {
        let own = self.own_sync_time();
        let mut reports = monitor.sync_reports();
        reports.retain(|node, _| membership.is_voter(*node));
        let mut times: BTreeMap<_, _> = reports
            .iter()
            .map(|(node, report)| (*node, Duration::from_millis(report.own_ms)))
            .collect();
        let fastest = times.values().min().copied();
        times.insert(self.replica.node, own);
        let majority = majority_time(membership, &times);
        // A node that probes only its leader takes that one's figure, and keeps it for an election.
        let relayed_ms = reports.values().filter_map(|it| it.majority_ms).min();
        *known = majority
            .or(relayed_ms.map(Duration::from_millis))
            .unwrap_or(*known);
        self.timing.set_sync_time(match majority {
            Some(time) => SyncTime::Reported(time),
            // The disks may have slowed down since then, and this node's is the only sample.
            None if !self.is_leader() && !self.has_leader_contact() => {
                SyncTime::Guessed(own.max(*known))
            }
            None => SyncTime::Guessed(*known),
        });
        let allowance = self.timing.with_sync(Duration::ZERO);
        self.log.disk.compare(Comparison {
            allowance: allowance.div_duration_f32(self.timing.disk_sample) as u32,
            is_like_all: !own.is_zero() && fastest.is_some_and(|it| 2 * it >= own),
            is_like_majority: !own.is_zero() && own <= SYNC_MAX.min(2 * *known),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_fastest_majority_counts() {
        // The first voter and the size of each configuration, and the times from node 1 onward.
        for (configs, times_ms, expected_ms) in [
            (&[(1, 3)][..], &[0, 0, 9000][..], Some(0)),
            (&[(1, 3)], &[0, 800], Some(800)),
            (&[(1, 3)], &[800, 700, 900], Some(800)),
            (&[(1, 5)], &[0, 0, 9000, 0], Some(0)),
            (&[(1, 3), (2, 3)], &[0, 0, 500, 700], Some(500)),
            (&[(2, 3)], &[0, 0], None),
        ] {
            let voters = |&(first, size)| (first..first + size).map(NodeId).collect();
            let membership = Membership {
                voters: configs.iter().map(voters).collect(),
                ..Membership::default()
            };
            let times = times_ms.iter().copied().map(Duration::from_millis);
            let found = majority_time(&membership, &(1..).map(NodeId).zip(times).collect());
            let expected = expected_ms.map(Duration::from_millis);
            assert_eq!(found, expected, "{times_ms:?}");
        }
    }
}
