//! The proposal queue, bounded in count and in bytes. Local callers are rejected when it is full.
//!
//! Invariants:
//! - A peer waits for the capacity of only one proposal at a time. The semaphores are fair, so a
//!   larger reservation would absorb all freed capacity and starve other callers.
//! - Internal proposals have reserved slots, so they are accepted even when the queue is full.
//!   Each client also has a few spare slots, so that one cannot shut out the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::capacity::{self, Usage};
use hstore_core::outcome::Outcome;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::acknowledge::Queued;
use super::outbox::{Outbox, PeerResponder};
use super::pending::{PendingProposal, ProposalState, QueuePermit, Waiter};
use super::share::Share;
use super::throttle::Throttle;
use super::wire::{Failure, ProposalResult, RequestItem};
use crate::client::{ClientId, ClientSemaphores};
use crate::error::NodeError;
use crate::trace::{self, RequestTrace};

/// The upper limit on a proposal's timeout.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// Slots reserved for internal proposals (lease expiry, alarms, compaction), which are few and
/// small.
const INTERNAL_SLOTS: usize = 8;

/// The slots beyond a full queue, how many of them one client may hold, and the size of each.
const SPARE_SLOTS: usize = 256;
const SPARE_SLOTS_PER_CLIENT: usize = 8;
const SPARE_BYTES_MAX: u32 = 16 * 1024;

const NEVER_CLOSED: &str = "the queue's semaphores are never closed";

#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimits {
    pub(crate) proposals_max: usize,
    pub(crate) bytes_max: usize,
}

/// The sending side of the proposal queue. Clones share the queue.
#[derive(Clone, Debug)]
pub(crate) struct Queue {
    limits: QueueLimits,
    slots: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    internal_slots: Arc<Semaphore>,
    spare_slots: Arc<Semaphore>,
    spare_shares: Arc<ClientSemaphores>,
    tx: mpsc::Sender<PendingProposal>,
    /// The bytes available to calls that wait for a user function. Further calls are rejected.
    pub(super) call_bytes: Arc<Semaphore>,
    pub(crate) throttle: Arc<Throttle>,
}

impl Queue {
    pub(super) fn new(limits: QueueLimits) -> (Queue, mpsc::Receiver<PendingProposal>) {
        // Every proposal in the channel holds a slot, so the channel cannot fill up first.
        let (tx, rx) = mpsc::channel(limits.proposals_max + INTERNAL_SLOTS + SPARE_SLOTS);
        let queue = Queue {
            limits,
            slots: Arc::new(Semaphore::new(limits.proposals_max)),
            bytes: Arc::new(Semaphore::new(limits.bytes_max)),
            internal_slots: Arc::new(Semaphore::new(INTERNAL_SLOTS)),
            spare_slots: Arc::new(Semaphore::new(SPARE_SLOTS)),
            spare_shares: Arc::new(ClientSemaphores::new(SPARE_SLOTS_PER_CLIENT)),
            tx,
            call_bytes: Arc::new(Semaphore::new(limits.bytes_max / 2)),
            throttle: Arc::default(),
        };
        (queue, rx)
    }

    /// Returns the number of pending proposals, excluding those in reserved slots.
    pub(crate) fn waiting(&self) -> usize {
        self.limits.proposals_max - self.slots.available_permits()
    }

    /// Waits until only internal proposals are pending.
    pub(crate) async fn drained(&self) {
        let all = u32::try_from(self.limits.proposals_max).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        let _all = self.slots.acquire_many(all).await;
        let _spare = self.spare_slots.acquire_many(SPARE_SLOTS as u32).await;
    }

    /// Proposes an internal command, using a reserved slot, and waits for its outcome.
    pub(crate) async fn propose_internal(
        &self,
        bytes: Bytes,
        deadline: Instant,
    ) -> Result<Outcome, NodeError> {
        let permit = self.try_reserve(&self.internal_slots, 0)?;
        self.submit(permit, bytes, Share::internal(), false, deadline)?
            .outcome()
            .await
    }

    /// Queues a client's command.
    pub(crate) fn propose_for_client(
        &self,
        bytes: Bytes,
        share: Share,
        idempotent: bool,
        deadline: Instant,
    ) -> Result<Queued, NodeError> {
        let size = self.checked_size(&bytes)?;
        let permit = self.try_reserve(&self.slots, size);
        let permit = permit.or_else(|full| self.spare_slot(share.client, size).ok_or(full))?;
        self.submit(permit, bytes, share, idempotent, deadline)
    }

    fn spare_slot(&self, client: ClientId, size: u32) -> Option<QueuePermit> {
        if size > SPARE_BYTES_MAX || client == ClientId::default() {
            return None;
        }
        let share = self.spare_shares.get(client).try_acquire_owned().ok()?;
        let slot = Arc::clone(&self.spare_slots).try_acquire_owned().ok()?;
        Some(Arc::new((slot, share)))
    }

