//! Calls to user functions on the leader (ADR 0019).
//!
//! The proposer diverts each call to the queue of its key. One task per key evaluates the waiting
//! calls as a chain, proposes the guarded results, and evaluates them again if a guard fails.
//!
//! Invariants:
//! - Every outcome other than `Overloaded` comes from the log, so it is linearizable and cached in
//!   the caller's session.
//! - Waiting calls take at most half of the proposal queue, and those of one function a quarter.
//! - A key has a task exactly as long as it is in `State::waiting`.
//! - No task or thread exists before the first call.

mod chain;
mod runner;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::change::{ChangeReply, Function};
use hstore_core::codec::is_function_call;
use hstore_core::command::{Command, Operation, Proposal, Txn};
use hstore_core::outcome::{Outcome, Reply};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::pending::PendingProposal;
use super::queue::{Queue, QueueLimits};
use crate::env::Env;
use crate::raft::Consensus;
use crate::runtime::{Shutdown, Tasks};
use crate::sync::Mutex;

use runner::{Input, Runner};

/// The calls that the leader has accepted and not yet completed.
pub(super) struct Calls {
    consensus: Consensus,
    queue: Queue,
    tasks: Tasks,
    runner: Arc<Runner>,
    /// The least that a call counts against the capacity, which also bounds the number of calls.
    call_bytes_min: usize,
    function_bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The calls that wait for their key's next chain.
    waiting: BTreeMap<Bytes, VecDeque<Call>>,
    /// The keys whose other writes are held back so that a chain can succeed, with those writes.
    held: BTreeMap<Bytes, Vec<PendingProposal>>,
}

struct Call {
    pending: PendingProposal,
    input: Arc<Input>,
    /// The call's share of the total capacity and of its function's.
    _permits: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl Calls {
    pub(super) fn new(
        limits: QueueLimits,
        queue: Queue,
        consensus: Consensus,
        tasks: Tasks,
        env: &Env,
        shutdown: Shutdown,
    ) -> Arc<Calls> {
        let store = consensus.store().clone();
        let function_bytes_max = limits.bytes_max / 4;
        let clock = consensus.cluster_clock().clone();
        let runner = Runner::new(
            store,
            clock,
            env,
            tasks.clone(),
            shutdown,
            function_bytes_max,
        );
        Arc::new(Calls {
            consensus,
            queue,
            tasks,
            runner: Arc::new(runner),
            call_bytes_min: limits.bytes_max / limits.proposals_max,
            function_bytes_max,
            state: Mutex::default(),
        })
    }

    /// Removes the calls and the writes to held keys from a batch that is about to be appended.
    pub(super) fn divert(self: &Arc<Self>, batch: Vec<PendingProposal>) -> Vec<PendingProposal> {
        let mut state = self.state.lock();
        let is_call = |pending: &PendingProposal| is_function_call(&pending.bytes);
        if state.held.is_empty() && !batch.iter().any(is_call) {
            return batch;
        }
        let mut remaining = Vec::new();
        for pending in batch {
            if let Some(input) = decode_call(&pending) {
                pending.mark_queued();
                self.admit(&mut state, pending, input);
            } else if let Some(held) = find_hold(&mut state.held, &pending.bytes) {
                pending.mark_queued();
                held.push(pending);
            } else {
                remaining.push(pending);
            }
        }
        remaining
    }

    fn admit(self: &Arc<Self>, state: &mut State, pending: PendingProposal, input: Input) {
        let bytes = pending.bytes.len().max(self.call_bytes_min);
        let bytes = u32::try_from(bytes.min(self.function_bytes_max)).unwrap_or(u32::MAX);
        let reserve = |capacity: &Arc<Semaphore>| capacity.clone().try_acquire_many_owned(bytes);
        let function = self.runner.function(&input.function);
        let share = function.map(|function| reserve(&function.capacity));
        let (Ok(total), Ok(share)) = (reserve(&self.queue.call_bytes), share.transpose()) else {
            return self.reject(pending);
        };
        let waiting = state.waiting.entry(input.key.clone()).or_insert_with(|| {
            let task = chain::run(Arc::clone(self), input.key.clone());
            self.tasks.spawn("function calls", task);
            VecDeque::new()
        });
        waiting.push_back(Call {
            pending,
            input: Arc::new(input),
            _permits: (total, share),
        });
    }

    fn reject(&self, pending: PendingProposal) {
        let revision = self.consensus.store().revision();
        let overloaded = Reply::Change(ChangeReply::Overloaded);
        pending.complete(Ok(Outcome::new(revision, Ok(overloaded))));
    }

    /// Starts to hold back the other writes to `key`.
    fn hold(&self, key: &Bytes) {
        self.state.lock().held.entry(key.clone()).or_default();
    }

    /// Lets the writes to `key` proceed.
    fn release(&self, key: &Bytes) {
        let held = self.state.lock().held.remove(key);
        for pending in held.into_iter().flatten() {
            self.queue.requeue(pending);
        }
    }
}

fn decode_call(pending: &PendingProposal) -> Option<Input> {
    if !is_function_call(&pending.bytes) {
        return None;
    }
    let proposal = Proposal::decode(pending.bytes.clone()).ok()?;
    let (Command::Change(command), options) = proposal.command.split_options() else {
        return None;
    };
    let Function::User { name, argument } = command.change.function else {
        return None;
    };
    let now = Instant::now();
    Some(Input {
        request: proposal.request,
        options,
        principal: proposal.principal,
        // Copy, because the key's task may outlive this request and its buffer.
        key: Bytes::copy_from_slice(&command.change.key),
        function: name,
        argument,
        query: command.change.query,
        value_bytes_max: command.value_bytes_max,
        start_by: now + pending.deadline.saturating_duration_since(now) * 3 / 4,
    })
}

/// Returns the held writes of a key that `proposal` may write, if there is such a key.
fn find_hold<'a>(
    held: &'a mut BTreeMap<Bytes, Vec<PendingProposal>>,
    proposal: &Bytes,
) -> Option<&'a mut Vec<PendingProposal>> {
    if held.is_empty() {
        return None;
    }
    let command = Proposal::decode(proposal.clone()).ok()?.command;
    let operation = match command.split_options().0 {
        Command::Change(command) => return held.get_mut(&command.change.key),
        Command::Put(put) => return held.get_mut(&put.key),
        Command::Delete(delete) => Operation::Delete(delete),
        Command::Txn(txn) => Operation::Txn(txn),
        _ => return None,
    };
    let mut holds = held.iter_mut();
    holds.find_map(|(key, writes)| may_write(&operation, key).then_some(writes))
}

fn may_write(operation: &Operation, key: &Bytes) -> bool {
    match operation {
        Operation::Delete(delete) => delete.keys.contains(key),
        Operation::Put(put) => put.key == key,
        Operation::Range(_) => false,
        Operation::Txn(Txn {
            then, otherwise, ..
        }) => then.iter().chain(otherwise).any(|it| may_write(it, key)),
    }
}
