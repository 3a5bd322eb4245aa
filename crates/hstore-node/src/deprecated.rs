//! Deprecated aliases for names that were exported by an earlier release, and the functions that
//! take or return the released command and outcome types. The latter have no deprecation warning,
//! because the API of the history checkers uses those types.
#![allow(missing_docs, reason = "each deprecation note names the replacement")]

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use hstore_core::auth::Principal;
use hstore_core::codec::decode_proposal;
use hstore_core::command::Proposal;
use hstore_core::id::{ClusterId, Incarnation, NodeId};
use hstore_core::key::KeyRange;
use hstore_core::outcome::{Outcome, Refusal};
use hstore_core::record::Record;
use hstore_core::reply;
use hstore_core::settings::Settings;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::{
    ClaimError, Event, GrantedClaim, Header, Identity, LeaderState, MemoryPlan, Node, NodeConfig,
    NodeError, PendingClaim, RemoteTrace, RequestTrace, ResponsePermit, TraceTimestamps,
    WatchRequest, WatchStream,
};

#[deprecated(note = "renamed to `ResponsePermit`")]
pub type Allowance = crate::ResponsePermit;

#[deprecated(note = "renamed to `PendingClaim`")]
pub type Claiming = crate::PendingClaim;

#[deprecated(note = "renamed to `GrantedClaim`")]
pub type Holding = crate::GrantedClaim;

#[deprecated(note = "renamed to `InlineExecutors`")]
pub use crate::InlineExecutors as InlineLanes;

#[deprecated(note = "renamed to `Executor`")]
pub type Lane = crate::Executor;

#[deprecated(note = "renamed to `ExecutorClosed`")]
pub use crate::ExecutorClosed as LaneClosed;

#[deprecated(note = "renamed to `Executors`")]
pub use crate::Executors as Lanes;

#[deprecated(note = "renamed to `RemoteTrace`")]
pub type Guest = crate::RemoteTrace;

#[deprecated(note = "renamed to `RequestTrace`")]
pub type Journey = crate::RequestTrace;

#[deprecated(note = "renamed to `TraceTimestamps`")]
pub type Moments = crate::TraceTimestamps;

#[deprecated(note = "renamed to `with_trace`")]
pub async fn follow<T>(trace: Arc<RequestTrace>, call: impl Future<Output = T>) -> T {
    crate::with_trace(trace, call).await
}

#[deprecated(note = "renamed to `in_current_trace`")]
pub fn follow_along<T>(future: impl Future<Output = T>) -> impl Future<Output = T> {
    crate::in_current_trace(future)
}

#[deprecated(note = "renamed to `EffectiveSettings`")]
pub type Effective = crate::EffectiveSettings;

#[deprecated(note = "renamed to `MemberReport`")]
pub type MemberAnswer = crate::MemberReport;

#[deprecated(note = "renamed to `LeaderState`")]
pub type Standing = crate::LeaderState;

impl ResponsePermit {
    #[deprecated(note = "renamed to `exceeded_limit`")]
    pub fn too_large_for(&self) -> Option<usize> {
        self.exceeded_limit()
    }
}

impl PendingClaim {
    #[deprecated(note = "renamed to `wait`")]
    pub async fn answer(self) -> Result<GrantedClaim, ClaimError> {
        self.wait().await
    }
}

impl RequestTrace {
    #[deprecated(note = "renamed to `with_context`")]
    pub fn named(context: Bytes) -> RequestTrace {
        Self::with_context(context)
    }

    #[deprecated(note = "renamed to `timestamps`")]
    pub fn moments(&self) -> TraceTimestamps {
        self.timestamps()
    }
}

impl Identity {
    #[deprecated(note = "renamed to `unassigned`")]
    pub fn draw(incarnation: Incarnation) -> Identity {
        Self::unassigned(incarnation)
    }

    #[deprecated(note = "renamed to `bootstrap`")]
    pub fn found(cluster: ClusterId, cluster_name: String, incarnation: Incarnation) -> Identity {
        Self::bootstrap(cluster, cluster_name, incarnation)
    }
}

/// Decodes the proposals in a log entry's payload, in apply order. One that is undecodable or later
/// than cluster version 1 yields `None`. New code uses [`encoded_proposals`](crate::encoded_proposals).
pub fn proposals_of(payload: &Bytes) -> Vec<Option<Proposal>> {
    let proposals = crate::encoded_proposals(payload).into_iter();
    proposals.map(|bytes| decode_proposal(bytes).ok()).collect()
}

