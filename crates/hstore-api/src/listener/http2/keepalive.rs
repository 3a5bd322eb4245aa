//! Detects dead HTTP/2 clients with periodic pings.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hstore_http2::Connection;
use tokio::time::{Instant, Sleep, sleep};

use crate::listener::incoming::WATCH_WRITE_TIMEOUT;
use crate::options;

/// A timer for the next ping or, while a ping is pending, for its timeout.
pub(super) struct Keepalive {
    interval: Duration,
    timeout: Duration,
    ping_pending: bool,
    /// Until this time, a ping may be queued behind the events that a watcher is reading.
    backlog_until: Option<Instant>,
    timer: Pin<Box<Sleep>>,
}

impl Keepalive {
    /// Returns `None` if pings are disabled.
    pub(super) fn new(settings: options::Keepalive) -> Option<Keepalive> {
        let interval = settings.interval?;
        Some(Keepalive {
            interval,
            timeout: settings.timeout,
            ping_pending: false,
            backlog_until: None,
            timer: Box::pin(sleep(interval)),
        })
    }

    /// Restarts the timer. While writes are blocked, the client cannot receive a ping.
    pub(super) fn postpone(&mut self, is_watching: bool) {
        self.backlog_until = is_watching.then(|| Instant::now() + WATCH_WRITE_TIMEOUT);
        self.reset_timer(if self.ping_pending {
            self.timeout
        } else {
            self.interval
        });
    }

    /// Sends pings when due, and completes if no frame arrives in time after one. Must not be
    /// polled after completion.
    pub(super) fn poll_expired(
        &mut self,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        if self.ping_pending && connection.is_alive() {
            self.ping_pending = false;
            self.reset_timer(self.interval);
        }
        while self.timer.as_mut().poll(context).is_ready() {
            if self.ping_pending {
                let Some(deadline) = self.backlog_until.take() else {
                    return Poll::Ready(());
                };
                self.timer.as_mut().reset(deadline);
                continue;
            }
            connection.send_keepalive();
            self.ping_pending = true;
            self.reset_timer(self.timeout);
        }
        Poll::Pending
    }

    fn reset_timer(&mut self, time: Duration) {
        self.timer.as_mut().reset(Instant::now() + time);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use bytes::BytesMut;
    use tokio::time::timeout;

    use super::super::LIMITS;
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(7);
    const TIMEOUT: Duration = Duration::from_secs(3);

    #[tokio::test(start_paused = true)]
    async fn watcher_with_a_backlog_has_longer_to_respond() {
        let mut connection = Connection::new(LIMITS);
        let mut keepalive = Keepalive::new(options::Keepalive::default()).unwrap();
        let started_at = Instant::now();
        keepalive.postpone(true);
        poll_fn(|context| keepalive.poll_expired(&mut connection, context)).await;
        assert_eq!(started_at.elapsed(), WATCH_WRITE_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn expires_unless_client_sends_any_frame() {
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        let unknown_frame = b"\0\0\0\x63\0\0\0\0\0";
        for is_active in [true, false] {
            let mut connection = Connection::new(LIMITS);
            connection.receive(&mut BytesMut::from(&preface[..]));
            let mut keepalive = Keepalive::new(options::Keepalive {
                interval: Some(INTERVAL),
                timeout: TIMEOUT,
            })
            .unwrap();
            let expired = poll_fn(|context| {
                if is_active {
                    connection.receive(&mut BytesMut::from(&unknown_frame[..]));
                }
                keepalive.poll_expired(&mut connection, context)
            });
            let started_at = Instant::now();
            let expired = timeout(10 * INTERVAL, expired).await;
            assert_eq!(expired.is_err(), is_active);
            assert!(is_active || started_at.elapsed() == INTERVAL + TIMEOUT);
        }
    }
}