    /// Queues `bytes` in the slot of `original`, which must have left the queue and waits for the
    /// result. Returns `None` if the queue is full or closed.
    pub(super) fn propose_instead(
        &self,
        original: &PendingProposal,
        bytes: Bytes,
    ) -> Option<oneshot::Receiver<ProposalResult>> {
        let size = self.checked_size(&bytes).ok()?;
        let no_slot = Arc::clone(&self.slots).try_acquire_many_owned(0).ok()?;
        let size = Arc::clone(&self.bytes).try_acquire_many_owned(size).ok()?;
        let (tx, rx) = oneshot::channel();
        let pending = PendingProposal {
            share: Share::evaluated(),
            bytes,
            idempotent: false,
            in_doubt: false,
            deadline: original.deadline,
            waiter: Waiter::Local(tx, ProposalState::default()),
            trace: original.trace.clone(),
            permit: Arc::new((no_slot, size)),
        };
        self.tx.try_send(pending).ok().map(|()| rx)
    }

    /// Returns a proposal that left the queue without being appended.
    pub(super) fn requeue(&self, pending: PendingProposal) {
        // The proposal still holds its slot, so sending fails only if the node is stopping.
        if let Err(closed) = self.tx.try_send(pending) {
            closed.into_inner().expire();
        }
    }

    /// Reserves one of `slots` and `size` bytes without waiting.
    fn try_reserve(&self, slots: &Arc<Semaphore>, size: u32) -> Result<QueuePermit, NodeError> {
        let slot = Arc::clone(slots).try_acquire_owned();
        let bytes = Arc::clone(&self.bytes).try_acquire_many_owned(size);
        match (slot, bytes) {
            (Ok(slot), Ok(bytes)) => Ok(Arc::new((slot, bytes))),
            _full => Err(NodeError::Overloaded),
        }
    }

    fn submit(
        &self,
        permit: QueuePermit,
        bytes: Bytes,
        share: Share,
        idempotent: bool,
        deadline: Instant,
    ) -> Result<Queued, NodeError> {
        let deadline = deadline.min(Instant::now() + WAIT_MAX);
        let state = ProposalState::default();
        let (tx, rx) = oneshot::channel();
        let pending = PendingProposal {
            bytes,
            share,
            idempotent,
            in_doubt: false,
            deadline,
            waiter: Waiter::Local(tx, state.clone()),
            trace: trace::current(),
            permit,
        };
        pending.record(|times, now| times.queued = Some(now));
        // With a slot reserved, sending fails only if the node is stopping.
        if self.tx.try_send(pending).is_err() {
            return Err(NodeError::ShuttingDown);
        }
        Ok(Queued {
            state,
            rx,
            deadline,
        })
    }

    /// Queues forwarded proposals, waiting for capacity. Their results go to `outbox`. `traces` is
    /// keyed by proposal ID.
    pub(super) async fn propose_for_peer(
        &self,
        mut items: Vec<RequestItem>,
        outbox: &Arc<Outbox>,
        traces: &BTreeMap<u64, Arc<RequestTrace>>,
    ) {
        let received_at = Instant::now();
        items.retain(|item| {
            let fits = self.checked_size(&item.proposal).is_ok();
            if !fits {
                outbox.push(item.id, Err(Failure::NotLeader));
            }
            fits
        });
        let mut items = items.into_iter();
        while !items.as_slice().is_empty() {
            let (count, permit) = self.reserve(items.as_slice()).await;
            // This loop does not await, so proposals that arrived together are batched together.
            for item in items.by_ref().take(count) {
                let ttl = Duration::from_millis(item.ttl_ms);
                let pending = PendingProposal {
                    share: Share::forwarded(ClientId(item.client), item.cost, item.proposal.len()),
                    bytes: item.proposal,
                    idempotent: item.idempotent,
                    in_doubt: false,
                    deadline: received_at + ttl.min(WAIT_MAX),
                    waiter: Waiter::Peer(PeerResponder::new(item.id, outbox)),
                    trace: traces.get(&item.id).cloned(),
                    permit: Arc::clone(&permit),
                };
                pending.record(|times, now| times.queued = Some(now));
                // With a slot reserved, sending fails only if the node is stopping.
                if let Err(closed) = self.tx.try_send(pending) {
                    closed.into_inner().complete(Err(Failure::NotLeader));
                }
            }
        }
    }

    /// Waits for capacity for the first item, then reserves it for as many following items as fit
    /// without waiting. Returns the number of items covered and their shared permit.
    async fn reserve(&self, items: &[RequestItem]) -> (usize, QueuePermit) {
        let size = |item: &RequestItem| item.proposal.len() as u32;
        let slots = Arc::clone(&self.slots).acquire_owned();
        let mut slots = slots.await.expect(NEVER_CLOSED);
        let bytes = Arc::clone(&self.bytes).acquire_many_owned(size(&items[0]));
        let mut bytes = bytes.await.expect(NEVER_CLOSED);
        let mut count = 1;
        for item in &items[1..] {
            let slot = Arc::clone(&self.slots).try_acquire_owned();
            let more = Arc::clone(&self.bytes).try_acquire_many_owned(size(item));
            let (Ok(slot), Ok(more)) = (slot, more) else {
                break;
            };
            slots.merge(slot);
            bytes.merge(more);
            count += 1;
        }
        (count, Arc::new((slots, bytes)))
    }

