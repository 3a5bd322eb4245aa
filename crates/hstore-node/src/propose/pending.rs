//! A proposal that is waiting for its outcome.
//!
//! A caller that stops waiting atomically learns whether its proposal was submitted. The state
//! transitions are:
//! - `QUEUED` to `SUBMITTED`: by the proposer, just before it appends or forwards the proposal.
//! - `SUBMITTED` to `QUEUED`: by the proposer, once the proposal is known to be in no log.
//! - `QUEUED` to `ABANDONED`: by the caller, at its deadline. The proposer then drops the proposal.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::outbox::PeerResponder;
use super::share::Share;
use super::wire::ProposalResult;
use crate::trace::{RequestTrace, TraceTimestamps};

const QUEUED: u8 = 0;
const SUBMITTED: u8 = 1;
const ABANDONED: u8 = 2;

/// The state of a proposal, shared with its caller.
#[derive(Clone, Debug, Default)]
pub(super) struct ProposalState(Arc<AtomicU8>);

impl ProposalState {
    /// Returns false if the caller has abandoned the proposal.
    pub(super) fn mark_submitted(&self) -> bool {
        self.transition(QUEUED, SUBMITTED)
    }

    /// Reverts a submission. The proposal must be known to be in no log.
    pub(super) fn mark_queued(&self) {
        self.0.store(QUEUED, Ordering::SeqCst);
    }

    /// Returns false if the proposal has already been submitted.
    pub(super) fn abandon(&self) -> bool {
        self.transition(QUEUED, ABANDONED)
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.0.load(Ordering::SeqCst) == ABANDONED
    }

    fn transition(&self, from: u8, to: u8) -> bool {
        self.0
            .compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst)
            .is_ok()
    }
}

/// The recipient of a proposal's result.
#[derive(Debug)]
pub(super) enum Waiter {
    /// A caller on this node.
    Local(oneshot::Sender<ProposalResult>, ProposalState),
    /// The peer that forwarded the proposal. It waits as long as its connection is open.
    Peer(PeerResponder),
}

#[derive(Debug)]
pub(super) struct PendingProposal {
    /// The encoded proposal.
    pub(super) bytes: Bytes,
    pub(super) share: Share,
    /// Whether the proposal has a request ID, so that it is applied once even if proposed twice.
    pub(super) idempotent: bool,
    /// Whether an earlier attempt may be in a log. If so, the proposal stays `SUBMITTED`, and a
    /// timeout reports an unknown outcome.
    pub(super) in_doubt: bool,
    pub(super) deadline: Instant,
    pub(super) waiter: Waiter,
    pub(super) trace: Option<Arc<RequestTrace>>,
    pub(super) permit: QueuePermit,
}

impl PendingProposal {
    pub(super) fn is_from_peer(&self) -> bool {
        matches!(self.waiter, Waiter::Peer(_))
    }

    /// Returns false if the caller has abandoned the proposal.
    pub(super) fn mark_submitted(&self) -> bool {
        match &self.waiter {
            Waiter::Local(_tx, state) => self.in_doubt || state.mark_submitted(),
            Waiter::Peer(_) => true,
        }
    }

    /// Records a timestamp if the proposal is traced.
    pub(super) fn record(&self, update: impl FnOnce(&mut TraceTimestamps, Instant)) {
        if let Some(trace) = &self.trace {
            trace.record(update);
        }
    }

    /// Reverts a submission that is known to be in no log.
    pub(super) fn mark_queued(&self) {
        if let Waiter::Local(_tx, state) = &self.waiter
            && !self.in_doubt
        {
            state.mark_queued();
        }
    }

    /// Returns whether the waiter has stopped waiting.
    pub(super) fn is_canceled(&self) -> bool {
        match &self.waiter {
            Waiter::Local(tx, state) => tx.is_closed() || state.is_abandoned(),
            Waiter::Peer(peer) => peer.is_closed(),
        }
    }
}

/// Reserved slots and bytes, released when the last proposal that shares them completes.
pub(super) type QueuePermit = Arc<(OwnedSemaphorePermit, OwnedSemaphorePermit)>;

#[cfg(test)]
mod tests {

    use hstore_core::change::ChangeReply;
    use hstore_core::id::Revision;
    use hstore_core::outcome::{Outcome, Refusal, Reply};
    use tokio::sync::Semaphore;

    use super::*;
    use crate::propose::wire::Failure;

    impl PendingProposal {
        pub(crate) fn for_test() -> (PendingProposal, oneshot::Receiver<ProposalResult>) {
            let permit = || {
                let permit = Arc::new(Semaphore::new(1)).try_acquire_owned();
                permit.unwrap()
            };
            let (tx, rx) = oneshot::channel();
            let pending = PendingProposal {
                bytes: Bytes::new(),
                share: Share::default(),
                idempotent: true,
                in_doubt: false,
                deadline: Instant::now(),
                waiter: Waiter::Local(tx, ProposalState::default()),
                trace: None,
                permit: Arc::new((permit(), permit())),
            };
            (pending, rx)
        }
    }

    #[test]
    fn retry_after_session_expiry_or_overload_has_unknown_outcome() {
        let overloaded = Ok(Reply::Change(ChangeReply::Overloaded));
        let results = [Err(Refusal::SessionExpired), overloaded].into_iter();
        for (result, in_doubt) in results.flat_map(|it| [(it.clone(), false), (it, true)]) {
            let revision = Revision(7);
            let refused = Outcome::new(revision, result);
            let expected = if in_doubt {
                Err(Failure::Unknown)
            } else {
                Ok(refused.clone())
            };
            let (pending, mut rx) = PendingProposal::for_test();
            let pending = PendingProposal {
                in_doubt,
                ..pending
            };
            pending.complete(Ok(refused));
            assert_eq!(rx.try_recv(), Ok(expected));
        }
    }

    #[test]
    fn only_queued_proposal_can_be_abandoned() {
        let queued = ProposalState::default();
        assert!(queued.abandon());
        assert!(queued.is_abandoned());
        assert!(!queued.mark_submitted(), "abandoned proposal was submitted");

        let submitted = ProposalState::default();
        assert!(submitted.mark_submitted());
        assert!(!submitted.abandon(), "a submitted proposal may be in a log");

        let requeued = ProposalState::default();
        assert!(requeued.mark_submitted());
        requeued.mark_queued();
        assert!(requeued.abandon(), "a requeued proposal is in no log");
    }
}
