//! Charges what an HTTP/2 connection buffers to the memory budget: request data that no handler has
//! read, and output that the client does not take.
//!
//! Input that does not fit pauses the connection, since handlers usually read it soon. If that
//! lasts, or if output does not fit, the connection is closed.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::listener::warnings::Warnings;
use crate::memory::{Account, Charge, Purpose};

/// How often a paused connection tries again, and for how long.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The output that TLS buffers.
const TLS_BYTES: usize = 64 * 1024;

pub(super) struct Buffers {
    /// `None` if the limits of the connection are small enough to need no budget.
    account: Option<Arc<Account>>,
    input: Option<Charge>,
    output: Option<Charge>,
    /// The start of the pause, and the timer of the next attempt.
    pause: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl Buffers {
    pub(super) fn new(account: Option<Arc<Account>>) -> Buffers {
        Buffers {
            account,
            input: None,
            output: None,
            pause: None,
        }
    }

    /// Charges `unread` bytes of input. Returns whether more may be read; if not, wakes the task later.
    pub(super) fn poll_input(
        &mut self,
        unread: usize,
        context: &mut Context<'_>,
    ) -> io::Result<bool> {
        let Some(account) = self.account.as_ref().filter(|_| unread > 0) else {
            self.input = None;
            self.pause = None;
            return Ok(true);
        };
        let charge = self
            .input
            .get_or_insert_with(|| Charge::empty(account.budget(Purpose::Stream)));
        charge.shrink_to(unread);
        if charge.grow_to(unread).is_ok() {
            self.pause = None;
            return Ok(true);
        }
        let (since, timer) = self
            .pause
            .get_or_insert_with(|| (Instant::now(), Box::pin(sleep(RETRY_INTERVAL))));
        if since.elapsed() > PAUSE_MAX {
            return Err(over_budget());
        }
        while timer.as_mut().poll(context).is_ready() {
            timer.as_mut().reset(Instant::now() + RETRY_INTERVAL);
        }
        Ok(false)
    }

    /// Charges the output buffers in full while the socket is blocked, since handlers fill them.
    pub(super) fn set_blocked(&mut self, is_blocked: bool) -> io::Result<()> {
        match &self.account {
            Some(account) if is_blocked && self.output.is_none() => {
                let charge = Charge::new(
                    account.budget(Purpose::Stream),
                    2 * account.output_bytes + TLS_BYTES,
                );
                self.output = Some(charge.map_err(|_| over_budget())?);
            }
            _ if !is_blocked => self.output = None,
            _ => {}
        }
        Ok(())
    }
}

fn over_budget() -> io::Error {
    static WARNINGS: Warnings = Warnings::new();
    let cause = "the connection's buffers exceed the memory budget";
    if let Some(suppressed) = WARNINGS.admit() {
        tracing::warn!(cause, suppressed, "closing a connection");
    }
    io::Error::other(cause)
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::memory::Pools;

    #[tokio::test(start_paused = true)]
    async fn buffers_beyond_the_budget_pause_and_close_the_connection() {
        // An anonymous connection of this node gets 1 MiB.
        let account = Pools::new(Some(256 << 20), 0).account();
        let mut buffers = Buffers::new(Some(Arc::new(account)));
        let context = &mut Context::from_waker(Waker::noop());
        assert!(buffers.poll_input(1 << 20, context).unwrap());
        buffers.set_blocked(true).unwrap_err();
        assert!(!buffers.poll_input(2 << 20, context).unwrap());
        tokio::time::advance(PAUSE_MAX + RETRY_INTERVAL).await;
        buffers.poll_input(2 << 20, context).unwrap_err();
        assert!(buffers.poll_input(0, context).unwrap());
        buffers.set_blocked(true).unwrap();
    }
}
