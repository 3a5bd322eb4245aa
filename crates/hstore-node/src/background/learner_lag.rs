//! Detects that this learner is too far behind to serve clients.
//!
//! The test is a linearizable read, which fails in the same cases as a client's request: without
//! a leader, over a one-way link, and while the log or a snapshot has yet to be applied.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::error::NodeError;
use crate::shared::Shared;

const INTERVAL: Duration = Duration::from_millis(500);

/// The time limit of the read, unless an election may take longer.
const LAG_MAX: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let limit = LAG_MAX.max(3 * shared.config.election_max);
    loop {
        let is_behind = !shared.is_voter()
            && shared.reads.ready(Instant::now() + limit).await == Err(NodeError::Timeout);
        let update = |was: &mut bool| std::mem::replace(was, is_behind) != is_behind;
        match (shared.is_behind.send_if_modified(update), is_behind) {
            (true, true) => tracing::warn!("this learner is behind or cut off; refusing clients"),
            (true, false) => tracing::info!("this learner has caught up; serving clients"),
            (false, _) => {}
        }
        if !is_behind {
            sleep(INTERVAL).await;
        }
    }
}
