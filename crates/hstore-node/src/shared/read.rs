//! Reads the store with the requested consistency, from memory or on the read pool.

use std::sync::Arc;

use hstore_core::auth::Principal;
use hstore_core::outcome::Refusal;
use hstore_core::range::{Range, RangeResult};
use hstore_storage::store::{Attempt, ReadOutcome, ResponseBudget, Store, StoreFault, Unbounded};
use tokio::time::{Instant, timeout_at};

use super::Shared;
use crate::client::ClientId;
use crate::env::ExecutorClosed;
use crate::error::NodeError;
use crate::read::response_budget::ResponsePermit;
use crate::read::short_read;
use crate::status::{Consistency, Header, Recovered};
use crate::watch::{HistorySource, WatchStream};

/// After a read from memory of a range with more keys, the other clients' tasks run first.
const YIELD_KEYS: u64 = 64;

impl Shared {
    pub(crate) async fn range_within(
        &self,
        principal: &Principal,
        range: Range,
        consistency: Consistency,
        deadline: Instant,
        permit: Option<Arc<ResponsePermit>>,
    ) -> Result<(Header, Result<RangeResult, Refusal>), NodeError> {
        self.reads.barrier.wait(consistency, deadline).await?;
        let attempt = if range.keys.is_one() {
            self.store()
                .try_range_within(principal, &range, budget_of(permit.as_ref()))
        } else {
            Box::pin(self.try_range_in_turn(principal, &range, permit.as_ref())).await
        };
        let read = match attempt.map_err(|fault| self.read_failed(&fault))? {
            Attempt::Read(read) => read,
            // Boxed to keep the future small for the common case.
            deferred => {
                let read = Box::pin(self.range_slow(deferred, principal, range, deadline, permit));
                ClientId::of(principal).scope(read).await?
            }
        };
        self.check_alive()?;
        Ok((self.header(read.revision), read.result))
    }

    /// Reads several keys from memory. Each request is a task, so a client with thousands in flight
    /// would otherwise occupy the thread for all of them.
    async fn try_range_in_turn(
        &self,
        principal: &Principal,
        range: &Range,
        permit: Option<&Arc<ResponsePermit>>,
    ) -> Result<Attempt, StoreFault> {
        let _turn = self.reads.pool.inline_turn().await;
        let attempt = self
            .store()
            .try_range_within(principal, range, budget_of(permit))?;
        let is_large = match &attempt {
            Attempt::Read(read) => read.result.as_ref().is_ok_and(|it| it.count > YIELD_KEYS),
            _ => true,
        };
        if is_large {
            tokio::task::yield_now().await;
        }
        Ok(attempt)
    }

    /// Reads a range that needs the disk or a long scan.
    async fn range_slow(
        &self,
        mut attempt: Attempt,
        principal: &Principal,
        range: Range,
        deadline: Instant,
        permit: Option<Arc<ResponsePermit>>,
    ) -> Result<ReadOutcome, NodeError> {
        if attempt == Attempt::NeedsDisk {
            let principal = principal.clone();
            let range = range.clone();
            let permit = permit.clone();
            let read = move |store: &Store| {
                short_read::read(store, &principal, &range, budget_of(permit.as_ref()))
            };
            attempt = self.read_short(deadline, read).await?;
        }
        let principal = principal.clone();
        let budget = permit.clone();
        let read =
            move |store: &Store| store.range_within(&principal, &range, budget_of(budget.as_ref()));
        let outcome = match attempt {
            Attempt::Read(outcome) => Some(outcome),
            Attempt::TakesLong => self.read_long(deadline, read.clone()).await?,
            _ => None,
        };
        if let Some(outcome) = outcome {
            return Ok(outcome);
        }
        let permit = permit.ok_or(NodeError::Overloaded)?;
        Box::pin(permit.retry(|deadline| self.read_long(deadline, read.clone()))).await
    }

    pub(crate) fn watch(&self) -> Result<WatchStream, NodeError> {
        self.check_serving()?;
        if !self.reads.barrier.has_recovered(Recovered::Everything) {
            return Err(self.reads.barrier.not_recovered());
        }
        WatchStream::open(&self.hub, self.history_source())
    }

    pub(crate) fn history_source(&self) -> HistorySource {
        HistorySource {
            store: self.store().clone(),
            readers: self.reads.pool.clone(),
            shutdown: self.shutdown.clone(),
        }
    }

    /// Runs a read that returns `None` if its result does not fit in `permit`, and then waits for
    /// memory.
    pub(crate) async fn read_within<T: Send + 'static>(
        &self,
        principal: &Principal,
        permit: &Arc<ResponsePermit>,
        deadline: Instant,
        read: impl Fn(&Store, &Principal, &ResponsePermit) -> Result<Option<T>, StoreFault>
        + Clone
        + Send
        + Sync
        + 'static,
    ) -> Result<T, NodeError> {
        let client = ClientId::of(principal);
        let principal = principal.clone();
        let budget = Arc::clone(permit);
        let read = move |store: &Store| read(store, &principal, &budget);
        let attempt = move |deadline| self.read_long(deadline, read.clone());
        let result = match client.scope(attempt(deadline)).await? {
            Some(result) => result,
            None => client.scope(Box::pin(permit.retry(attempt))).await?,
        };
        self.check_alive().map(|()| result)
    }

    /// Runs a short blocking read on the read pool.
    pub(crate) async fn read_short<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl FnOnce(&Store) -> Result<T, StoreFault> + Send + 'static,
    ) -> Result<T, NodeError> {
        let store = self.store().clone();
        let reading = self.reads.pool.run(move || read(&store));
        self.await_read(deadline, reading).await
    }

    /// Runs a potentially long blocking read on the read pool.
    pub(crate) async fn read_long<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl FnOnce(&Store) -> Result<T, StoreFault> + Send + 'static,
    ) -> Result<T, NodeError> {
        let store = self.store().clone();
        let reading = self.reads.pool.run_long(move || read(&store));
        self.await_read(deadline, reading).await
    }

    async fn await_read<T>(
        &self,
        deadline: Instant,
        reading: impl Future<Output = Result<Result<T, StoreFault>, ExecutorClosed>>,
    ) -> Result<T, NodeError> {
        match timeout_at(deadline, reading).await {
            Ok(Ok(Ok(value))) => Ok(value),
            Ok(Ok(Err(fault))) => Err(self.read_failed(&fault)),
            Ok(Err(_closed)) => Err(self.stop_error()),
            Err(_elapsed) => Err(NodeError::Timeout),
        }
    }
}

fn budget_of(permit: Option<&Arc<ResponsePermit>>) -> &dyn ResponseBudget {
    match permit {
        Some(permit) => &**permit,
        None => &Unbounded,
    }
}
