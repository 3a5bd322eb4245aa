//! Runs chains of calls on two executors, never on the Raft thread.
//!
//! Functions whose recent calls were slow share one executor, so that they use at most one CPU and
//! do not delay the functions on the other. They take turns, however many keys each is called on.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::change::{
    ChangeFailure, Effect, EvaluatedCall, Evaluation, FailureKind, Guard, Query,
};
use hstore_core::command::{Command, Proposal, RequestId};
use hstore_core::functions::{Functions, StoredFunction};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_core::write_options::WriteOptions;
use hstore_storage::store::{Store, StoreFault};
use hstore_wasm::{Context, LoadError, Module};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::cluster_time::ClusterClock;
use crate::env::{Env, Executor, Executors};
use crate::error::StopReason;
use crate::memory_plan::PROPOSAL_BYTES_BASE;
use crate::propose::batch::BATCH_BYTES_MAX;
use crate::runtime::{Shutdown, Tasks};
use crate::sync::Mutex;

/// A chain ends after this time, so that other keys get their turn.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// A function is slow while the moving average of its call durations exceeds this.
const SLOW_CALL: Duration = Duration::from_millis(2);

/// The number of calls that the moving average spans.
const AVERAGE_CALLS: u32 = 8;

/// The maximum size of a call's value and result together. The remainder of the proposal holds the
/// key, the principal and the guard.
const EFFECT_BYTES_MAX: usize = PROPOSAL_BYTES_BASE - 64 * 1024;

/// A decoded call.
pub(super) struct Input {
    pub(super) request: Option<RequestId>,
    pub(super) options: WriteOptions,
    pub(super) principal: Principal,
    pub(super) key: Bytes,
    pub(super) function: String,
    pub(super) argument: Bytes,
    pub(super) query: Query,
    pub(super) value_bytes_max: usize,
    /// A call that has not started by then is rejected, while its caller can still be told that it
    /// was not executed.
    pub(super) start_by: Instant,
}

/// One version of a user function.
pub(super) struct Function {
    stored: StoredFunction,
    /// Compiled by the first call.
    module: OnceLock<Result<Module, LoadError>>,
    average: Mutex<Duration>,
    /// Held while the function has a job on the executor for slow functions.
    turn: tokio::sync::Mutex<()>,
    /// The bytes available to the function's waiting calls.
    pub(super) capacity: Arc<Semaphore>,
}

pub(super) struct Runner {
    store: Arc<Store>,
    executors: Arc<dyn Executors>,
    clock: Arc<ClusterClock>,
    tasks: Tasks,
    shutdown: Shutdown,
    function_bytes_max: usize,
    fast: OnceLock<Executor>,
    slow: OnceLock<Executor>,
    /// The last registry seen, and those of its functions that have been called.
    cache: Mutex<(Arc<Functions>, CalledFunctions)>,
}

type CalledFunctions = BTreeMap<String, Arc<Function>>;

impl Runner {
    pub(super) fn new(
        store: Arc<Store>,
        clock: Arc<ClusterClock>,
        env: &Env,
        tasks: Tasks,
        shutdown: Shutdown,
        function_bytes_max: usize,
    ) -> Runner {
        Runner {
            store,
            executors: env.executors.clone(),
            clock,
            tasks,
            shutdown,
            function_bytes_max,
            fast: OnceLock::new(),
            slow: OnceLock::new(),
            cache: Mutex::default(),
        }
    }

    /// Returns the current version of a function, if it is registered.
    pub(super) fn function(&self, name: &str) -> Option<Arc<Function>> {
        let (registry, called) = &mut *self.cache.lock();
        let current = self.store.functions();
        if !Arc::ptr_eq(registry, &current) {
            called.retain(|name, function| {
                current.get(name).map(|stored| stored.version) == Some(function.stored.version)
            });
            *registry = current;
        }
        if let Some(function) = called.get(name) {
            return Some(Arc::clone(function));
        }
        let function = Arc::new(Function {
            stored: registry.get(name)?.clone(),
            module: OnceLock::new(),
            average: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            capacity: Arc::new(Semaphore::new(self.function_bytes_max)),
        });
        called.insert(name.to_owned(), Arc::clone(&function));
        Some(function)
    }

    /// Evaluates a prefix of the calls, which all have the same key, and returns their encoded
    /// proposals. Returns `None` if the key's value is damaged or the node is stopping.
    pub(super) async fn evaluate(self: &Arc<Self>, calls: Vec<Arc<Input>>) -> Option<Vec<Bytes>> {
        let first = self.function(&calls[0].function);
        let turn = match first.as_ref().filter(|function| function.is_slow()) {
            Some(function) => Some(function.turn.lock().await),
            None => None,
        };
        let is_slow = turn.is_some();
        let executor = if is_slow {
            self.slow
                .get_or_init(|| self.executors.executor("slow functions"))
        } else {
            self.fast
                .get_or_init(|| self.executors.executor("functions"))
        };
        let runner = Arc::clone(self);
        let job = move || runner.evaluate_blocking(&calls, is_slow);
        match executor.run(job).await {
            Ok(Ok(proposals)) => return Some(proposals),
            Ok(Err(fault)) => drop(self.shutdown.read_failed(&self.store, &fault)),
            Err(closed) => {
                let message = format!("cannot run user functions: {closed}");
                self.shutdown.trigger(StopReason::Internal(message));
            }
        }
        None
    }

