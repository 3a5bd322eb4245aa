//! Deadlines, backoff and the final error of one call.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hstore_core::error::ErrorCode;
use rand::{RngExt as _, rngs::StdRng};
use tokio::time::Instant;

use crate::address::Address;
use crate::attempt_error::AttemptError;
use crate::error::Error;

/// Bounds of the exponential backoff between rounds of attempts. Jitter scales each delay to
/// 50-100%.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(10);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_millis(400);
/// Minimum timeout of an attempt when time is being reserved for other nodes.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Timeout of a ping in the first round. It exceeds the timeouts for connecting, whose errors are
/// more specific.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// No retry starts with less time remaining than this. The node could not respond in time, and the
/// timeout would turn a definite rejection into an unknown outcome.
const RETRY_TIME_MIN: Duration = Duration::from_millis(300);
/// Determines when a call may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The call is always safe to retry.
    Read,
    /// The call modifies the store and needs a request ID to be retried safely.
    Write,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CallOptions {
    /// Limit for the whole call, including retries.
    pub(crate) total: Duration,
    /// Limit that applies as long as no node has been reached.
    pub(crate) unreachable: Duration,
    /// A larger response fails the call before it is buffered.
    pub(crate) response_bytes_max: usize,
}

/// The progress of one call across its attempts.
pub(super) struct RetryState {
    kind: Kind,
    pub(super) started_at: Instant,
    pub(super) deadline: Instant,
    /// The deadline that applies as long as no node has been reached.
    unreachable_at: Instant,
    /// Whether any attempt may have reached the log.
    pub(super) may_be_applied: bool,
    /// Whether any node was reached.
    reached: bool,
    /// The nodes that failed in this round.
    pub(super) tried: BTreeSet<Address>,
    /// How many of those failed the TLS handshake.
    tls_failures: usize,
    rounds: u32,
    pub(super) renewals: u32,
    pub(super) reauths: u32,
    /// The last error message from each node.
    failures: BTreeMap<Address, String>,
    last: Option<AttemptError>,
}

impl RetryState {
    pub(super) fn new(kind: Kind, call_options: CallOptions) -> RetryState {
        let started_at = Instant::now();
        RetryState {
            kind,
            started_at,
            deadline: started_at + call_options.total,
            unreachable_at: started_at + call_options.unreachable.min(call_options.total),
            may_be_applied: false,
            reached: false,
            tried: BTreeSet::new(),
            tls_failures: 0,
            rounds: 0,
            renewals: 0,
            reauths: 0,
            failures: BTreeMap::new(),
            last: None,
        }
    }

    /// Returns the timeout for the next attempt: the remaining time, or half of it if there are
    /// other nodes to try. Fails if too little time remains.
    pub(super) fn attempt_budget(&self, has_fallback: bool) -> Result<Duration, Error> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() || (self.last.is_some() && remaining < RETRY_TIME_MIN) {
            Err(self.deadline_error())
        } else if has_fallback {
            Ok((remaining / 2).max(ATTEMPT_TIMEOUT_MIN).min(remaining))
        } else {
            Ok(remaining)
        }
    }

    /// Returns the timeout for the next ping. It grows with each round, so that a call with a long
    /// timeout gets through even if every node is slow.
    pub(super) fn ping_budget(&self) -> Result<Duration, Error> {
        let limit = PING_TIMEOUT.saturating_mul(self.rounds + 1);
        Ok(self.attempt_budget(true)?.min(limit))
    }

    /// Starts a new round and returns the delay before it. Fails if that would pass the deadline,
    /// or if every node failed the TLS handshake.
    pub(super) fn backoff(&mut self, rng: &mut StdRng) -> Result<Duration, Error> {
        if self.tls_failures > 0 && self.tls_failures == self.tried.len() && !self.reached {
            return Err(self.deadline_error());
        }
        self.tls_failures = 0;
        self.tried.clear();
        let ceiling = BACKOFF_MIN
            .saturating_mul(1 << self.rounds.min(16))
            .min(BACKOFF_MAX);
        self.rounds += 1;
        let delay = ceiling.mul_f64(rng.random_range(0.5..=1.0));
        let end = if self.reached {
            self.deadline
        } else {
            self.unreachable_at
        };
        let delay = (Instant::now() + delay < end).then_some(delay);
        delay.ok_or_else(|| self.deadline_error())
    }

    pub(super) fn record(&mut self, address: &Address, mut failure: AttemptError) {
        self.reached |= failure.from_node || failure.may_be_applied;
        self.failures
            .insert(address.clone(), failure.message.clone());
        if failure.is_tls_failure() {
            self.tls_failures += 1;
            failure.message = format!("{address}: {}", failure.message);
        }
        // An error from a node is the most informative, followed by a TLS error.
        let rank = |error: &AttemptError| (error.from_node, error.is_tls_failure());
        if (self.last.as_ref()).is_none_or(|last| rank(&failure) >= rank(last)) {
            self.last = Some(failure);
        }
    }

    /// Records a successful ping, and discards an earlier failure to reach another node.
    pub(super) fn record_ping(&mut self) {
        if !self.may_be_applied {
            self.last.take_if(|last| !last.from_node);
        }
    }

    /// Returns the caller's error for a failure that cannot be retried.
    pub(super) fn permanent_error(&self, failure: AttemptError) -> Error {
        let unknown = self.kind == Kind::Write && self.may_be_applied;
        if unknown && !failure.applies_to_all_attempts() {
            return failure.into_unknown_outcome();
        }
        if failure.code == ErrorCode::Unreachable && !failure.from_node {
            return Error::Unreachable {
                tried: failure.message,
            };
        }
        failure.into_error()
    }

    /// Returns the caller's error once time has run out.
    pub(super) fn deadline_error(&self) -> Error {
        let last = self.last.as_ref();
        let description = String::from(last.map_or("nothing was sent", |last| &last.message));
        if self.kind == Kind::Write && self.may_be_applied {
            return last.cloned().map_or(
                Error::OutcomeUnknown { last: description },
                AttemptError::into_unknown_outcome,
            );
        }
        match last {
            Some(failure) if failure.from_node && failure.code != ErrorCode::Timeout => {
                failure.clone().into_error()
            }
            Some(failure) if failure.is_tls_failure() && !self.reached => {
                failure.clone().into_error()
            }
            Some(failure) if failure.code == ErrorCode::Unreachable => {
                let tried: Vec<String> = self
                    .failures
                    .iter()
                    .map(|(address, message)| format!("{address} ({message})"))
                    .collect();
                Error::Unreachable {
                    tried: tried.join(", "),
                }
            }
            _ => Error::Timeout {
                after_ms: self.started_at.elapsed().as_millis() as u64,
                last: description,
            },
        }
    }
}