    fn checked_size(&self, bytes: &Bytes) -> Result<u32, NodeError> {
        let len = bytes.len();
        if len > self.limits.bytes_max {
            return Err(NodeError::TooLarge);
        }
        Ok(u32::try_from(len).unwrap_or(u32::MAX))
    }

    pub(crate) fn usage(&self) -> [Usage; 3] {
        let bytes_max = self.limits.bytes_max;
        let calls_max = self.limits.bytes_max / 2;
        [
            capacity::PENDING_WRITES.usage(self.waiting(), self.limits.proposals_max),
            capacity::PENDING_WRITE_BYTES
                .usage(bytes_max - self.bytes.available_permits(), bytes_max),
            capacity::FUNCTION_CALLS
                .usage(calls_max - self.call_bytes.available_permits(), calls_max),
        ]
    }
}

#[cfg(test)]
mod tests {

    use futures::FutureExt as _;

    use super::*;

    impl Queue {
        /// Creates a queue for `proposals_max` proposals and 100 bytes.
        pub(in crate::propose) fn for_test(
            proposals_max: usize,
        ) -> (Queue, mpsc::Receiver<PendingProposal>) {
            Queue::new(QueueLimits {
                proposals_max,
                bytes_max: 100,
            })
        }
    }

    async fn propose(queue: &Queue, len: usize) -> Result<Outcome, NodeError> {
        let bytes = vec![0; len].into();
        queue
            .propose_for_client(bytes, Share::default(), false, soon())?
            .outcome()
            .await
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(1)
    }

    #[tokio::test(start_paused = true)]
    async fn submitted_proposal_times_out_with_unknown_outcome() {
        let (queue, mut rx) = Queue::for_test(2);
        let submit = async {
            let pending = rx.recv().await.unwrap();
            assert!(pending.mark_submitted());
            pending
        };
        let proposing = queue.propose_internal("x".into(), soon());
        let (result, _pending) = tokio::join!(proposing, submit);
        assert_eq!(result, Err(NodeError::OutcomeUnknown));
    }

    #[tokio::test(start_paused = true)]
    async fn full_queue_rejects_until_a_proposal_completes() {
        let (queue, mut rx) = Queue::for_test(2);
        let first = propose(&queue, 1);
        let second = propose(&queue, 1);
        let checks = async {
            tokio::task::yield_now().await;
            let third = propose(&queue, 1).await;
            assert_eq!(third, Err(NodeError::Overloaded));
            let pending = rx.recv().await.unwrap();
            pending.complete(Err(Failure::Unknown));
            assert_eq!(queue.waiting(), 1);
        };
        let (first, second, ()) = tokio::join!(first, second, checks);
        assert_eq!(first, Err(NodeError::OutcomeUnknown));
        assert_eq!(second, Err(NodeError::NoQuorum));
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_fills_the_queue_does_not_shut_out_another() {
        let (queue, _rx) = Queue::for_test(2);
        let is_queued = |client| {
            let share = Share::forwarded(ClientId(client), 0, 1);
            let proposing = queue.propose_for_client("x".into(), share, false, soon());
            proposing.is_ok()
        };
        let queued = (0..20).filter(|_| is_queued(1)).count();
        assert_eq!(queued, 2 + SPARE_SLOTS_PER_CLIENT);
        assert!(is_queued(2));
    }

    #[tokio::test(start_paused = true)]
    async fn byte_limit_is_enforced() {
        let (queue, _rx) = Queue::for_test(2);
        let (_first, second) = tokio::join!(propose(&queue, 60), propose(&queue, 60));
        assert_eq!(second, Err(NodeError::Overloaded));
        assert_eq!(propose(&queue, 101).await, Err(NodeError::TooLarge));
    }

    #[tokio::test(start_paused = true)]
    async fn full_queue_accepts_internal_proposal_which_times_out_unsubmitted() {
        let (queue, _rx) = Queue::for_test(2);
        let _all = queue.try_reserve(&queue.slots, 100).unwrap();
        let external = propose(&queue, 1).await;
        assert_eq!(external, Err(NodeError::Overloaded));
        let internal = queue.propose_internal("x".into(), soon()).await;
        assert_eq!(internal, Err(NodeError::NoQuorum));
    }

    #[test]
    fn forwarded_batch_waits_for_one_slot_then_takes_free_ones() {
        let (queue, _rx) = Queue::for_test(24);
        let all = Arc::clone(&queue.slots).try_acquire_many_owned(24);
        let mut all = all.unwrap();
        let frame = vec![RequestItem::default(); 9];
        let mut reservation = Box::pin(queue.reserve(&frame));
        assert!(reservation.as_mut().now_or_never().is_none());
        drop(all.split(2));
        let external = queue.try_reserve(&queue.slots, 1);
        assert!(external.is_ok(), "the batch must wait for only one slot");
        let (admitted, _permit) = reservation.now_or_never().unwrap();
        assert_eq!(admitted, 1);
        drop(all.split(5));
        let (admitted, _permit) = queue.reserve(&frame).now_or_never().unwrap();
        assert_eq!(admitted, 5);
    }
}
