//! Records the operations of concurrent clients on one injected clock.
//!
//! Invariants:
//! - A request is recorded before it is sent, and its response after it arrives.
//! - A write that may have reached the log but got no response is unknown, never failed.

use std::panic::RefUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hstore_check::history::{
    Call, ClientId, Grant, History, LogEntry, Moment, OperationId, WatchId, WatchMessage, WatchSpec,
};
use hstore_check::recorder::Recorder;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::outcome::Reply;

/// Further violations are dropped; the run has failed already.
const VIOLATIONS_MAX: usize = 100;

/// The header revision and reply of a key-value request, or its error.
pub type Response = Result<(Revision, Reply), ErrorCode>;

/// The history recorder of a run. Clones share state.
#[derive(Clone)]
pub struct SharedRecorder {
    clock: Arc<dyn Fn() -> Duration + Send + Sync + RefUnwindSafe>,
    state: Arc<Mutex<State>>,
}

/// Totals over all successful responses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    /// Puts, deletes, transactions and compactions.
    pub writes: u64,
    /// Range requests.
    pub reads: u64,
    /// The highest header revision.
    pub newest: Revision,
    /// The highest compaction revision.
    pub compacted: Revision,
    /// Fenced writes that were applied.
    pub fenced_applied: u64,
    /// Fenced writes that were rejected because the lock was lost.
    pub fenced_rejected: u64,
}

#[derive(Default)]
struct State {
    recorder: Recorder,
    stats: Stats,
    next_value: u64,
    grants: Vec<Grant>,
    violations: Vec<String>,
}

impl SharedRecorder {
    /// Creates a recorder. `clock` returns the monotonic time since the start of the run.
    pub fn new(
        clock: impl Fn() -> Duration + Send + Sync + RefUnwindSafe + 'static,
    ) -> SharedRecorder {
        SharedRecorder {
            clock: Arc::new(clock),
            state: Arc::default(),
        }
    }

    /// Returns the current time.
    pub fn now(&self) -> Moment {
        Moment((self.clock)().as_nanos() as u64)
    }

    /// Returns a value that no other request writes, so that a read identifies its write.
    pub fn unique_value(&self) -> String {
        let mut state = self.state();
        state.next_value += 1;
        format!("v{}", state.next_value - 1)
    }

    /// Records `call`, awaits `send` and records the response.
    pub async fn record(
        &self,
        client: ClientId,
        call: &Call,
        send: impl Future<Output = Response>,
    ) -> Response {
        let id = self.invoke(client, call.clone());
        let response = send.await;
        self.complete(id, call, response.clone());
        response
    }

    /// Records a request that is about to be sent.
    pub fn invoke(&self, client: ClientId, call: Call) -> OperationId {
        self.state().recorder.invoke(client, self.now(), call)
    }

    /// Records the response to the request `id`, which was `call`.
    pub fn complete(&self, id: OperationId, call: &Call, response: Response) {
        let now = self.now();
        let mut state = self.state();
        let (revision, reply) = match response {
            Ok(success) => success,
            Err(code) => return state.recorder.fail(id, now, code),
        };
        state.recorder.complete(id, now, revision, reply);
        let stats = &mut state.stats;
        stats.newest = stats.newest.max(revision);
        match call {
            Call::Range { .. } => stats.reads += 1,
            _ => stats.writes += 1,
        }
        if let Call::Compact(compact) = call {
            stats.compacted = stats.compacted.max(compact.revision);
        }
    }

    /// Records a new watch, initially without streams.
    pub fn watch(&self, client: ClientId, spec: WatchSpec) -> WatchId {
        self.state().recorder.watch(client, spec)
    }

    /// Records that a watch is about to be requested from `start`; 0 means the next revision.
    pub fn open_stream(&self, id: WatchId, start: Revision) {
        self.state().recorder.stream(id, self.now(), start);
    }

    /// Records that a watch is about to be canceled.
    pub fn cancel_stream(&self, id: WatchId) {
        self.state().recorder.end(id, self.now());
    }

    /// Records a message that a watch received.
    pub fn watch_message(&self, id: WatchId, message: WatchMessage) {
        self.state().recorder.watch_message(id, message);
    }

    /// Records a lease grant or renewal, and returns the earliest time the lease may expire.
    pub(crate) fn extend_lease(&self, lease: i64, sent_at: Moment, ttl: Duration) -> Moment {
        let until = Moment(sent_at.0 + ttl.as_nanos() as u64);
        self.state().recorder.extend_lease(lease, until);
        until
    }

    /// Records that a lease revocation is about to be sent.
    pub(crate) fn revoke_lease(&self, lease: i64) {
        self.state().recorder.revoke(lease, self.now());
    }

    pub(crate) fn grant_lock(&self, grant: Grant) {
        self.state().grants.push(grant);
    }

    pub(crate) fn count_fenced_write(&self, applied: bool) {
        let stats = &mut self.state().stats;
        stats.fenced_applied += u64::from(applied);
        stats.fenced_rejected += u64::from(!applied);
    }

    /// Records a violation that a client detected itself and that the history cannot show.
    pub fn report(&self, violation: String) {
        let violations = &mut self.state().violations;
        if violations.len() < VIOLATIONS_MAX {
            violations.push(violation);
        }
    }

    /// Adds committed log entries.
    pub fn log(&self, entries: Vec<LogEntry>) {
        self.state().recorder.log(entries);
    }

    /// Returns the totals so far.
    pub fn stats(&self) -> Stats {
        self.state().stats
    }

    /// Returns the lock grants so far.
    pub fn lock_grants(&self) -> Vec<Grant> {
        self.state().grants.clone()
    }

    /// Returns the reported violations. A run passes only if there are none.
    pub fn violations(&self) -> Vec<String> {
        self.state().violations.clone()
    }

    /// Returns a copy of the history so far.
    pub fn history(&self) -> History {
        self.state().recorder.history().clone()
    }

    /// Takes the history without copying it. All clients must have stopped.
    pub fn finish(&self) -> History {
        std::mem::take(&mut self.state().recorder).finish()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
