//! Reads of keys, history and permissions, and watches.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::auth::{Auth, Principal};
use hstore_core::command::Txn;
use hstore_core::id::Revision;
use hstore_core::outcome::{Outcome, Refusal, Reply};
use hstore_core::range::{Range, RangeResult};
use hstore_core::record::Record;
use hstore_storage::store::{HistoryRefusal, Page, PageRequest, Store};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Node;
use crate::client::ClientId;
use crate::error::NodeError;
use crate::read::response_budget::ResponsePermit;
use crate::status::{Consistency, Header};
use crate::watch::WatchStream;

impl Node {
    /// Reads a range without a response budget. Only for small results, such as a few keys or a
    /// count.
    pub async fn range(
        &self,
        principal: &Principal,
        range: Range,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(Header, Result<RangeResult, Refusal>), NodeError> {
        self.range_within(principal, range, consistency, deadline, None)
            .await
    }

    /// Returns a memory permit for a new response. Hold it for as long as the response exists.
    pub fn response_permit(&self) -> Arc<ResponsePermit> {
        self.shared.reads.responses.permit()
    }

    /// Like [`Node::response_permit`], but a read waits for memory until `deadline`. If the response
    /// will be copied, `cost` converts the size of a key or value to its charge.
    pub fn waiting_permit(
        &self,
        deadline: Instant,
        cost: Option<fn(usize) -> usize>,
    ) -> Arc<ResponsePermit> {
        self.shared
            .reads
            .responses
            .permit_with(Some(deadline), cost)
    }

    /// Reads a range, charging the response to `permit` if there is one.
    pub fn range_within(
        &self,
        principal: &Principal,
        range: Range,
        consistency: Consistency,
        deadline: Instant,
        permit: Option<Arc<ResponsePermit>>,
    ) -> impl Future<Output = Result<(Header, Result<RangeResult, Refusal>), NodeError>> {
        self.shared
            .range_within(principal, range, consistency, deadline, permit)
    }

    /// Reads one page. To continue, request the keys after its last key at the same revision.
    pub async fn page(
        &self,
        request: PageRequest,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(Header, Result<Page, Refusal>), NodeError> {
        self.shared
            .reads
            .barrier
            .wait(consistency, deadline)
            .await?;
        let client = ClientId::of(&request.principal);
        let read = move |store: &Store| store.page(&request);
        let (revision, page) = client.scope(self.shared.read_long(deadline, read)).await?;
        self.shared.check_alive()?;
        Ok((self.header(revision), page))
    }

    /// Returns the records of a key, including tombstones, newest first: at most `limit` of them,
    /// all below revision `before`. A value of 0 disables either bound.
    pub async fn history(
        &self,
        principal: &Principal,
        key: Bytes,
        limit: u64,
        before: Revision,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(Header, Vec<Record>), NodeError> {
        let permit = self.waiting_permit(deadline, None);
        self.history_within(
            principal,
            (key, limit, before),
            consistency,
            deadline,
            &permit,
        )
        .await
    }

    /// Like [`Node::history`], but the caller holds the permit.
    pub async fn history_within(
        &self,
        principal: &Principal,
        (key, limit, before): (Bytes, u64, Revision),
        consistency: Consistency,
        deadline: Instant,
        permit: &Arc<ResponsePermit>,
    ) -> Result<(Header, Vec<Record>), NodeError> {
        self.shared
            .reads
            .barrier
            .wait(consistency, deadline)
            .await?;
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let read = self.shared.read_within(
            principal,
            permit,
            deadline,
            move |store, principal, budget| {
                Ok(
                    match store.history_within(principal, &key, limit, before, budget)? {
                        Ok(history) => Some(Ok(history)),
                        Err(HistoryRefusal::Denied(refusal)) => {
                            Some(Err(NodeError::Denied(refusal)))
                        }
                        Err(HistoryRefusal::OverBudget) => None,
                    },
                )
            },
        );
        let (revision, records) = read
            .await
            .map_err(|error| permit.explain(error, "read fewer versions with a limit"))??;
        Ok((self.shared.header(revision), records))
    }

    /// Runs a [read-only](Txn::is_read_only) transaction without the log.
    pub async fn read_txn(
        &self,
        principal: &Principal,
        txn: Txn,
        consistency: Consistency,
        deadline: Instant,
        permit: &Arc<ResponsePermit>,
    ) -> Result<(Header, Outcome), NodeError> {
        self.shared
            .reads
            .barrier
            .wait(consistency, deadline)
            .await?;
        // The read stops when this future is dropped.
        let caller = Arc::new(());
        let txn = Arc::new(txn);
        let waiting = Arc::downgrade(&caller);
        let read = self.shared.read_within(
            principal,
            permit,
            deadline,
            move |store, principal, budget| {
                store.txn_within(principal, &txn, budget, &|| waiting.strong_count() > 0)
            },
        );
        let outcome = match read.await {
            Err(_) if permit.exceeded_limit().is_some() => {
                Outcome::new(self.shared.store().revision(), Ok(Reply::TooLarge))
            }
            result => result?,
        };
        Ok((self.header(outcome.revision), outcome))
    }

    /// Returns the users, roles and permissions that this node has applied.
    pub fn auth(&self) -> Arc<Auth> {
        self.shared.store().auth()
    }

    /// Subscribes to the changes of [`Node::auth`].
    pub fn subscribe_auth(&self) -> watch::Receiver<Arc<Auth>> {
        self.shared.consensus.apply.auth()
    }

    /// Opens a watch stream. It reflects this node's applied state, which may lag behind the
    /// cluster, and ends when the node stops. Fails until [`Node::is_recovered`].
    pub fn watch(&self) -> Result<WatchStream, NodeError> {
        self.shared.watch()
    }

    /// Waits until this node has applied every entry committed before the call.
    pub fn caught_up(&self, deadline: Instant) -> impl Future<Output = Result<(), NodeError>> {
        self.shared.reads.barrier.caught_up(deadline)
    }
}
