//! Detects that this learner is too far behind to serve clients.
//!
//! The test is a linearizable read, which fails in the same cases as a client's request: without
//! a leader, over a one-way link, and while the log or a snapshot has yet to be applied.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::error::NodeError;
use crate::shared::Shared;

const INTERVAL: Duration = Duration::from_millis(500);

/// The time limit of the read, unless an election may take longer.
const LAG_MAX: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let limit = LAG_MAX.max(3 * shared.config.election_max);
    loop {
        let started_at = Instant::now();
        let is_behind = !shared.is_voter()
            && !is_plainly_current(&shared)
            && match shared.reads.ready(started_at + limit).await {
                Ok(()) => false,
                Err(NodeError::Timeout) => true,
                // A full queue shows nothing about the lag.
                Err(_) => *shared.is_behind.borrow() || !shared.leader_state.borrow().quorum,
            };
        let update = |was: &mut bool| std::mem::replace(was, is_behind) != is_behind;
        match (shared.is_behind.send_if_modified(update), is_behind) {
            (true, true) => tracing::warn!("this learner is behind or cut off; refusing clients"),
            (true, false) => tracing::info!("this learner has caught up; serving clients"),
            (false, _) => {}
        }
        sleep_until(started_at + INTERVAL).await;
    }
}

/// Returns whether the latest probe of the leader makes the read unnecessary. A read may cost the
/// leader a heartbeat to every member.
fn is_plainly_current(shared: &Shared) -> bool {
    let leader = shared.leader_state.borrow().leader;
    let report = leader.and_then(|leader| shared.monitor.report(leader));
    let applied = shared.consensus.applied().borrow().index();
    report.is_some_and(|report| (1..=applied.0).contains(&report.applied))
}
