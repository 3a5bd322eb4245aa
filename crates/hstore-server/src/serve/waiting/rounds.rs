//! The loop in which a starting node waits for the other members of its cluster.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::serve::progress::Progress;

/// Nodes that start together agree within this time, so nothing is reported before it.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// Paces the rounds, and reports each new reason for waiting once.
pub(crate) struct Rounds {
    progress: Progress,
    started_at: Instant,
    reported: String,
}

impl Rounds {
    pub(crate) fn new(progress: Progress) -> Rounds {
        Rounds {
            progress,
            started_at: Instant::now(),
            reported: String::new(),
        }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.elapsed() >= QUIET_TIME
    }

    /// Ends a round that did not complete the wait.
    pub(crate) async fn next(&mut self, reason: Option<String>, delay: Duration) {
        if let Some(reason) = reason.filter(|reason| self.is_slow() && *reason != self.reported) {
            tracing::warn!(reason, "waiting for the cluster");
            self.progress.waiting(&reason);
            self.reported = reason;
        }
        sleep(delay).await;
    }
}
