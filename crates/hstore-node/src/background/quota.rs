//! Enforces the storage quota. A node that exceeds it raises a cluster-wide alarm through the log,
//! and clears the alarm once space has been freed.
//!
//! Usage counts blocks, including compacted data that is not reclaimed yet, and the write buffer.
//! While the alarm is active, compaction reclaims all garbage regardless of cost.
//!
//! A flush can shrink the write buffer by far more than the hysteresis, because blocks are
//! compressed. Only blocks can therefore raise the alarm.
//!
//! A voter whose disk is nearly full counts as over its quota.
//!
//! Invariants:
//! - A node only clears alarms that it raised itself. The leader also clears those of former
//!   members.
//! - The threshold for clearing is below the one for raising, so that the alarm does not flap.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hstore_core::alarm::{Alarm, AlarmChange, AlarmKind};
use hstore_core::injected_bugs::{self, Bug};
use hstore_core::proposal::Command;
use tokio::time::timeout;

use crate::env::Executor;
use crate::shared::Shared;
use crate::shared::repair::DiskSpace;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The alarm is cleared below this fraction of the quota.
const CLEAR_BELOW_TENTHS: u64 = 9;

/// Runs until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, flusher: Executor) {
    loop {
        let _elapsed = timeout(POLL_INTERVAL, shared.repair.disk_space_changed.notified()).await;
        // Waiting for the regular flush would delay the alarm by seconds.
        if is_over_quota_only_with_buffer(&shared) {
            let store = shared.store().clone();
            if let Ok(Err(fault)) = flusher.run(move || store.flush()).await {
                shared.fail_stop(&fault);
            }
        }
        for change in changes(&shared) {
            let (verb, kind, node) = match change {
                AlarmChange::Raise(alarm) => ("raising", alarm.kind, alarm.node),
                AlarmChange::Clear { kind, node } => ("clearing", kind, node),
            };
            tracing::warn!(alarm = kind.as_str(), %node, "{verb} an alarm");
            if let Err(error) = shared.propose_internal(Command::Alarm(change)).await {
                // The next poll retries.
                tracing::debug!("failed to change the alarm: {error}");
            }
        }
    }
}

fn is_over_quota_only_with_buffer(shared: &Shared) -> bool {
    shared.effective().quota_bytes.is_some_and(|quota| {
        let stats = shared.store().stats();
        stats.block_bytes <= quota && stats.used_bytes() > quota
    })
}

fn changes(shared: &Shared) -> Vec<AlarmChange> {
    let me = shared.identity.node;
    let notices = shared.store().notices();
    let quota = shared.effective().quota_bytes;
    // A learner must not stop the writes of the voters.
    let is_disk_full = shared.repair.disk_space() == DiskSpace::Exhausted
        && shared.consensus.membership().is_voter(me);
    let raised = |alarm: &&Alarm| alarm.kind == AlarmKind::NoSpace && alarm.node == me;
    let own_alarm = notices.alarms.iter().find(raised);
    let is_suppressed = injected_bugs::is_enabled(Bug::AlarmOnlyLocal);
    if (quota.is_none() && !is_disk_full && notices.alarms.is_empty()) || is_suppressed {
        return Vec::new();
    }
    let stats = shared.store().stats();
    let bytes = if own_alarm.is_some() {
        shared.store().request_full_reclaim();
        stats.used_bytes()
    } else {
        stats.block_bytes
    };
    // Garbage should not be what takes the node over its quota.
    let garbage = stats.block_bytes - stats.live_bytes;
    if quota.is_some_and(|it| bytes > it / 10 * CLEAR_BELOW_TENTHS && garbage > it / 10) {
        shared.store().request_full_reclaim();
    }
    let change = if is_disk_full {
        own_alarm.is_none().then_some(true)
    } else {
        own_change(quota, bytes, own_alarm)
    };
    let mut changes = Vec::new();
    changes.extend(change.map(|raise| {
        let kind = AlarmKind::NoSpace;
        let is_strict = shared.has_strict_quota.load(Ordering::Relaxed);
        let (node, automatic) = (me, is_disk_full || !is_strict);
        if raise {
            AlarmChange::Raise(Alarm {
                kind,
                node,
                automatic,
            })
        } else {
            AlarmChange::Clear { kind, node }
        }
    }));
    if shared.consensus.leads_quorum() {
        let membership = shared.consensus.membership();
        let orphaned = notices.alarms.iter().filter(|alarm| {
            alarm.automatic && alarm.node != me && !membership.members.contains_key(&alarm.node)
        });
        changes.extend(orphaned.map(|alarm| AlarmChange::Clear {
            kind: alarm.kind,
            node: alarm.node,
        }));
    }
    changes
}

/// Returns `Some(true)` to raise this node's alarm, `Some(false)` to clear it, or `None` to do
/// nothing.
fn own_change(quota: Option<u64>, bytes: u64, own_alarm: Option<&Alarm>) -> Option<bool> {
    match (own_alarm, quota) {
        (None, Some(quota)) if bytes > quota => Some(true),
        (Some(_), _) if injected_bugs::is_enabled(Bug::AlarmStays) => None,
        (Some(alarm), None) if alarm.automatic => Some(false),
        (Some(alarm), Some(quota))
            if alarm.automatic && bytes < quota / 10 * CLEAR_BELOW_TENTHS =>
        {
            Some(false)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {

    use hstore_core::id::NodeId;

    use super::*;

    #[test]
    fn alarm_is_raised_above_quota_and_cleared_with_hysteresis() {
        let alarm = |automatic| Alarm {
            kind: AlarmKind::NoSpace,
            node: NodeId(1),
            automatic,
        };
        let (own, manual) = (alarm(true), alarm(false));
        let table = [
            (None, 1001, None, None),
            (Some(1000), 1000, None, None),
            (Some(1000), 1001, None, Some(true)),
            (Some(1000), 1001, Some(&own), None),
            (Some(1000), 900, Some(&own), None),
            (Some(1000), 899, Some(&own), Some(false)),
            // The quota was removed.
            (None, 1001, Some(&own), Some(false)),
            // Manually raised alarms stay.
            (Some(1000), 0, Some(&manual), None),
            (None, 0, Some(&manual), None),
        ];
        for (quota, bytes, own_alarm, expected) in table {
            let actual = own_change(quota, bytes, own_alarm);
            assert_eq!(actual, expected, "{quota:?} {bytes} {own_alarm:?}");
        }
    }
}
