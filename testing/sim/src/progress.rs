//! Checks that a faulty leader is replaced in time, while its fault is still in place.
//!
//! The faults of the schedule must target the leader and must not overlap.

use std::time::Duration;

use hstore_node::Node;
use tokio::time::{Instant, sleep_until};

use crate::nemesis::{FaultEvent, Kind};
use crate::world::{World, within};

const HUNG_DISK_LIMIT: Duration = Duration::from_secs(2);
const SILENCE_LIMIT: Duration = Duration::from_millis(400);

/// Follows a schedule that starts now, and returns the violations.
pub(crate) async fn check(world: &World, schedule: &[FaultEvent]) -> Vec<String> {
    let started_at = Instant::now();
    let mut violations = Vec::new();
    for FaultEvent { at_ms, kind, .. } in schedule {
        sleep_until(started_at + Duration::from_millis(*at_ms)).await;
        let limit = match kind {
            Kind::StuckDisk => HUNG_DISK_LIMIT,
            _ => SILENCE_LIMIT,
        };
        let term = |node: &Node| node.status().applied.map(|entry| entry.term);
        let newest = || world.running().iter().filter_map(term).max();
        let before = newest();
        let timeout = |node: &Node| node.health_stats().leader_timeout;
        let timeouts: Vec<_> = world.running().iter().map(timeout).collect();
        if within(limit, || (newest() > before).then_some(()))
            .await
            .is_none()
        {
            violations.push(format!(
                "failover_progress: no new leader committed within {limit:?} of {kind} at \
                 {at_ms} ms, with timeouts of {timeouts:?}"
            ));
        }
    }
    violations
}
