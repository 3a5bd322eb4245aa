//! A caller's view of one lookup, and of the record that was remembered when it began.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, select_ok};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{GRACE, KEPT_GRACE, LookupError, Outcome, Record, Resolver};
use crate::address::Address;

/// How long a caller without a deadline waits for a lookup. It allows for one unresponsive name
/// server, which resolvers abandon after five seconds.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// A lookup that is running or has ended. Dropping this does not cancel it.
#[derive(Debug)]
pub struct Lookup {
    pub(super) outcome: watch::Receiver<Option<Outcome>>,
    pub(super) started_at: Instant,
    pub(super) remembered: Option<Arc<Record>>,
    pub(super) is_denied: bool,
    pub(super) is_kept: bool,
}

/// A record to dial.
#[derive(Debug)]
pub struct Answer {
    /// The name and its addresses.
    pub record: Arc<Record>,
    /// Whether the record is from this lookup, rather than remembered.
    pub is_current: bool,
}

impl Lookup {
    pub(super) fn ended(outcome: Outcome) -> Lookup {
        Lookup {
            outcome: watch::channel(Some(outcome)).1,
            started_at: Instant::now(),
            remembered: None,
            is_denied: false,
            is_kept: false,
        }
    }

    /// Waits for what DNS answers now. The caller limits the time.
    pub async fn current(&self) -> Result<Arc<Record>, LookupError> {
        // The sender is dropped only after it has sent the outcome.
        drop(self.outcome.clone().wait_for(Option::is_some).await);
        self.outcome().expect("the lookup has ended")
    }

    /// Like [`Lookup::current`], but returns `None` once the lookup counts as slow.
    pub async fn prompt(&self) -> Option<Result<Arc<Record>, LookupError>> {
        let grace = if self.is_kept { KEPT_GRACE } else { GRACE };
        let left = grace.saturating_sub(self.started_at.elapsed());
        timeout(left, self.current()).await.ok()
    }

    /// Returns the current record, or the remembered one if the lookup is slow or fails. The caller
    /// limits the time.
    pub async fn answer(&self) -> Result<Answer, LookupError> {
        let remembered = |record| Answer {
            record,
            is_current: false,
        };
        if let Some(record) = &self.remembered
            && self.prompt().await.is_none()
        {
            return Ok(remembered(Arc::clone(record)));
        }
        match self.current().await {
            Ok(record) => Ok(Answer {
                record,
                is_current: true,
            }),
            Err(error) => self.fallback(&error).map(remembered).ok_or(error),
        }
    }

    /// Returns the time at which this lookup began.
    pub fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Returns the last record that DNS gave before this lookup.
    pub fn last_record(&self) -> Option<&Record> {
        self.remembered.as_deref()
    }

    /// Returns whether DNS has answered since [`Lookup::last_record`] that there is no such record.
    pub fn is_denied(&self) -> bool {
        self.is_denied
    }

    pub(super) fn outcome(&self) -> Option<Outcome> {
        self.outcome.borrow().clone()
    }

    /// Returns the record to dial after the lookup has failed with `error`.
    pub(crate) fn fallback(&self, error: &LookupError) -> Option<Arc<Record>> {
        // Kubernetes removes the name of a pod that is not ready, which a member without a leader
        // may be. The peer handshake checks who is at the address.
        let is_usable = self.is_kept || matches!(error, LookupError::Unavailable(_));
        self.remembered.clone().filter(|_| is_usable)
    }
}

/// Waits until one of `addresses` can be dialed without waiting for DNS, or until all lookups have
/// failed, for at most [`LOOKUP_TIMEOUT`]. Call it before starting a fixed deadline for connecting.
pub fn await_lookup(addresses: &[impl Display]) -> BoxFuture<'static, ()> {
    await_any(addresses.iter().map(ToString::to_string).collect())
}

fn await_any(addresses: Vec<String>) -> BoxFuture<'static, ()> {
    let answer = |address: &String| {
        let lookup = Resolver::default().host(address.parse::<Address>().ok()?.host());
        Some(async move { lookup.answer().await }.boxed())
    };
    let wait = async move {
        let answers: Vec<_> = addresses.iter().filter_map(answer).collect();
        if !answers.is_empty() {
            // The connection attempt reports a failure.
            drop(timeout(LOOKUP_TIMEOUT, select_ok(answers)).await);
        }
    };
    wait.boxed()
}