/// Converts an outcome. A refusal that the released type lacks becomes an error, which keeps its
/// code and message.
fn released_outcome(
    result: Result<(Header, reply::Outcome), NodeError>,
) -> Result<(Header, Outcome), NodeError> {
    let (header, outcome) = result?;
    if let Err(refusal) = &outcome.result {
        Refusal::try_from(refusal.clone()).map_err(|later| NodeError::from_refusal(&later))?;
    }
    Ok((header, outcome.into()))
}

impl NodeConfig {
    #[deprecated(note = "use `NodeOptions::with_memory`, which also raises limits")]
    pub fn fit(&mut self, memory_bytes: u64) {
        let plan = MemoryPlan::new(Some(memory_bytes));
        self.cache_bytes = plan.cache as u64;
        for bound in [
            &mut self.recent_bytes_max,
            &mut self.proposal_bytes_max,
            &mut self.answer_bytes_max.all,
            &mut self.watch_bytes_max,
        ] {
            *bound = plan.scale_down(*bound);
        }
        self.answer_bytes_max.one = plan.response_bytes_max;
    }

    #[deprecated(note = "use `NodeOptions::with_memory`")]
    pub fn cache_share(memory_bytes: u64) -> u64 {
        MemoryPlan::new(Some(memory_bytes)).cache as u64
    }

    #[deprecated(note = "use `NodeOptions::with_memory`")]
    pub fn share(bound_bytes: usize, memory_bytes: u64) -> usize {
        MemoryPlan::new(Some(memory_bytes)).scale_down(bound_bytes)
    }
}

impl Node {
    /// Like [`Node::submit`], with the types of cluster version 1.
    pub fn propose(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> impl Future<Output = Result<(Header, Outcome), NodeError>> {
        self.submit(proposal.into(), deadline).map(released_outcome)
    }

    /// Like [`Node::keep_lease_alive`], with the types of cluster version 1.
    pub async fn renew_lease(
        &self,
        principal: &Principal,
        lease: i64,
        deadline: Instant,
    ) -> Result<(Header, Outcome), NodeError> {
        released_outcome(self.keep_lease_alive(principal, lease, deadline).await)
    }

    #[deprecated(note = "renamed to `reserve_member`")]
    pub async fn expect_member(
        &self,
        principal: &Principal,
        peer_address: String,
        learner: bool,
        deadline: Instant,
    ) -> Result<NodeId, NodeError> {
        self.reserve_member(principal, peer_address, learner, deadline)
            .await
    }

    #[deprecated(note = "renamed to `defragment`")]
    pub fn tidy(&self) {
        self.defragment();
    }

    #[deprecated(note = "renamed to `response_permit`")]
    pub fn allowance(&self) -> Arc<ResponsePermit> {
        self.response_permit()
    }

    #[deprecated(note = "renamed to `take_remote_traces`")]
    pub fn guests(&self) -> Option<mpsc::Receiver<RemoteTrace>> {
        self.take_remote_traces()
    }

    #[deprecated(note = "renamed to `leader_state`")]
    pub fn standing(&self) -> watch::Receiver<LeaderState> {
        self.leader_state()
    }

    #[deprecated(note = "renamed to `subscribe_settings`")]
    pub fn follow_settings(&self) -> watch::Receiver<Arc<Settings>> {
        self.subscribe_settings()
    }

    #[deprecated(note = "renamed to `set_own_name`")]
    pub fn call_itself(&self, name: &str) {
        self.set_own_name(name);
    }
}

impl Event {
    #[deprecated(note = "renamed to `is_continued`")]
    pub fn goes_on(&self) -> bool {
        self.is_continued()
    }

    #[deprecated(note = "renamed to `get_or_encode`")]
    pub fn told(&self, encode: impl FnOnce(&Record, Option<&Record>) -> Bytes) -> &Bytes {
        self.get_or_encode(encode)
    }
}

impl WatchRequest {
    #[deprecated(note = "renamed to `new`")]
    pub fn of(keys: KeyRange) -> WatchRequest {
        Self::new(keys)
    }
}

impl WatchStream {
    #[deprecated(note = "renamed to `request_progress`")]
    pub fn ask_progress(&self) {
        self.request_progress();
    }

    #[deprecated(note = "renamed to `control_backlog`")]
    pub fn words_waiting(&self) -> usize {
        self.control_backlog()
    }
}
