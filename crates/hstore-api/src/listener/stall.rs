//! Decides when a response that is not being read must give its memory to other clients.
//!
//! Invariant: a response is never aborted here while it makes progress, or while only its own
//! connection waits for memory.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hstore_node::ResponsePermit;
use tokio::time::{Instant, Sleep, sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The consecutive checks without progress that make a response stalled. Counting them, instead of
/// measuring the time, keeps a pause of this process from counting against the client.
const CHECKS_MAX: u32 = 5;

/// The logged cause of such an abort.
pub(super) const CAUSE: &str = "the client is not reading, and others wait for its memory";

/// Measures how long a response has been blocked.
#[derive(Debug, Default)]
pub(super) struct StallTimer {
    /// Allocated when a response first blocks.
    next_check: Option<Pin<Box<Sleep>>>,
    checks: u32,
}

impl StallTimer {
    pub(super) fn record_progress(&mut self) {
        self.checks = 0;
    }

    /// Completes once the blocked response that holds `permit` must be aborted.
    pub(super) fn poll_abort(
        &mut self,
        context: &mut Context<'_>,
        permit: &ResponsePermit,
    ) -> Poll<()> {
        let next_check = self
            .next_check
            .get_or_insert_with(|| Box::pin(sleep(CHECK_INTERVAL)));
        loop {
            ready!(next_check.as_mut().poll(context));
            next_check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            self.checks += 1;
            if self.checks >= CHECKS_MAX && permit.is_another_client_waiting() {
                return Poll::Ready(());
            }
        }
    }
}
