//! Confirms and records batches of renewals on the leader, and sends a follower's batches there.
//!
//! Invariants:
//! - A batch is checked against a state that includes a read index obtained after it arrived, so a
//!   renewal never succeeds after an acknowledged revocation of the lease or of the user.
//! - That index is from this node's own term. Every later leader is therefore elected, and takes
//!   over the leases, after the renewals were sent.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::{LeaseTime, NodeId, Term};
use hstore_core::machine::Machine;
use hstore_core::renewals::{LeaderId, LogRenewals};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::unlogged::{Backlog, Unlogged};
use super::wire::{AgeRequest, AgeResponse, AuthVersion, RenewRequest, RenewResponse};
use crate::error::NodeError;
use crate::peer::{Rejection, RpcClient, decode, decode_request, encode, kind};
use crate::raft::Consensus;
use crate::read::linearizable::{ReadQueue, leader_changed};
use crate::sync::Mutex;

/// The delay before a lookup is repeated, for example until a new leader has taken over.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Renews leases without waiting for the log.
pub(crate) struct Renewer {
    pub(super) consensus: Consensus,
    rpc: RpcClient,
    reads: ReadQueue,
    unlogged: Mutex<Unlogged>,
    backlog_grew: Notify,
}

impl Renewer {
    pub(crate) fn new(consensus: Consensus, rpc: RpcClient, reads: ReadQueue) -> Renewer {
        Renewer {
            consensus,
            rpc,
            reads,
            unlogged: Mutex::default(),
            backlog_grew: Notify::new(),
        }
    }

    /// Renews a batch on the leader. Returns `None` if that failed or the leader changed.
    pub(super) async fn renew(&self, request: RenewRequest) -> Option<RenewResponse> {
        let leader = self.consensus.election.leader()?;
        let deadline = Instant::now() + self.consensus.timing().read_round;
        let renewing = async {
            if leader == self.consensus.node() {
                self.reads.ready(deadline).await.ok()?;
                return self.record(&request);
            }
            let body = |term, witnesses| {
                encode(&RenewRequest {
                    term,
                    witnesses,
                    ..request.clone()
                })
            };
            let call = self
                .reads
                .confirmer
                .call_leader(leader, kind::RENEW_LEASES, body, deadline);
            decode(&call.await?.1)
        };
        self.while_leader(leader, renewing).await?
    }