    fn evaluate_blocking(
        &self,
        calls: &[Arc<Input>],
        allows_slow: bool,
    ) -> Result<Vec<Bytes>, StoreFault> {
        let started_at = Instant::now();
        // Read only now, so that a waiting chain holds no value and its guard is as new as possible.
        let keys = KeyRange::One(calls[0].key.clone());
        let read = self.store.range(&Range::new(keys.clone()))?.result;
        let record = read.ok().and_then(|mut range| range.records.pop());
        let mut guard = Guard {
            revision: record
                .as_ref()
                .map_or(Revision(0), |it| it.meta.mod_revision),
            chain: self.tasks.random("call chain"),
            writes: 0,
        };
        let mut value = record.map(|record| record.value);
        let auth = self.store.auth();
        let mut proposals = Vec::new();
        let mut bytes = 0;
        for call in calls {
            let function = self.function(&call.function).filter(|_| {
                auth.check_read(&call.principal, &keys).is_ok()
                    && auth.check_write(&call.principal, &keys).is_ok()
            });
            let now = Instant::now();
            let is_full = bytes >= BATCH_BYTES_MAX || now >= started_at + TIME_SLICE;
            if is_full && !proposals.is_empty()
                || now >= call.start_by
                || !allows_slow && function.as_ref().is_some_and(|it| it.is_slow())
            {
                break;
            }
            let evaluation = function.map(|function| Evaluation {
                version: function.stored.version,
                guard,
                effect: function.call(call, value.as_ref(), &self.context(call)),
            });
            let effect = evaluation.as_ref().and_then(|it| it.effect.as_ref().ok());
            if let Some(written) = effect.and_then(|effect| effect.value.clone()) {
                value = Some(written);
                guard.writes += 1;
            }
            let proposal = call.encode(evaluation);
            bytes += proposal.len();
            proposals.push(proposal);
        }
        Ok(proposals)
    }

    fn context(&self, call: &Input) -> Context {
        Context {
            now: self.clock.now().now,
            seed: self.tasks.random("function seed"),
            result_bytes_max: call.value_bytes_max,
        }
    }
}

impl Function {
    fn is_slow(&self) -> bool {
        *self.average.lock() > SLOW_CALL
    }

    fn call(
        &self,
        call: &Input,
        old: Option<&Bytes>,
        context: &Context,
    ) -> Result<Effect, ChangeFailure> {
        let module = self
            .module
            .get_or_init(|| Module::compile(&self.stored.module));
        let module = module.as_ref().map_err(|error| {
            let message = format!("the leader cannot load the function: {error}");
            ChangeFailure::new(FailureKind::Trap, message)
        })?;
        let started_at = Instant::now();
        let effect = call.run(module, old, context);
        let mut elapsed = started_at.elapsed();
        if matches!(&effect, Err(failure) if failure.kind() == FailureKind::OutOfFuel) {
            // One such call makes the function slow, however fast the CPU is.
            elapsed = elapsed.max(2 * AVERAGE_CALLS * SLOW_CALL);
        }
        let mut average = self.average.lock();
        *average = (*average * (AVERAGE_CALLS - 1) + elapsed) / AVERAGE_CALLS;
        effect
    }
}

impl Input {
    fn run(
        &self,
        module: &Module,
        old: Option<&Bytes>,
        context: &Context,
    ) -> Result<Effect, ChangeFailure> {
        let value = module.change(old.map(|old| &old[..]), &self.argument, context)?;
        let new = value.as_ref().or(old);
        let result = match &self.query {
            Query::Function(argument) => {
                Some(module.query(new.map(|new| &new[..]), argument, context)?)
            }
            query => query.evaluate(old, new)?,
        };
        let bytes: usize = value.iter().chain(&result).map(Bytes::len).sum();
        if self.key.len() + bytes > EFFECT_BYTES_MAX {
            return Err(ChangeFailure::too_large(EFFECT_BYTES_MAX));
        }
        Ok(Effect { value, result })
    }

    fn encode(&self, evaluation: Option<Evaluation>) -> Bytes {
        let command = Command::EvaluatedCall(Box::new(EvaluatedCall {
            key: self.key.clone(),
            function: self.function.clone(),
            evaluation,
        }));
        let proposal = Proposal::new(self.principal.clone(), command.with_options(self.options));
        proposal.with_request(self.request).encode()
    }
}
