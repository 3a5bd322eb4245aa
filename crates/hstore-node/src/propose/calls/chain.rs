//! The task of one key: evaluates and proposes its calls, one chain at a time.
//!
//! If another write overtakes a chain, the leader holds back further writes to the key. The next
//! chain may still lose to writes that are already in the log, but the one after it cannot.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::change::ChangeReply;
use hstore_core::outcome::{Outcome, Reply};
use tokio::time::{Instant, timeout_at};

use super::{Call, Calls};
use crate::propose::wire::Failure;

/// The maximum number of calls in a chain.
const CHAIN_CALLS_MAX: usize = 512;

/// The maximum time for which other writes to a key are held back.
const HOLD_MAX: Duration = Duration::from_secs(1);

/// Runs until the key has no more calls.
pub(super) async fn run(calls: Arc<Calls>, key: Bytes) {
    let mut held_until = None;
    while let Some(chain) = calls.next_chain(&key) {
        let mut attempt = pin!(calls.attempt(&key, chain));
        let is_overtaken = match held_until {
            None => attempt.await,
            Some(until) => match timeout_at(until, &mut attempt).await {
                Ok(is_overtaken) => is_overtaken,
                Err(_elapsed) => {
                    calls.release(&key);
                    held_until = None;
                    attempt.await
                }
            },
        };
        if is_overtaken {
            calls.hold(&key);
            held_until.get_or_insert(Instant::now() + HOLD_MAX);
        } else if held_until.take().is_some() {
            calls.release(&key);
        }
    }
}

impl Calls {
    /// Takes the next calls to evaluate. If there are none, unregisters the key's task.
    fn next_chain(&self, key: &Bytes) -> Option<Vec<Call>> {
        let is_leader = self.consensus.election.leads_quorum();
        let now = Instant::now();
        let mut state = self.state.lock();
        let waiting = state.waiting.get_mut(key)?;
        let mut chain = Vec::with_capacity(waiting.len().min(CHAIN_CALLS_MAX));
        while chain.len() < CHAIN_CALLS_MAX
            && let Some(call) = waiting.pop_front()
        {
            if call.pending.is_canceled() {
                continue;
            }
            if !is_leader {
                self.queue.requeue(call.pending);
            } else if now >= call.input.start_by {
                self.reject(call.pending);
            } else {
                chain.push(call);
            }
        }
        if chain.is_empty() {
            state.waiting.remove(key);
            drop(state);
            self.release(key);
            return None;
        }
        Some(chain)
    }

    /// Evaluates and proposes a prefix of the chain, and returns the unfinished calls to the key's
    /// queue. Returns whether the guard of the first call failed.
    async fn attempt(&self, key: &Bytes, mut chain: Vec<Call>) -> bool {
        let inputs = chain.iter().map(|call| Arc::clone(&call.input)).collect();
        let Some(proposals) = self.runner.evaluate(inputs).await else {
            for call in chain {
                self.reject(call.pending);
            }
            return false;
        };
        let unevaluated = chain.split_off(proposals.len());
        // This loop does not await, so the proposals are adjacent in the log, as their guards need.
        let mut submitted = Vec::with_capacity(chain.len());
        for (call, proposal) in chain.into_iter().zip(proposals) {
            if !call.pending.mark_submitted() {
                continue;
            }
            match self.queue.propose_instead(&call.pending, proposal) {
                Some(result) => submitted.push((call, result)),
                None => self.reject(call.pending),
            }
        }
        let mut unfinished = Vec::new();
        let mut is_overtaken = false;
        for (position, (mut call, result)) in submitted.into_iter().enumerate() {
            match timeout_at(call.pending.deadline, result).await {
                Ok(Ok(Ok(outcome))) if is_retry(&outcome) => {
                    is_overtaken |= position == 0;
                    call.pending.mark_queued();
                    unfinished.push(call);
                }
                Ok(Ok(Ok(outcome))) => call.pending.complete(Ok(outcome)),
                Ok(Ok(Err(Failure::NoQuorum | Failure::NotLeader))) => call.pending.expire(),
                Ok(Ok(Err(Failure::Unknown)) | Err(_)) | Err(_) => {
                    if let Some(pending) = call.pending.retry_or_fail() {
                        call.pending = pending;
                        unfinished.push(call);
                    }
                }
            }
        }
        if let Some(waiting) = self.state.lock().waiting.get_mut(key) {
            for call in unfinished.into_iter().chain(unevaluated).rev() {
                waiting.push_front(call);
            }
        }
        is_overtaken
    }
}

fn is_retry(outcome: &Outcome) -> bool {
    matches!(outcome.result, Ok(Reply::Change(ChangeReply::Retry)))
}