    /// Runs `request`, unless the leader changes first.
    pub(crate) async fn while_leader<F: Future>(
        &self,
        leader: NodeId,
        request: F,
    ) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = request => Some(output),
            () = leader_changed(&self.consensus, leader) => None,
        }
    }

    /// Renews a follower's batch. If its witnesses fail, the renewals only extend the leases, and
    /// the follower does not acknowledge them.
    pub(crate) async fn serve_renew(&self, from: NodeId, body: &Bytes) -> Result<Bytes, Rejection> {
        let request: RenewRequest = decode_request(body)?;
        let deadline = Instant::now() + self.consensus.timing().read_round;
        if self
            .apply_index_for(from, &request, deadline)
            .await
            .is_none()
        {
            self.reads.ready(deadline).await?;
        }
        Ok(encode(&self.record(&request).unwrap_or_default()))
    }

    /// Applies the read index for a request. Returns `None` if the sender's witnesses are too few.
    async fn apply_index_for(
        &self,
        from: NodeId,
        request: &RenewRequest,
        deadline: Instant,
    ) -> Option<()> {
        let index = self
            .reads
            .confirmer
            .index_for(from, request.term, &request.witnesses)
            .await?;
        let mut applied = self.consensus.apply.applied();
        let caught_up = applied.wait_for(|applied| index.is_reached(applied.last));
        timeout_at(deadline, caught_up).await.ok()?.ok().map(drop)
    }

    /// Records a batch whose read index has been applied. Returns `None` to decline all of it.
    fn record(&self, request: &RenewRequest) -> Option<RenewResponse> {
        // A later leader's read index would have made this node apply an entry of that leader.
        let leader = self.leadership()?;
        let now = self.consensus.apply.lease_clock().now();
        self.consensus.store().try_with_machine(|machine| {
            let mut unlogged = self.unlogged.lock();
            let has_taken_over = unlogged.leader() == leader && machine.lease_leader() == leader;
            if !has_taken_over || AuthVersion::of(machine.auth()) != request.auth {
                return None;
            }
            let backlog = unlogged.backlog();
            let record = |lease: &i64| unlogged.record(machine, *lease, now).unwrap_or(0);
            let ttls = request.leases.iter().map(record).collect();
            if unlogged.backlog() != backlog {
                self.backlog_grew.notify_one();
            }
            let revision = machine.revision().0;
            Some(RenewResponse { revision, ttls })
        })?
    }

    /// Returns the time since the latest renewal of an open lease, or `None` if the lease is gone.
    /// `leader` is from a linearizable read of [`Machine::lease_leader`].
    pub(crate) async fn age(
        &self,
        lease: i64,
        leader: LeaderId,
        deadline: Instant,
    ) -> Result<Option<Duration>, NodeError> {
        let term = leader.term.0;
        let node = leader.node.0;
        let asking = async {
            loop {
                match self.request_age(AgeRequest { lease, term, node }).await {
                    Some(response) => return response.age_ms.map(Duration::from_millis),
                    None => sleep(RETRY_DELAY).await,
                }
            }
        };
        let age = timeout_at(deadline, asking).await;
        age.map_err(|_elapsed| NodeError::Timeout)
    }

    async fn request_age(&self, request: AgeRequest) -> Option<AgeResponse> {
        let leader = self.consensus.election.leader()?;
        if leader == self.consensus.node() {
            return self.local_age(request);
        }
        let deadline = Instant::now() + self.consensus.timing().read_round;
        let call = self
            .rpc
            .call(leader, kind::LEASE_AGE, encode(&request), deadline);
        decode(&self.while_leader(leader, call).await?.ok()?)
    }

    pub(crate) fn serve_age(&self, body: &Bytes) -> Result<Bytes, Rejection> {
        let response = self.local_age(decode_request(body)?);
        Ok(encode(&response.ok_or(NodeError::NoQuorum)?))
    }

    /// Returns `None` unless this node has the named leader's renewals or has applied a later
    /// takeover.
    fn local_age(&self, request: AgeRequest) -> Option<AgeResponse> {
        let named = LeaderId {
            term: Term(request.term),
            node: NodeId(request.node),
        };
        let now = self.consensus.apply.lease_clock().now();
        let read = |machine: &Machine| {
            let unlogged = self.unlogged.lock();
            let applied = machine.lease_leader();
            let has_all_renewals =
                applied > named || applied == named && unlogged.leader() == named;
            let age_ms = machine.lease(request.lease).map(|state| {
                let logged = state
                    .ends
                    .0
                    .saturating_sub(LeaseTime(0).after_seconds(state.ttl).0);
                let renewed_at = unlogged.renewed_at(request.lease).unwrap_or_default();
                now.0.saturating_sub(logged.max(renewed_at.0))
            });
            has_all_renewals.then_some(AgeResponse { age_ms })
        };
        self.consensus.store().try_with_machine(read)?
    }

    /// Returns this node's ID as leader, if it has a quorum and created the last applied entry in
    /// its current term.
    pub(crate) fn leadership(&self) -> Option<LeaderId> {
        let consensus = &self.consensus;
        let last = consensus.apply.applied().borrow().last?;
        let term = last.term;
        let node = last.leader;
        let leads = consensus.election.leads_quorum() && node == consensus.node();
        (leads && term == consensus.replica.term()).then_some(LeaderId { term, node })
    }

    /// Prepares for the takeover by `leader`, which covers the renewals of earlier terms.
    pub(crate) fn begin_term(&self, leader: LeaderId) {
        let mut unlogged = self.unlogged.lock();
        if unlogged.leader() != leader {
            *unlogged = Unlogged::new(leader);
        }
    }

    pub(crate) fn backlog(&self) -> Backlog {
        self.unlogged.lock().backlog()
    }

    /// Waits until [`Renewer::backlog`] may have grown. Cancel safe, for one waiter.
    pub(crate) async fn backlog_grew(&self) {
        self.backlog_grew.notified().await;
    }

    /// Builds the command that logs all renewals so far. Call [`Renewer::on_logged`] if it is
    /// applied, before building the next one.
    pub(crate) fn command(&self) -> LogRenewals {
        let now = self.consensus.apply.lease_clock().now();
        self.unlogged.lock().command(now)
    }

    pub(crate) fn on_logged(&self) {
        self.unlogged.lock().on_logged();
    }
}
